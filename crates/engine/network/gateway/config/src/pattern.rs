//! Regular expressions with a known cost.

use regex_automata::meta::{self, Regex};
use regex_automata::util::syntax;

use crate::route::REGEX_BYTES_MAX;

/// The CRDs' limit for the value of a header match, with room for what the leader puts around it.
const SOURCE_BYTES_MAX: usize = 4_096 + 64;
const GROUPS_MAX: usize = 64;
/// Size of each lazy DFA, which grows with use, in each worker.
const CACHE_BYTES_MAX: usize = 32 * 1024;

/// The reason why an expression is refused, in one line.
#[derive(Debug, thiserror::Error)]
pub enum PatternError {
    /// The source exceeds its length limit.
    #[error("it is too long")]
    TooLong,
    /// The expression turns Unicode mode on.
    #[error("the flag u is not supported")]
    UnicodeFlag,
    /// The compiled expression exceeds its size limit.
    #[error("it is too large when compiled")]
    TooLarge,
    /// There are too many capture groups.
    #[error("it has more than {GROUPS_MAX} groups")]
    TooManyGroups,
    /// The syntax is invalid.
    #[error("{0}")]
    Syntax(String),
}

/// A compiled regular expression that must match a whole value.
#[derive(Debug, Clone)]
pub struct Pattern {
    regex: Regex,
    bytes: usize,
}

impl Pattern {
    /// The work that a failed [`Pattern::new`] may have done, in the unit of [`Pattern::bytes`].
    pub const FAILURE_BYTES: usize = REGEX_BYTES_MAX;

    /// Compiles an expression.
    ///
    /// # Errors
    /// Returns the fault in one line, if the syntax is invalid or the expression is too large.
    pub fn new(source: &str) -> Result<Self, PatternError> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(PatternError::TooLong);
        }
        // Case folding of a Unicode class takes milliseconds, which the compiled size does not show.
        if has_unicode_flag(source) {
            return Err(PatternError::UnicodeFlag);
        }
        let syntax = syntax::Config::new().unicode(false).utf8(false);
        // The error's last line names the fault. The others draw the expression.
        let parse = |source: &str| {
            syntax::parse_with(source, &syntax).map_err(|error| {
                let text = error.to_string();
                let fault = text.lines().last().unwrap_or_default();
                PatternError::Syntax(fault.trim_start_matches("error: ").to_owned())
            })
        };
        // An expression such as `a)|(b` is valid only inside the anchors.
        let groups = parse(source)?.properties().explicit_captures_len();
        if groups > GROUPS_MAX {
            return Err(PatternError::TooManyGroups);
        }
        let config = meta::Config::new()
            .utf8_empty(false)
            .nfa_size_limit(Some(REGEX_BYTES_MAX))
            .hybrid_cache_capacity(CACHE_BYTES_MAX)
            .backtrack(false);
        let anchored = parse(&format!("^(?:{source})$"))?;
        let regex = Regex::builder().configure(config).build_from_hir(&anchored);
        let regex = regex.map_err(|_| PatternError::TooLarge)?;
        // A search keeps the positions of all groups for each state.
        let bytes = regex.memory_usage().saturating_mul(4 + groups) / 4;
        Ok(Self { regex, bytes })
    }

    /// Returns an estimate of its memory. The time for each byte of a value is at worst proportional to it.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the whole value matches.
    pub fn is_match(&self, value: &[u8]) -> bool {
        self.regex.is_match(value)
    }

    /// Returns the text of each group, beginning with the whole match. A group that took no part is empty.
    pub fn groups<'a>(&self, value: &'a [u8]) -> Vec<&'a [u8]> {
        let mut captures = self.regex.create_captures();
        self.regex.captures(value, &mut captures);
        let text = |span: Option<regex_automata::Span>| span.map_or(&[][..], |span| &value[span.range()]);
        captures.iter().map(text).collect()
    }
}

/// Returns whether a group of flags, such as `(?iu)` or `(?u:`, turns Unicode mode on.
fn has_unicode_flag(source: &str) -> bool {
    source.split('?').skip(1).any(|rest| {
        let after = rest.trim_start_matches(['i', 'm', 's', 'U', 'u', 'x', 'R']);
        rest[..rest.len() - after.len()].contains('u') && after.starts_with([')', ':', '-'])
    })
}
