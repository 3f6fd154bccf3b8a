//! Expansion of `$(NAME)` references in commands, arguments, environment variables and `subPathExpr`.

/// Replaces each reference with its value from `value_of`, and leaves unknown references unchanged. `$$` escapes a
/// dollar sign, so `$$(NAME)` is not expanded. Substituted text is not scanned again.
pub(crate) fn expand<'v>(text: &str, mut value_of: impl FnMut(&str) -> Option<&'v [u8]>) -> Vec<u8> {
    let mut expanded = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        expanded.extend_from_slice(&rest.as_bytes()[..at]);
        let after = &rest[at + 1..];
        let reference = after.strip_prefix('(').and_then(|inner| inner.split_once(')'));
        if let Some((name, beyond)) = reference {
            match value_of(name) {
                Some(value) => expanded.extend_from_slice(value),
                None => expanded.extend_from_slice(format!("$({name})").as_bytes()),
            }
            rest = beyond;
        } else {
            expanded.push(b'$');
            rest = after.strip_prefix('$').unwrap_or(after);
        }
    }
    expanded.extend_from_slice(rest.as_bytes());
    expanded
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn expanded(text: &str) -> String {
        let value_of = |name: &str| match name {
            "A" => Some(&b"1"[..]),
            "B" => Some(&b"$(A)"[..]),
            "" => Some(&b"nothing"[..]),
            _ => None,
        };
        String::from_utf8(expand(text, value_of)).unwrap()
    }

    #[test]
    fn references_are_replaced() {
        let table = [
            ("$(A)", "1"),
            ("x$(A)y$(B)z", "x1y$(A)z"),
            ("$(C)", "$(C)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$$$$(A)", "$$(A)"),
            ("$(A", "$(A"),
            ("$()", "nothing"),
            ("$A ${A}", "$A ${A}"),
            ("$", "$"),
            ("$$", "$"),
            ("a$é$(A)", "a$é1"),
            ("$(A$(A))", "$(A$(A))"),
            ("$($(A))", "$($(A))"),
        ];
        for (text, expected) in table {
            assert_eq!(expanded(text), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn expand_never_panics_and_keeps_plain_text(text in "(\\PC|[$()AB]){0,40}") {
            expand(&text, |_| None);
            if !text.contains('$') {
                prop_assert_eq!(expanded(&text), text);
            }
        }
    }
}
