//! Keeps the paths of a refused object from falling through to a wider rule, which may lack its access control.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_gateway_config::{self as config, Entries, Entry, Filter, Match, PathMatch, Rule};

use super::budget::{Meter, REGEX_BYTES};
use crate::api::{Id, Kind};

const LITERAL_CHARS_MAX: usize = 64;

/// Returns a rule that answers 503.
pub(crate) fn blocking(matches: Vec<Match>) -> Rule {
    Rule {
        matches,
        filters: vec![Filter::Respond(503)],
        ..Rule::default()
    }
}

/// Returns a route that answers 503 to the requests of another.
pub(crate) fn blocked(route: &config::Route) -> Arc<Entry> {
    Arc::new(Entry::Route(config::Route {
        name: route.name.clone(),
        created: route.created,
        attachments: route.attachments.clone(),
        rules: vec![blocking(
            route.rules.iter().flat_map(|rule| rule.matches.clone()).collect(),
        )],
    }))
}

/// Returns a condition for every path that an expression of any dialect can match: its literal beginning.
pub(crate) fn widened_path(expression: &str, meter: &Meter) -> PathMatch {
    let text = expression.trim_start_matches('^');
    let is_literal = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-_".contains(byte);
    let mut length = text.bytes().take(LITERAL_CHARS_MAX).take_while(is_literal).count();
    if text[length..].starts_with(['*', '?', '{']) {
        length = length.saturating_sub(1);
    }
    meter.charge(REGEX_BYTES);
    PathMatch::Regex {
        pattern: format!("(?i:{}).*", if has_alternatives(text) { "" } else { &text[..length] }),
        rank: expression.len(),
    }
}

/// Returns whether an expression may have a `|` outside all groups.
fn has_alternatives(text: &str) -> bool {
    let (mut depth, mut bytes, mut is_in_class) = (0_usize, text.bytes(), false);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'[' | b']' => is_in_class = byte == b'[',
            b'(' if !is_in_class => depth += 1,
            b')' if !is_in_class => depth = depth.saturating_sub(1),
            b'|' if depth == 0 => return true,
            _ => {}
        }
    }
    false
}

/// The hosts of the objects whose own paths could not be blocked, by namespace and by whether they are Ingresses.
#[derive(Default)]
pub(crate) struct Closed<'a>(BTreeMap<(&'a str, bool), BTreeSet<&'a str>>);

impl<'a> Closed<'a> {
    pub(crate) fn add(&mut self, id: &'a Id, hosts: impl Iterator<Item = &'a str>) {
        self.0
            .entry((&id.key.namespace, id.kind == Kind::Ingress))
            .or_default()
            .extend(hosts);
    }

    /// Makes a route answer 503 if it could get the requests for such an object of its own namespace.
    pub(crate) fn apply(&self, id: &Id, key: &config::Key, entries: &mut Entries) {
        let Some(closed) = self.0.get(&(&*id.key.namespace, id.kind == Kind::Ingress)) else {
            return;
        };
        let Some(Entry::Route(route)) = entries.get(key).map(|entry| &**entry) else {
            return;
        };
        let is_closed = |host: &String| host.starts_with('*') || closed.contains(host.as_str());
        if route
            .attachments
            .iter()
            .any(|at| at.hostnames.is_empty() || at.hostnames.iter().any(is_closed))
        {
            let entry = blocked(route);
            entries.insert(Arc::clone(key), entry);
        }
    }
}
