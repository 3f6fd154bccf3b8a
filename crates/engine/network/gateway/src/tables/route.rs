//! Compiled routes, and the choice of a backend by weight.

use std::sync::Arc;

use engenho_gateway_config::{self as config, Affinity, Attachment, Key, ProxyOptions, Retry, Timeouts};

use super::filter::Filter;
use super::guards::Guards;
use super::matching::Match;
use crate::stats::RouteCounters;

pub(crate) struct Route {
    pub name: Arc<str>,
    pub created: i64,
    pub attachments: Vec<Attachment>,
    pub rules: Box<[Rule]>,
    pub stats: Arc<RouteCounters>,
}

pub(crate) struct Rule {
    pub matches: Box<[Match]>,
    pub filters: Box<[Filter]>,
    backends: Box<[BackendRef]>,
    pub timeouts: Timeouts,
    pub retry: Option<Box<Retry>>,
    pub affinity: Option<Box<Affinity>>,
    pub http2: bool,
    pub unverified_tls: bool,
    pub guards: Option<Box<Guards>>,
    pub options: Option<Box<ProxyOptions>>,
}

pub(crate) struct BackendRef {
    pub key: Option<Key>,
    weight: u64,
    pub filters: Box<[Filter]>,
}

impl Route {
    /// Returns the middle of the name, which is `KIND/NAMESPACE/NAME`.
    pub(crate) fn namespace(&self) -> &str {
        self.name.split('/').nth(1).unwrap_or_default()
    }

    pub(crate) fn compile(route: &config::Route, name: Arc<str>, stats: Arc<RouteCounters>) -> Self {
        Self {
            name,
            created: route.created,
            attachments: route.attachments.clone(),
            rules: route.rules.iter().map(Rule::compile).collect(),
            stats,
        }
    }
}

impl Rule {
    fn compile(rule: &config::Rule) -> Self {
        let backend = |backend: &config::BackendRef| BackendRef {
            key: backend.key.clone(),
            weight: backend.weight.into(),
            filters: backend.filters.iter().map(Filter::compile).collect(),
        };
        let guards = rule.guards.as_deref().and_then(Guards::compile).map(Box::new);
        // The marker fails all requests, unless the guards are there to take its place.
        let is_broken = guards.is_none() && (rule.guards.is_some() || rule.filters.contains(&config::Filter::GUARDED));
        let filters = rule.filters.iter().filter(|filter| **filter != config::Filter::GUARDED);
        let marker = is_broken.then(|| Filter::compile(&config::Filter::GUARDED));
        Self {
            matches: rule.matches.iter().filter_map(Match::compile).collect(),
            filters: filters.map(Filter::compile).chain(marker).collect(),
            backends: rule.backends.iter().map(backend).collect(),
            timeouts: rule.timeouts,
            retry: rule.retry.clone().map(Box::new),
            affinity: rule.affinity.clone().map(Box::new),
            http2: rule.http2,
            unverified_tls: rule.unverified_tls,
            guards,
            options: rule.options.clone(),
        }
    }

    /// Returns whether it keeps some or all clients out.
    pub(crate) fn is_guarded(&self) -> bool {
        let is_guard = |filter: &Filter| matches!(filter, Filter::Sources(..) | Filter::Respond(_));
        self.backends.is_empty()
            || self.guards.as_deref().is_some_and(Guards::authenticates)
            || self.filters.iter().any(is_guard)
    }

    pub(crate) fn has_backend(&self, key: &Key) -> bool {
        self.backends.iter().any(|backend| backend.key.as_ref() == Some(key))
    }

    /// Picks a backend at random, by weight. Returns `None` if all weights are zero.
    pub(crate) fn pick(&self) -> Option<&BackendRef> {
        let total: u64 = self.backends.iter().map(|backend| backend.weight).sum();
        let (point, mut passed) = (fastrand::u64(..total.max(1)), 0);
        self.backends.iter().find(|backend| {
            passed += backend.weight;
            point < passed
        })
    }
}
