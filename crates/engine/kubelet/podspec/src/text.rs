//! Text as messages and files have it.

use std::fmt::Write;

/// Text between quotes, with everything that cannot be printed escaped as Go's `strconv.Quote` does.
pub(crate) fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for letter in text.chars() {
        match letter {
            '\x07' => quoted.push_str("\\a"),
            '\x08' => quoted.push_str("\\b"),
            '\x0c' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\x0b' => quoted.push_str("\\v"),
            '\\' => quoted.push_str("\\\\"),
            '"' => quoted.push_str("\\\""),
            _ if is_printed(letter) => quoted.push(letter),
            _ => {
                let code = u32::from(letter);
                // Writing to a text cannot fail.
                let _ = match code {
                    0..0x80 => write!(quoted, "\\x{code:02x}"),
                    0x80..0x1_0000 => write!(quoted, "\\u{code:04x}"),
                    _ => write!(quoted, "\\U{code:08x}"),
                };
            }
        }
    }
    quoted.push('"');
    quoted
}

/// Whether a character stands for itself: letters, marks, numbers, punctuation, symbols and the common space.
fn is_printed(letter: char) -> bool {
    // Marks are escaped at the beginning of a text only, so another letter goes first.
    let pair: String = ['a', letter].into_iter().collect();
    letter == '\'' || pair.escape_debug().count() == 2
}

/// A list as messages have it: `[a b]`.
pub(crate) fn listed<S: AsRef<str>>(items: &[S]) -> String {
    let items: Vec<&str> = items.iter().map(AsRef::as_ref).collect();
    format!("[{}]", items.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_printed_is_escaped() {
        let table = [
            ("plain 'text' é漢", "\"plain 'text' é漢\""),
            ("a\"b\\c\n\t", "\"a\\\"b\\\\c\\n\\t\""),
            ("\u{0}\u{7f}", "\"\\x00\\x7f\""),
            ("\u{85}\u{200b}\u{a0}", "\"\\u0085\\u200b\\u00a0\""),
            ("e\u{301}", "\"e\u{301}\""),
            ("\u{e0001}", "\"\\U000e0001\""),
        ];
        for (text, expected) in table {
            assert_eq!(quoted(text), expected, "{text:?}");
        }
    }
}
