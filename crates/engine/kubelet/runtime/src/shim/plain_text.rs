//! Conversion of the `Debug` output in libcontainer's errors to plain text.

use nix::errno::Errno;

/// Names of types and variants that add nothing to their content.
const WRAPPERS: [&str; 9] = ["Some", "Err", "Error", "Other", "Nix", "Io", "IO", "Syscall", "Custom"];
const DEPTH_MAX: usize = 16;

/// Rewrites each `Name(..)` and `Name { .. }` in `text`. Quoted strings, and anything that does not parse, are kept.
pub(super) fn plain(mut text: &str) -> String {
    let mut out = String::new();
    while let Some(first) = text.chars().next() {
        let word = text
            .find(|letter: char| !letter.is_alphanumeric())
            .unwrap_or(text.len());
        let is_dump = first.is_ascii_uppercase() && ["(", " { "].iter().any(|open| text[word..].starts_with(open));
        if is_dump && let Some(value) = value(&mut text, 0) {
            out.push_str(&value);
            continue;
        }
        let (kept, rest) = text.split_at(quoted_length(text).unwrap_or(word.max(first.len_utf8())));
        out.push_str(kept);
        text = rest;
    }
    out
}

/// Returns the length of the string literal at the start of `text`.
fn quoted_length(text: &str) -> Option<usize> {
    let mut letters = text.strip_prefix('"')?.char_indices();
    loop {
        match letters.next()? {
            (at, '"') => return Some(at + 2),
            (_, '\\') => drop(letters.next()),
            _ => {}
        }
    }
}

/// Consumes one value, or nothing if it is malformed. `None` and empty lists give an empty text.
fn value(text: &mut &str, depth: usize) -> Option<String> {
    if let Some(length) = quoted_length(text) {
        let inner = text[1..length - 1].replace("\\\"", "\"");
        *text = &text[length..];
        return Some(inner);
    }
    let (name, rest) = text.split_at(text.find(|letter| " ,()[]{}".contains(letter))?);
    let brackets = [("(", ")"), ("[", "]"), (" { ", " }")];
    let Some((open, close)) = brackets.into_iter().find(|(open, _)| rest.starts_with(open)) else {
        *text = rest;
        let mut errors = (1..=libc::EHWPOISON).map(Errno::from_raw);
        return match errors.find(|errno| errno.to_string().split(':').next() == Some(name)) {
            Some(errno) => Some(errno.to_string()),
            None if name == "None" => Some(String::new()),
            None => (!name.is_empty()).then(|| name.to_owned()),
        };
    };
    let (mut rest, mut fields) = (&rest[open.len()..], Vec::new());
    while !rest.starts_with(close) {
        let mut key = "";
        if open == " { " {
            (key, rest) = rest.split_once(": ")?;
        }
        fields.push((key, (depth < DEPTH_MAX).then(|| value(&mut rest, depth + 1))??));
        rest = rest.strip_prefix(", ").unwrap_or(rest);
    }
    *text = &rest[close.len()..];
    fields.retain(|(_, value)| !value.is_empty());
    Some(describe(name, &fields))
}

fn describe(name: &str, fields: &[(&str, String)]) -> String {
    let field = |wanted: &str| fields.iter().find(|(key, _)| *key == wanted).map(|(_, value)| value);
    if let (Some(code), Some(message)) = (field("code"), field("message")) {
        return format!("{message} (os error {code})");
    }
    if let (Some(source), Some(destination)) = (field("source"), field("destination")) {
        return format!("{source} at {destination}");
    }
    let shown = fields
        .iter()
        .filter(|(key, _)| *key != "kind")
        .map(|(_, value)| value.as_str());
    let content = Vec::from_iter(shown).join(", ");
    if name.is_empty() || WRAPPERS.contains(&name) {
        return content;
    }
    let mut words = String::new();
    for (letter, before) in name.chars().zip(" ".chars().chain(name.chars())) {
        words.extend((letter.is_uppercase() && before.is_lowercase()).then_some(' '));
        words.push(letter.to_ascii_lowercase());
    }
    format!("{words}: {content}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::plain;

    #[test]
    fn dumps_become_plain_text() {
        for (dump, expected) in [
            ("mount /proc: Nix(EPERM)", "mount /proc: EPERM: Operation not permitted"),
            (
                r#"failed, err: Syscall(IO(Os { code: 2, kind: NotFound, message: "No such file" })), path: "/A(b)""#,
                r#"failed, err: No such file (os error 2), path: "/A(b)""#,
            ),
            (
                r#"failed to mount Mount { destination: "/b", source: Some("/a"), options: Some(["ro", "bind"]), ids: None }: x"#,
                "failed to mount /a at /b: x",
            ),
            (
                r#"InvalidPath(Custom { kind: Other, error: "no \"a\"" })"#,
                r#"invalid path: no "a""#,
            ),
            ("cut short: Nix(EPE", "cut short: Nix(EPE"),
        ] {
            assert_eq!(plain(dump), expected);
        }
    }

    proptest! {
        #[test]
        fn text_without_a_name_is_unchanged(text in r#"[a-zé0-9 ,:"\\(){}\[\]]{0,40}"#) {
            prop_assert_eq!(plain(&text), text);
        }

        #[test]
        fn malformed_dump_keeps_the_text_before_it(dump in r#"(A|é|\(|\)| \{ | \}|\[|\]|, |: |"|\\){0,30}"#) {
            let text = plain(&format!("failed: {dump}"));
            prop_assert!(text.starts_with("failed: "));
        }
    }
}
