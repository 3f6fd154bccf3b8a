//! Regular expressions with the syntax and semantics of Go's `regexp`, for CEL and for the `pattern` of schemas.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use regex::{Regex, RegexBuilder};

/// Maximum length of a pattern.
const PATTERN_BYTES_MAX: usize = 1 << 16;
/// Maximum size of a pattern, in approximate NFA states. `\pL{1000}` is within the limit.
const WEIGHT_MAX: usize = 1 << 20;
/// Memory limits for the NFA of one pattern, and for its lazy DFA in each thread.
const NFA_BYTES_MAX: usize = 64 << 20;
const DFA_BYTES_MAX: usize = 1 << 20;
/// Maximum depth of the syntax tree: four levels for each group that the parser allows, plus those of an atom.
const NESTING_MAX: u32 = 420;
/// Maximum total weight of the cached patterns, and the overhead per entry, which caps the cache at 512 entries.
const CACHE_WEIGHT_MAX: usize = 2 << 20;
const ENTRY_WEIGHT: usize = 4 << 10;

/// Compiled patterns by their translated text. CRDs repeat a few patterns hundreds of times, and most are never used.
static CACHE: RwLock<Cache> = RwLock::new(Cache::new());

/// Error for an invalid pattern, with Go's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {0}")]
pub struct PatternError(String);

/// A valid pattern, compiled lazily on first use.
#[derive(Debug, Clone)]
pub struct Pattern {
    translated: Arc<str>,
    states: usize,
    weight: usize,
    /// Kept from the first use on: a schema with more patterns than the cache holds must not recompile for each value.
    compiled: OnceLock<Option<Arc<Regex>>>,
}

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// Fails if Go would reject the pattern or it is too large.
    pub fn parse(pattern: &str) -> Result<Self, PatternError> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(too_large());
        }
        let translation = crate::re2::translate(pattern).map_err(PatternError)?;
        if translation.size.weight > WEIGHT_MAX {
            return Err(too_large());
        }
        Ok(Self {
            translated: translation.text.into(),
            states: translation.size.states,
            weight: translation.size.weight,
            compiled: OnceLock::new(),
        })
    }

    /// Returns whether the pattern matches anywhere in a string.
    ///
    /// # Errors
    /// Fails if the pattern is too large to compile.
    pub fn is_match(&self, text: &str) -> Result<bool, PatternError> {
        Ok(self.regex()?.is_match(text))
    }

    /// Returns the worst-case number of matching steps per input character.
    pub fn states(&self) -> usize {
        self.states
    }

    /// Returns the approximate number of NFA states, a measure of compile time.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// Returns whether the pattern is already compiled.
    pub fn is_compiled(&self) -> bool {
        self.compiled.get().is_some()
    }

    pub(crate) fn regex(&self) -> Result<&Regex, PatternError> {
        let compiled = self.compiled.get_or_init(|| self.compile());
        compiled.as_deref().ok_or_else(too_large)
    }

    fn compile(&self) -> Option<Arc<Regex>> {
        let cache = CACHE.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(compiled) = cache.compiled.get(&self.translated) {
            return compiled.clone();
        }
        drop(cache);
        let built = RegexBuilder::new(&self.translated)
            .size_limit(NFA_BYTES_MAX)
            .dfa_size_limit(DFA_BYTES_MAX)
            .nest_limit(NESTING_MAX)
            .build();
        let compiled = built.ok().map(Arc::new);
        let mut cache = CACHE.write().unwrap_or_else(PoisonError::into_inner);
        cache.insert(self, compiled.clone());
        compiled
    }
}

fn too_large() -> PatternError {
    PatternError("expression too large".to_owned())
}

struct Cache {
    /// `None` for a pattern that exceeded a limit, so that it is not tried again for each value.
    compiled: BTreeMap<Arc<str>, Option<Arc<Regex>>>,
    weight: usize,
}

impl Cache {
    const fn new() -> Self {
        Self {
            compiled: BTreeMap::new(),
            weight: 0,
        }
    }

