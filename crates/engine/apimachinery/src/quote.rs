//! Go's string quoting (`%q`, `strconv.Quote`) and the HTML escaping of its JSON encoder, for output that must match
//! upstream's.

use std::fmt::Write;

/// Returns `text` in double quotes, escaped as Go's `%q` escapes it.
pub fn go_quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match short_escape(c) {
            Some(escape) => quoted.push_str(escape),
            None if is_printable(c) => quoted.push(c),
            None => {
                let code = u32::from(c);
                // Writing to a string cannot fail.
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

/// Formats a list of strings as Go's `%q` does: `["a" "b"]`.
pub fn go_quoted_list<S: AsRef<str>>(list: &[S]) -> String {
    let items: Vec<String> = list.iter().map(|item| go_quoted(item.as_ref())).collect();
    format!("[{}]", items.join(" "))
}

/// Returns the two-character escape sequence that Go's string literals have for a character, if there is one.
#[inline]
pub fn short_escape(c: char) -> Option<&'static str> {
    Some(match c {
        '\x07' => "\\a",
        '\x08' => "\\b",
        '\x0c' => "\\f",
        '\n' => "\\n",
        '\r' => "\\r",
        '\t' => "\\t",
        '\x0b' => "\\v",
        '\\' => "\\\\",
        '"' => "\\\"",
        _ => return None,
    })
}

/// Go's `strconv.IsPrint`: letters, marks, numbers, punctuation, symbols and the ASCII space.
fn is_printable(c: char) -> bool {
    if c.is_ascii() {
        return !c.is_ascii_control();
    }
    // `str::escape_debug` applies the same rule, but escapes a combining mark at the start. So a letter goes first.
    let mut pair = [b'a'; 5];
    let length = 1 + c.encode_utf8(&mut pair[1..]).len();
    std::str::from_utf8(&pair[..length]).is_ok_and(|pair| pair.escape_debug().count() == 2)
}

/// Escapes `<`, `>`, `&`, U+2028 and U+2029 in serialised JSON, as Go's encoder does.
pub fn html_safe(json: &str) -> String {
    let mut safe = String::with_capacity(json.len());
    push_html_safe(&mut safe, json);
    safe
}

/// Appends [`html_safe`] of `json` to `out`.
pub fn push_html_safe(out: &mut String, json: &str) {
    for c in json.chars() {
        match c {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            }
            c => out.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unprintable_characters_are_escaped_as_in_go() {
        let table = [
            ("golden-alice", r#""golden-alice""#),
            ("a\"b\\c\n\u{1}é\u{85}", r#""a\"b\\c\n\x01é\u0085""#),
            ("plain 'text' é漢", "\"plain 'text' é漢\""),
            ("a\"b\\c\n\t", "\"a\\\"b\\\\c\\n\\t\""),
            ("\u{0}\u{7f}", "\"\\x00\\x7f\""),
            ("\u{85}\u{200b}\u{a0}", "\"\\u0085\\u200b\\u00a0\""),
            ("e\u{301}", "\"e\u{301}\""),
            ("\u{e0001}", "\"\\U000e0001\""),
        ];
        for (text, expected) in table {
            assert_eq!(go_quoted(text), expected, "{text:?}");
        }
    }

    #[test]
    fn lists_are_separated_by_spaces() {
        assert_eq!(go_quoted_list(&["a", ""]), r#"["a" ""]"#);
        assert_eq!(go_quoted_list::<&str>(&[]), "[]");
    }

    #[test]
    fn html_characters_are_escaped_in_json() {
        assert_eq!(html_safe(r#"{"a":"<&>"}"#), r#"{"a":"\u003c\u0026\u003e"}"#);
    }
}
