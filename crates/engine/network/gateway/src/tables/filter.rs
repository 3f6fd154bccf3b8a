//! Compiled filters of a rule or a backend reference. `proxy/route/filters.rs` runs them.

use engenho_gateway_config::{self as config, Cors, HeaderChanges, Mirror, PathRewrite, Redirect};
use http::{HeaderName, HeaderValue, StatusCode};

use super::ranges::Ranges;

pub(crate) enum Filter {
    RequestHeaders(Changes),
    ResponseHeaders(Changes),
    Redirect(Box<Redirect>),
    RewriteHost(HeaderValue),
    RewritePath(PathRewrite),
    Mirror(Mirror),
    Cors(Box<Cors>),
    RequireTls,
    /// The CIDRs, and whether the client must be in one of them or in none.
    Sources(Ranges, bool),
    BodyLimit(u64),
    Respond(StatusCode),
}

pub(crate) struct Changes {
    pub set: Vec<(HeaderName, HeaderValue)>,
    pub add: Vec<(HeaderName, HeaderValue)>,
    pub remove: Vec<HeaderName>,
}

impl Changes {
    fn compile(changes: &HeaderChanges) -> Option<Self> {
        let pair = |(name, value): &(String, String)| Some((name.parse().ok()?, value.parse().ok()?));
        Some(Self {
            set: changes.set.iter().map(pair).collect::<Option<_>>()?,
            add: changes.add.iter().map(pair).collect::<Option<_>>()?,
            remove: changes.remove.iter().filter_map(|name| name.parse().ok()).collect(),
        })
    }
}

impl Filter {
    /// A filter that is invalid fails its requests, because skipping it could expose something.
    pub(crate) fn compile(filter: &config::Filter) -> Self {
        let compiled = match filter {
            config::Filter::RequestHeaders(changes) => Changes::compile(changes).map(Self::RequestHeaders),
            config::Filter::ResponseHeaders(changes) => Changes::compile(changes).map(Self::ResponseHeaders),
            config::Filter::Redirect(redirect) => Some(Self::Redirect(Box::new(redirect.clone()))),
            config::Filter::RewriteHost(host) => host.parse().ok().map(Self::RewriteHost),
            config::Filter::RewritePath(rewrite) => Some(Self::RewritePath(rewrite.clone())),
            config::Filter::Mirror(mirror) => Some(Self::Mirror(mirror.clone())),
            config::Filter::Cors(policy) => Some(Self::Cors(Box::new(policy.clone()))),
            config::Filter::RequireTls => Some(Self::RequireTls),
            config::Filter::Allow(listed) => Ranges::parse(listed).map(|ranges| Self::Sources(ranges, true)),
            config::Filter::Deny(listed) => Ranges::parse(listed).map(|ranges| Self::Sources(ranges, false)),
            config::Filter::BodyLimit(bytes) => Some(Self::BodyLimit(*bytes)),
            config::Filter::Respond(status) => StatusCode::from_u16(*status).ok().map(Self::Respond),
        };
        compiled.unwrap_or(Self::Respond(StatusCode::INTERNAL_SERVER_ERROR))
    }
}