    /// Adds a pattern, clearing the cache first if it is full.
    fn insert(&mut self, pattern: &Pattern, compiled: Option<Arc<Regex>>) {
        let weight = pattern.weight + ENTRY_WEIGHT;
        if self.weight + weight > CACHE_WEIGHT_MAX {
            *self = Self::new();
        }
        if self
            .compiled
            .insert(Arc::clone(&pattern.translated), compiled)
            .is_none()
        {
            self.weight += weight;
        }
    }
}

/// Returns the approximate number of automaton states of a pattern, which bounds the matching steps per input
/// character. Returns 0 for an invalid pattern.
pub fn pattern_states(pattern: &str) -> usize {
    Pattern::parse(pattern).map_or(0, |pattern| pattern.states)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn compile(pattern: &str) -> Result<Regex, String> {
        let compiled = Pattern::parse(pattern).and_then(|pattern| pattern.regex().cloned());
        compiled.map_err(|why| why.to_string())
    }

    fn fault(pattern: &str) -> Option<String> {
        Pattern::parse(pattern).err().map(|why| why.0)
    }

    #[test]
    fn states_are_counted_with_their_repetitions() {
        for (pattern, states) in [
            ("abc", 3),
            ("[a-z]{63}", 63),
            (r"(\.[]a]{2}){3,5}", 20),
            ("((a{10}){10}){10}", 1_000),
        ] {
            let counted = pattern_states(pattern);
            assert!((states..=2 * states).contains(&counted), "{pattern}: {counted}");
        }
    }

    #[test]
    fn matching_follows_go_regexp() {
        for (pattern, text, fits) in [
            (r"^\d+$", "12", true),
            (r"^\d+$", "\u{661}", false),
            (r"^[\w-]+$", "a-b_1", true),
            (r"^[[]a]$", "[a]", true),
            (r"^[a&&b]$", "&", true),
            (r"^[^]]$", "a", true),
            (r"^[[:alpha:]]+$", "ab", true),
            (r"\bx\b", "a x b", true),
            (r"^a{2,3}$", "aaa", true),
            (r"^a{,3}$", "a{,3}", true),
            (r"^\Qa.b\E$", "a.b", true),
            (r"^\p{Greek}+$", "αβ", true),
            (r"^(?P<n>a|b)$", "b", true),
            (r"^.$", "é", true),
            (r"^[\D]$", "x", true),
            ("^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$", "Accepted", true),
            ("^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$", "Not accepted", false),
            (r"^[\w-.]+$", "a-.", true),
            (r"^[\w-.]+$", ",", false),
            (r"^[+--]$", ",", true),
            (r"^[a~~b]$", "~", true),
            (r"^[[:^alpha:][:upper:]]+$", "1A", true),
            (r"^[^\S\n]$", " ", true),
            (r"^\s$", "\u{b}", false),
            (r"^\w$", "é", false),
            (r"é\bx", "éx", true),
            (r"^\101\0\x41\x{41}$", "A\0AA", true),
            (r"^\<\_\ \>$", "<_ >", true),
            (r"^{a}{01}x{1,2,3}$", "{a}{01}x{1,2,3}", true),
            (r"^\Qab\E+$", "abb", true),
            (r"^a*(?i)?b$", "aaB", true),
            (r"^(a(?i)b|c)d$", "Cd", true),
            (r"^(a(?i)b|c)d$", "cD", false),
            (r"(?i)^[^k]$", "K", false),
            (r"^a$", "a\n", false),
            (r"(?m)^a$", "b\na\n", true),
            (r"^.$", "\n", false),
            (r"(?s)^.$", "\n", true),
            (r"^[\x{D800}-\x{DFFF}]|^[^\x{D7FF}-\x{D900}]$", "a", true),
            (r"^\P{^Lu}\p{Sc}\PN\p{Any}$", "A$x\n", true),
            (r"^(?P<n>a)(?P<n>b)$", "ab", true),
            (r"^[\p{L}\p{N}_]{1,64}$", "größe_1", true),
        ] {
            assert_eq!(compile(pattern).unwrap().is_match(text), fits, "{pattern}");
        }
        for bad in [
            r"(",
            r")",
            r"[",
            r"a{1001}",
            r"(?=a)",
            r"\1",
            r"*",
            r"\",
            r"(a{1000}){1000}",
        ] {
            assert!(compile(bad).is_err(), "{bad}");
        }
        assert_eq!(
            compile("(").unwrap_err(),
            "error parsing regexp: missing closing ): `(`"
        );
    }

    #[test]
    fn error_messages_match_go() {
        for (expression, expected) in [
            ("[", "missing closing ]: `[`"),
            ("a[b", "missing closing ]: `[b`"),
            ("(a", "missing closing ): `(a`"),
            ("a)", "unexpected ): `a)`"),
            ("*a", "missing argument to repetition operator: `*`"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a{2,1}", "invalid repeat count: `{2,1}`"),
            ("a{1001}", "invalid repeat count: `{1001}`"),
            (r"\", "trailing backslash at end of expression: ``"),
            (r"\1", r"invalid escape sequence: `\1`"),
            (r"\Z", r"invalid escape sequence: `\Z`"),
            ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
            ("[z-a]", "invalid character class range: `z-a`"),
            ("(a{500}){3}", "invalid repeat count: `{3}`"),
            ("a{2}{3}", "invalid nested repetition operator: `{2}{3}`"),
            ("a++", "invalid nested repetition operator: `++`"),
            ("(?x)a", "invalid or unsupported Perl syntax: `(?x`"),
            ("(?!a)", "invalid or unsupported Perl syntax: `(?!`"),
            ("(?<=a)b", "invalid named capture: `(?<=a)b`"),
            (r"\u0041", r"invalid escape sequence: `\u`"),
            (r"\x{110000}", r"invalid escape sequence: `\x{110000`"),
            (r"[\b]", r"invalid escape sequence: `\b`"),
            (r"[a-\d]", r"invalid escape sequence: `\d`"),
            (r"\p{Alphabetic}", r"invalid character class range: `\p{Alphabetic}`"),
            (r"\p{Grek}", r"invalid character class range: `\p{Grek}`"),
            (r"\pX", r"invalid character class range: `\pX`"),
            ("[[:x:]]", "invalid character class range: `[:x:]`"),
        ] {
            assert_eq!(fault(expression).as_deref(), Some(expected), "{expression}");
        }
    }

    #[test]
    fn common_patterns_parse() {
        for expression in [
            "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$",
            r"^\d{1,3}(\.\d+)*?$",
            "(?i)a|b|",
            "(?P<n>x)(?<m>y)(?:z)",
            "[]a]",
            "[^]a-]",
            r"[\w\-.]+@\p{Greek}\pL",
            "a{,2}",
            "x{",
            r"\Qa*+\E*",
            r"[\x00-\x{10FFFF}]",
            "[[:alpha:]_]",
            "()",
        ] {
            assert_eq!(fault(expression), None, "{expression}");
        }
    }

    #[test]
    fn deepest_nesting_compiles() {
        let nested = |depth: usize| format!("{}(?i)[\\Wa]{}", "(x|y".repeat(depth), ")*".repeat(depth));
        assert!(compile(&nested(100)).is_ok());
        assert!(fault(&nested(101)).unwrap().starts_with("expression nests too deeply"));
    }

    #[test]
    fn used_pattern_outlives_its_cache_entry() {
        let pattern = Pattern::parse("^kept$").unwrap();
        assert!(!pattern.is_compiled());
        let first = std::ptr::from_ref(pattern.regex().unwrap());
        *CACHE.write().unwrap() = Cache::new();
        assert!(pattern.is_compiled() && std::ptr::eq(first, pattern.regex().unwrap()));
    }

    #[test]
    fn cache_is_bounded() {
        let mut cache = Cache::new();
        for n in 0..2_000 {
            cache.insert(&Pattern::parse(&format!("a{n}")).unwrap(), None);
            assert!((1..=512).contains(&cache.compiled.len()));
        }
    }

    proptest! {
        #[test]
        fn every_parsed_pattern_compiles(expression in r"([\\()\[\]{}*+?|^$&~a-dw0-3:,.é-]|\(\?i\)|\\Q|\\E){0,10}") {
            if fault(&expression).is_none() {
                prop_assert!(compile(&expression).is_ok());
            }
        }

        #[test]
        fn arbitrary_patterns_never_panic(expression in r"[\\()\[\]{}*+?|^$a-c0-9:,<>Pé-]{0,24}", any in ".*") {
            let _ = (fault(&expression), fault(&any));
        }
    }
}
