//! The `pattern` of a schema.

use engenho_cel::{Pattern as Parsed, PatternError};

/// A schema's pattern. An invalid one, which only a stored CRD can have, matches nothing.
#[derive(Debug, Clone)]
pub struct Pattern {
    text: String,
    parsed: Result<Parsed, PatternError>,
}

impl Pattern {
    /// Parses a pattern in Go's syntax.
    pub fn new(text: &str) -> Pattern {
        Pattern {
            text: text.to_owned(),
            parsed: Parsed::parse(text),
        }
    }

    /// Returns the worst-case cost of matching a string, in units of values visited.
    pub fn work_max(&self, text: &str) -> usize {
        let Ok(parsed) = &self.parsed else { return 0 };
        let compiling = if parsed.is_compiled() { 0 } else { parsed.weight() };
        text.len().saturating_mul(parsed.states()) / 20 + compiling
    }

    /// Returns the cost of compiling, in the same unit.
    pub(crate) fn compile_work(&self) -> usize {
        self.parsed.as_ref().map_or(0, Parsed::weight) * 10
    }

    /// Returns the pattern's source.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the pattern matches anywhere in a string.
    pub fn matches(&self, text: &str) -> bool {
        self.check(text) == Ok(true)
    }

    /// Like [`Pattern::matches`], but returns the error if the pattern is invalid.
    pub(crate) fn check(&self, text: &str) -> Result<bool, PatternError> {
        self.parsed.as_ref().map_err(Clone::clone)?.is_match(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_follow_go_regexp_syntax() {
        for (pattern, text, matches) in [
            ("^[a-z]+$", "abc", true),
            ("^[a-z]+$", "Abc", false),
            (r"^\d+\/\d+$", "1/2", true),
            (r"^[[:alpha:]]+$", "ab", true),
            (r"^[[:alpha:]]+$", "a1", false),
            (r"^\Qa.b\E$", "a.b", true),
            (r"^\Qa.b\E$", "axb", false),
            (r"^\pL+$", "äß", true),
            (r"^\p{Lu}$", "a", false),
            (r"^[\p{L}0-9]+$", "ü9", true),
            (r"^[^\s/]+$", "a b", false),
            (r"^[]a]+$", "]a", true),
            (r"^(?i)x$", "X", true),
            (r"^\<a\>$", "<a>", true),
            (r"\p{Greek}", "a", false),
            ("^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$", "Accepted", true),
            ("(", "(", false),
            ("^a{2,3}$", "aaa", true),
            (r"^[a\-b]+$", "a-b", true),
        ] {
            assert_eq!(Pattern::new(pattern).matches(text), matches, "{pattern} on {text}");
        }
    }
}
