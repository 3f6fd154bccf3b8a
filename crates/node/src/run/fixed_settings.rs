//! Settings that only a member's first start uses, and warnings when a later start asks for other values.

use crate::cli::{EffectiveConfig, Origin};

/// A configuration key, its requested value, and the value in force.
pub(super) type Setting<'a> = (&'a str, &'a str, &'a str);

/// Returns a warning for each setting that the user has set to another value than the one in force.
pub(super) fn warnings(flags: &EffectiveConfig, settings: &[Setting<'_>]) -> Vec<String> {
    settings
        .iter()
        .filter(|(key, requested, actual)| flags.origin(key) != Origin::Default && requested != actual)
        .map(|(key, _, actual)| format!("--{key} has no effect after the first start; the value stays {actual}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_explicit_settings_that_differ_are_reported() {
        let line = ["engenho", "up", "--data-dir=/d", "--name=b", "--witness"].map(Into::into);
        let flags = crate::cli::parse(&line).unwrap().effective;
        let settings = [
            ("name", "b", "a"),
            ("witness", "true", "true"),
            ("pod-cidr", "10.244.0.0/16", "10.1.0.0/16"),
        ];
        assert_eq!(
            warnings(&flags, &settings),
            ["--name has no effect after the first start; the value stays a"]
        );
    }
}
