//! Compiled conditions on requests.

use std::cell::Cell;
use std::sync::Arc;

use engenho_gateway_config::{self as config, PathMatch, Pattern, ValueMatch};
use http::request::Parts;
use http::{HeaderName, Method};

use crate::limits::MATCH_STEPS_MAX;
use crate::path::normalize;

/// The share of a compiled expression's memory that stands for one step on each byte of a value.
const PATTERN_BYTES_PER_STEP: usize = 64;

/// A request, with its normalised path.
pub(crate) struct Request<'a> {
    pub head: &'a Parts,
    pub path: &'a str,
    /// The work on conditions so far.
    steps: Cell<usize>,
}

impl<'a> Request<'a> {
    pub(crate) fn new(head: &'a Parts, path: &'a str) -> Self {
        let steps = Cell::new(0);
        Self { head, path, steps }
    }

    /// Returns whether conditions were skipped, so that the result of a lookup must not be used.
    pub(crate) fn is_too_costly(&self) -> bool {
        self.steps.get() > MATCH_STEPS_MAX
    }

    /// Counts work, and returns whether it may be done.
    fn spend(&self, steps: usize) -> bool {
        self.steps.set(self.steps.get().saturating_add(steps));
        !self.is_too_costly()
    }

    fn matches(&self, pattern: &Pattern, value: &[u8]) -> bool {
        self.spend((pattern.bytes() / PATTERN_BYTES_PER_STEP).saturating_mul(value.len() + 1))
            && pattern.is_match(value)
    }

    fn has_header(&self, (name, value): &(HeaderName, Value)) -> bool {
        let mut found = self.head.headers.get_all(name).iter().take_while(|_| self.spend(1));
        found.any(|found| value.accepts(found.as_bytes(), self))
    }
}

pub(crate) enum Path {
    /// The path, and the same without a trailing slash.
    Exact(Box<str>, Arc<str>),
    /// Without a trailing slash.
    Prefix(Arc<str>),
    Regex(Box<Pattern>, usize),
}

impl Path {
    /// Orders paths: exact ones first, then by length.
    pub(crate) fn rank(&self) -> usize {
        match self {
            Self::Exact(..) => usize::MAX,
            Self::Prefix(prefix) => prefix.len(),
            Self::Regex(_, rank) => *rank,
        }
    }
}

enum Value {
    Exact(Box<str>),
    Regex(Box<Pattern>),
}

impl Value {
    fn compile(of: &ValueMatch) -> Option<Self> {
        Some(match of.is_regex {
            true => Self::Regex(Box::new(Pattern::new(&of.value).ok()?)),
            false => Self::Exact(of.value.as_str().into()),
        })
    }

    fn accepts(&self, value: &[u8], request: &Request<'_>) -> bool {
        match self {
            Self::Exact(exact) => exact.as_bytes() == value,
            Self::Regex(regex) => request.matches(regex, value),
        }
    }
}

pub(crate) struct Match {
    pub path: Path,
    pub is_fallback: bool,
    /// True for a prefix that may end inside a segment.
    pub is_partial: bool,
    method: Option<Method>,
    headers: Box<[(HeaderName, Value)]>,
    unless: Box<[(HeaderName, Value)]>,
    query: Box<[(String, Value)]>,
    fraction: Option<(u32, u32)>,
}

impl Match {
    /// Returns `None` for an invalid match, which no request can satisfy.
    pub(crate) fn compile(of: &config::Match) -> Option<Self> {
        let key = |path: &str| Arc::from(normalize(path).trim_end_matches('/'));
        let header = |of: &ValueMatch| Some((of.name.parse().ok()?, Value::compile(of)?));
        let parameter = |of: &ValueMatch| Some((of.name.clone(), Value::compile(of)?));
        Some(Self {
            path: match &of.path {
                PathMatch::Exact(path) => Path::Exact(normalize(path).into(), key(path)),
                PathMatch::Prefix(prefix) => Path::Prefix(key(prefix)),
                PathMatch::Regex { pattern, rank } => Path::Regex(Box::new(Pattern::new(pattern).ok()?), *rank),
            },
            is_fallback: of.is_fallback,
            is_partial: of.is_partial && matches!(&of.path, PathMatch::Prefix(text) if !normalize(text).ends_with('/')),
            method: of.method.as_deref().map(str::parse).transpose().ok()?,
            headers: of.headers.iter().map(header).collect::<Option<_>>()?,
            unless: of.unless.iter().map(header).collect::<Option<_>>()?,
            query: of.query.iter().map(parameter).collect::<Option<_>>()?,
            fraction: of.fraction,
        })
    }

    /// Orders matches: a greater one is tried first.
    pub(crate) fn precedence(&self) -> impl Ord + use<> {
        let (method, fraction) = (self.method.is_some(), self.fraction.is_some());
        (self.path.rank(), method, self.headers.len(), self.query.len(), fraction)
    }

    /// Checks everything but a prefix, which the index has already found.
    pub(crate) fn holds(&self, request: &Request<'_>) -> bool {
        let head = request.head;
        let has_path = match &self.path {
            Path::Exact(path, _) => **path == *request.path,
            Path::Prefix(_) => true,
            Path::Regex(regex, _) => request.matches(regex, request.path.as_bytes()),
        };
        let has_parameter = |(name, value): &(String, Value)| {
            let query = head.uri.query().unwrap_or_default().as_bytes();
            let first = || form_urlencoded::parse(query).find(|(key, _)| key == name);
            request.spend(query.len()) && first().is_some_and(|(_, found)| value.accepts(found.as_bytes(), request))
        };
        has_path
            && self.method.as_ref().is_none_or(|method| *method == head.method)
            && self.headers.iter().all(|header| request.has_header(header))
            && !self.unless.iter().any(|header| request.has_header(header))
            && self.query.iter().all(has_parameter)
            && self.fraction.is_none_or(is_sampled)
    }
}

/// Returns true for this share of the calls.
pub(crate) fn is_sampled((numerator, denominator): (u32, u32)) -> bool {
    fastrand::u32(..denominator.max(1)) < numerator
}
