//! Escaping of untrusted text for terminals and logs, against escape sequences, forged lines and bidirectional
//! reordering.

use std::fmt::Write;

/// Returns whether a character is a control character, a line separator or a bidirectional control.
fn is_unsafe(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces unsafe characters with spaces, for one value in a line or a table.
pub fn clean(text: &str) -> String {
    text.replace(is_unsafe, " ")
}

/// Escapes unsafe characters other than newlines and tabs. The escapes are JSON's, so a JSON text keeps its meaning.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if is_unsafe(letter) && !matches!(letter, '\n' | '\t') {
            // Writing to a String cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(letter));
        } else {
            escaped.push(letter);
        }
    }
    escaped
}

/// Like [`escape`], but also escapes newlines.
pub fn escape_line(text: &str) -> String {
    escape(text).replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "a\u{1b}[2J\u{9b}\u{7f}\r\\\u{202e}\u{2066}\u{2028}\n\tção 日本";

    #[test]
    fn unsafe_characters_are_replaced_and_letters_stay() {
        assert_eq!(clean(HOSTILE), "a [2J   \\     ção 日本");
        assert_eq!(
            escape_line(HOSTILE),
            "a\\u001b[2J\\u009b\\u007f\\u000d\\\\u202e\\u2066\\u2028\\n\tção 日本"
        );
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!({HOSTILE: [HOSTILE]});
        let escaped = escape(&serde_json::to_string_pretty(&value).unwrap());
        assert!(
            !escaped.contains(|letter| is_unsafe(letter) && letter != '\n'),
            "{escaped:?}"
        );
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
    }
}
