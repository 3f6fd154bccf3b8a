//! Decoding of documents in an operator's manifest files.
//!
//! The values are those of [`decode`](crate::decode). The errors differ: they end up in logs and in `engenho status`,
//! so they never quote the input.

use serde_json::Value;

use crate::document::{Content, Document};
use crate::{construct, document, json};

/// The work that a document caused. A caller that reads many documents limits the sum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cost {
    /// Number of keys and values, with aliases expanded.
    pub values: usize,
    /// Bytes of the scalars that aliases expanded to.
    pub aliased_bytes: usize,
}

/// Error for an invalid document.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}{problem}", .line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct Error {
    /// The line, from 1.
    pub line: Option<u64>,
    /// A description that contains nothing from the input.
    pub problem: String,
}

/// Splits a file at `---` lines, as kubectl does. Returns each section with the number of its first line.
pub fn split(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut lines = (1..).zip(text.split_inclusive('\n'));
    let mut next = Some((1, 0));
    let mut end = 0;
    std::iter::from_fn(move || {
        let (first_line, start) = next.take()?;
        for (number, line) in lines.by_ref() {
            let separator = end;
            end += line.len();
            // Files that were concatenated can each begin with a byte order mark.
            let rest = line.trim_start_matches('\u{feff}').strip_prefix("---");
            if let Some(rest) = rest.filter(|rest| rest.chars().next().is_none_or(|c| c.is_whitespace() || c == '#')) {
                next = Some((number, end - rest.trim_start_matches(' ').len()));
                return Some((first_line, without_version(&text[start..separator])));
            }
        }
        Some((first_line, &text[start..]))
    })
}

/// Removes a final `%YAML` directive, which belongs to the next document.
fn without_version(section: &str) -> &str {
    let last = section.trim_end().rfind('\n').map_or(0, |at| at + 1);
    match section[last..].trim_end() {
        "%YAML 1.1" | "%YAML 1.2" => &section[..last],
        _ => section,
    }
}

/// Decodes one document. Anything but comments after it is an error, so that no part of a file is silently ignored.
pub fn decode(bytes: &[u8]) -> Result<(Value, Cost), Error> {
    let mut line = None;
    let mut read = || {
        let document = document::compose(bytes, true, &mut line)?;
        if let Some(second) = second_object(&document) {
            line = Some(second);
            return Err(crate::Error::Invalid(
                "document has a second object; put a line with --- before it".to_owned(),
            ));
        }
        let (value, _, cost) = construct::construct_measured(&document, &mut line)?;
        drop(document);
        line = None;
        Ok((json::from_yaml(value)?, cost))
    };
    read().map_err(|error: crate::Error| Error {
        line: line.map(|line| line + 1),
        problem: problem(&error).to_owned(),
    })
}

/// Returns the line of a second `kind`, if `metadata` is repeated too. That object would replace the first.
fn second_object(document: &Document) -> Option<u64> {
    let Content::Map(children) = &document.node(document.root()?).content else {
        return None;
    };
    let second = |name: &str| {
        let keys = children.iter().step_by(2).map(|key| document.node(*key));
        let mut named = keys.filter(|key| matches!(&key.content, Content::Scalar { text, .. } if &**text == name));
        named.nth(1).map(|key| key.line)
    };
    second("metadata").and(second("kind"))
}

impl crate::Error {
    /// Returns the message without any part of the input.
    pub fn without_values(&self) -> String {
        match self {
            Self::Syntax { .. } => self.to_string(),
            _ => format!("yaml: {}", problem(self)),
        }
    }
}

fn problem(error: &crate::Error) -> &str {
    /// The starts of the messages that are constant.
    const CONSTANT: [&str; 4] = ["document ", "exceeded max depth", "map merge", "!!binary"];
    const REPLACED: [(&str, &str); 4] = [
        ("unknown anchor", "unknown anchor; quote a value that begins with *"),
        ("anchor ", "an anchor contains itself"),
        ("cannot decode", "a value does not match its tag"),
        (
            "invalid map key",
            "a map or list is used as a key; quote a value that begins with {{",
        ),
    ];
    match error {
        crate::Error::Syntax { problem, .. } => problem,
        crate::Error::Invalid(text) if CONSTANT.iter().any(|start| text.starts_with(start)) => text,
        crate::Error::Invalid(text) => REPLACED
            .iter()
            .find(|(start, _)| text.starts_with(start))
            .map_or("invalid document", |(_, replacement)| replacement),
        crate::Error::Key { .. } => "a key is null or too large a number; quote it",
        crate::Error::Number(_) => "a number is infinite or NaN; quote it",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_line_and_quote_nothing() {
        for (wrong, line) in [
            ("b: *hunter2", Some(2)),
            ("b: &hunter2 [*hunter2]", Some(2)),
            ("b: !!int hunter2", Some(2)),
            ("b: {{hunter2}}", Some(2)),
            ("b: @hunter2", Some(2)),
            ("b: 'x' hunter2", Some(2)),
            ("...\n---\nhunter2", Some(3)),
            ("~: hunter2", None),
        ] {
            let text = format!("a: 1\n{wrong}\n");
            let error = decode(text.as_bytes()).unwrap_err();
            assert_eq!(error.line, line, "{wrong}");
            assert!(!error.problem.contains("hunter2"), "{error}");
            if let Err(error) = crate::decode(text.as_bytes()) {
                assert!(!error.without_values().contains("hunter2"), "{error}");
            }
        }
    }

    #[test]
    fn cost_includes_values_that_are_discarded() {
        let (value, cost) = decode(b"a: &a [xx, yy]\nb: *a\nb: 1\n...\n# end\n").unwrap();
        assert_eq!(value, serde_json::json!({"a": ["xx", "yy"], "b": 1}));
        assert_eq!((cost.values, cost.aliased_bytes), (12, 4));
    }
}
