//! Indexes of routes by host name and path, in Gateway API's order of precedence.

use std::cmp::Reverse;
use std::sync::Arc;

use engenho_gateway_config::hostname::wildcard_suffixes;

use super::matching::{Match, Path, Request};
use super::route::{Route, Rule};
use crate::hash::HashMap;

/// Longest DNS name.
const NAME_BYTES_MAX: usize = 253;

/// A map from host names and wildcards to values.
#[derive(Clone, Default)]
pub(crate) struct ByHost<T> {
    /// Keyed by name, or by the suffix of a wildcard, which begins with a dot.
    named: HashMap<Arc<str>, T>,
    any: T,
}

/// Returns the key of a name or wildcard in a [`ByHost`].
pub(crate) fn key_of(pattern: &str) -> &str {
    pattern.trim_start_matches('*')
}

impl<T: Default> ByHost<T> {
    pub(crate) fn entry(&mut self, pattern: Option<&str>) -> &mut T {
        match pattern {
            Some(pattern) => self.named.entry(key_of(pattern).into()).or_default(),
            None => &mut self.any,
        }
    }

    pub(crate) fn remove(&mut self, pattern: Option<&str>) {
        match pattern {
            Some(pattern) => drop(self.named.remove(key_of(pattern))),
            None => self.any = T::default(),
        }
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.named.values().chain([&self.any])
    }

    /// Returns whether a name, or the suffix of a wildcard, has a value of its own.
    pub(crate) fn contains(&self, key: &str) -> bool {
        self.named.contains_key(key)
    }

    /// Returns the value of a name, or of the suffix of a wildcard.
    pub(crate) fn get(&self, key: &str) -> Option<&T> {
        self.named.get(key)
    }

    /// Returns the values that apply to `host`, most specific first. With `one_label`, a wildcard stands for one label.
    pub(crate) fn lookup<'a>(&'a self, host: &str, one_label: bool) -> impl Iterator<Item = &'a T> {
        let wildcards = wildcard_suffixes(host).take(if one_label { 1 } else { usize::MAX });
        let names = [host]
            .into_iter()
            .filter(|host| !host.starts_with('.'))
            .chain(wildcards);
        // Hashing every suffix of a long `Host` header would take quadratic time.
        let names = names.filter(|name| name.len() <= NAME_BYTES_MAX);
        names.filter_map(|name| self.named.get(name)).chain([&self.any])
    }
}

/// The routes of one listener.
pub(crate) type Hosts = ByHost<Arc<Paths>>;

/// One match of one rule.
#[derive(Clone)]
pub(crate) struct Candidate {
    pub route: Arc<Route>,
    rule: usize,
    of_rule: usize,
}

impl Candidate {
    pub(crate) fn rule(&self) -> &Rule {
        &self.route.rules[self.rule]
    }

    pub(crate) fn matched(&self) -> &Match {
        &self.rule().matches[self.of_rule]
    }
}

/// The routes of one host name.
#[derive(Default)]
pub(crate) struct Paths {
    /// The oldest route, which gets all TLS, TCP and UDP traffic.
    pub oldest: Option<Arc<Route>>,
    /// Exact paths and prefixes, without a trailing slash.
    literal: HashMap<Arc<str>, Vec<Candidate>>,
    /// Their lengths. Only those prefixes of a request's path are looked up.
    lengths: Vec<usize>,
    /// The lengths of the prefixes that may end inside a segment.
    partial_lengths: Vec<usize>,
    regexes: Vec<Candidate>,
    fallbacks: Vec<Candidate>,
}

impl Paths {
    /// Adds a route. Older routes must be added first, and [`Paths::sort`] must follow the last.
    pub(crate) fn add(&mut self, route: &Arc<Route>) {
        self.oldest.get_or_insert_with(|| Arc::clone(route));
        for (rule, matches) in route.rules.iter().map(|rule| &rule.matches).enumerate() {
            for (of_rule, matched) in matches.iter().enumerate() {
                let list = match &matched.path {
                    _ if matched.is_fallback => &mut self.fallbacks,
                    Path::Exact(_, key) | Path::Prefix(key) => {
                        self.lengths.push(key.len());
                        self.partial_lengths.extend(matched.is_partial.then_some(key.len()));
                        self.literal
                            .entry(Arc::clone(key))
                            .or_insert_with(|| Vec::with_capacity(1))
                    }
                    Path::Regex(..) => &mut self.regexes,
                };
                let route = Arc::clone(route);
                list.push(Candidate { route, rule, of_rule });
            }
        }
    }

    /// Orders the matches by precedence. Equal ones stay in the order of their routes.
    pub(crate) fn sort(&mut self) {
        for lengths in [&mut self.lengths, &mut self.partial_lengths] {
            lengths.sort_unstable();
            lengths.dedup();
        }
        for list in self
            .literal
            .values_mut()
            .chain([&mut self.regexes, &mut self.fallbacks])
        {
            list.sort_by_key(|candidate| Reverse(candidate.matched().precedence()));
        }
    }

    /// Returns the match with the highest precedence among the allowed routes.
    pub(crate) fn find<'a>(
        &'a self,
        request: &Request<'_>,
        is_allowed: impl Fn(&Route) -> bool,
    ) -> Option<&'a Candidate> {
        let holds = |candidate: &&Candidate| is_allowed(&candidate.route) && candidate.matched().holds(request);
        let first = |list: &'a [Candidate]| list.iter().find(holds);
        let path = request.path.trim_end_matches('/');
        let fitting = self.lengths.partition_point(|length| *length <= path.len());
        let literal = self.lengths[..fitting].iter().rev().find_map(|&end| {
            let ends_segment = path.as_bytes().get(end).is_none_or(|next| *next == b'/');
            if !ends_segment && self.partial_lengths.binary_search(&end).is_err() {
                return None;
            }
            let list = self.literal.get(path.get(..end)?)?;
            list.iter()
                .find(|candidate| (ends_segment || candidate.matched().is_partial) && holds(candidate))
        });
        let beaten = literal.map_or(0, |literal| literal.matched().path.rank());
        let regexes = self
            .regexes
            .partition_point(|regex| regex.matched().path.rank() > beaten);
        first(&self.regexes[..regexes])
            .or(literal)
            .or_else(|| first(&self.fallbacks))
    }
}
