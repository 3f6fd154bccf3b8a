//! Parser of the env files that `fileKeyRef` reads (KEP-3721): `NAME='VALUE'` assignments and `#` comments.

use std::collections::BTreeMap;

/// Maximum length of a line, as upstream.
const LINE_BYTES_MAX: usize = (64 << 10) - 1;

/// The variables of an env file, up to its first syntax error. The first assignment of a name counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnvFile {
    variables: BTreeMap<Vec<u8>, Vec<u8>>,
    is_malformed: bool,
}

impl EnvFile {
    /// Parses a file. Values are literal, and may span lines.
    pub fn parse(bytes: &[u8]) -> Self {
        let mut file = Self::default();
        file.is_malformed = file.read(bytes).is_none();
        file
    }

    /// Returns the value of a variable. As upstream, an empty value counts as missing.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        let value = self.variables.get(name.as_bytes())?;
        (!value.is_empty()).then_some(value.as_slice())
    }

    /// Returns true if a syntax error comes before any assignment of this variable.
    pub fn is_malformed_before(&self, name: &str) -> bool {
        self.is_malformed && !self.variables.contains_key(name.as_bytes())
    }

    /// Returns `None` at a syntax error.
    fn read(&mut self, bytes: &[u8]) -> Option<()> {
        let mut lines = bytes.split(|byte| *byte == b'\n');
        while let Some(line) = lines.next() {
            let line = trim_start(checked(line)?);
            if is_comment_or_empty(line) {
                continue;
            }
            let (name, rest) = split_once(line, b'=')?;
            if name.last().is_none_or(is_blank) {
                return None;
            }
            let value = match rest.split_first()? {
                (b'\'', rest) => quoted(rest, &mut lines)?,
                // As in a shell, `NAME= text` assigns an empty value.
                (first, _) if is_blank(first) => Vec::new(),
                _ => return None,
            };
            self.variables.entry(name.to_vec()).or_insert(value);
        }
        Some(())
    }
}

/// Reads a value from after its opening quote to its closing quote.
fn quoted<'a>(mut line: &'a [u8], lines: &mut impl Iterator<Item = &'a [u8]>) -> Option<Vec<u8>> {
    let mut value = Vec::new();
    loop {
        if let Some((last, after)) = split_once(line, b'\'') {
            value.extend_from_slice(last);
            return is_comment_or_empty(trim_start(after)).then_some(value);
        }
        value.extend_from_slice(line);
        value.push(b'\n');
        line = checked(lines.next()?)?;
    }
}

/// Returns a line without its carriage return, or `None` if it is too long.
fn checked(line: &[u8]) -> Option<&[u8]> {
    (line.len() <= LINE_BYTES_MAX).then_some(line.strip_suffix(b"\r").unwrap_or(line))
}

fn split_once(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|byte| *byte == separator)?;
    Some((&text[..at], &text[at + 1..]))
}

fn trim_start(text: &[u8]) -> &[u8] {
    &text[text.iter().copied().take_while(is_blank).count()..]
}

fn is_blank(byte: &u8) -> bool {
    matches!(*byte, b' ' | b'\t')
}

fn is_comment_or_empty(text: &[u8]) -> bool {
    text.first().is_none_or(|byte| *byte == b'#')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn env_file_syntax_is_upstreams() {
        for (text, value, is_malformed) in [
            ("# note\n\n \tK='a $B \\n' # note", Some("a $B \\n"), false),
            ("K='a\r\n#b'\r\nK='c'", Some("a\n#b"), false),
            ("K='a'\nbroken", Some("a"), false),
            ("A='\nK=b\n'", None, false),
            ("K= 'a'", None, false),
            ("K=''", None, false),
            ("broken\nK='a'", None, true),
            ("K=a", None, true),
            ("K=", None, true),
            ("K ='a'", None, true),
            ("='a'", None, true),
            ("K='a'b", None, true),
            ("K='a\n", None, true),
        ] {
            let file = EnvFile::parse(text.as_bytes());
            assert_eq!(file.get("K"), value.map(str::as_bytes), "{text}");
            assert_eq!(file.is_malformed_before("K"), is_malformed, "{text}");
        }
    }

    proptest! {
        #[test]
        fn quoted_value_round_trips_whatever_follows(value in "[^'\r]{1,40}", rest in "[K='# \t\r\n]{0,40}") {
            let file = EnvFile::parse(format!("K='{value}'\n{rest}").as_bytes());
            prop_assert_eq!(file.get("K"), Some(value.as_bytes()));
        }
    }
}
