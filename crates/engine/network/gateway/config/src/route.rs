//! Routes: matches, filters and backends.

use serde::{Deserialize, Serialize};

use crate::{Guards, Key, ProxyOptions, is_default};

/// Maximum size of a compiled regular expression.
pub(crate) const REGEX_BYTES_MAX: usize = 256 * 1024;

/// Compiles a regular expression that must match a whole value.
///
/// # Errors
/// Fails if the syntax is invalid, or the expression is too large.
pub fn compile_regex(pattern: &str) -> Result<regex::bytes::Regex, regex::Error> {
    let build = |pattern: &str| {
        let mut builder = regex::bytes::RegexBuilder::new(pattern);
        builder
            .unicode(false)
            .size_limit(REGEX_BYTES_MAX)
            .dfa_size_limit(REGEX_BYTES_MAX);
        builder.build()
    };
    // A pattern such as `a)|(b` is valid only inside the anchors.
    build(pattern)?;
    build(&format!("^(?:{pattern})$"))
}

/// A route of any kind. Those of TLS, TCP and UDP use only the backends of their rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Route {
    /// `KIND/NAMESPACE/NAME`, for logs and metrics.
    pub name: String,
    /// Creation time in Unix seconds. Among equal matches, the oldest route wins.
    pub created: i64,
    /// The listeners that serve it.
    pub attachments: Vec<Attachment>,
    /// The rules.
    pub rules: Vec<Rule>,
}

/// A route's attachment to a listener.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Attachment {
    /// The listener's id.
    pub listener: Key,
    /// The route's host names there. Without any, it serves all of the listener's.
    #[serde(skip_serializing_if = "is_default")]
    pub hostnames: Vec<String>,
}

/// The handling of the requests that satisfy one of `matches`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rule {
    /// The alternatives.
    pub matches: Vec<Match>,
    /// The filters, in order.
    #[serde(skip_serializing_if = "is_default")]
    pub filters: Vec<Filter>,
    /// The backends. Without any, requests that pass the filters get 500.
    pub backends: Vec<BackendRef>,
    /// The timeouts.
    #[serde(skip_serializing_if = "is_default")]
    pub timeouts: Timeouts,
    /// Retries after a failure of the backend.
    #[serde(skip_serializing_if = "is_default")]
    pub retry: Option<Retry>,
    /// Session affinity.
    #[serde(skip_serializing_if = "is_default")]
    pub affinity: Option<Affinity>,
    /// True if backends speak HTTP/2, whatever their Service says.
    #[serde(skip_serializing_if = "is_default")]
    pub http2: bool,
    /// True if backends without a BackendTLSPolicy speak TLS, and their certificates are not verified.
    #[serde(skip_serializing_if = "is_default")]
    pub unverified_tls: bool,
    /// Authentication and limits. Set them with [`Rule::set_guards`].
    #[serde(skip_serializing_if = "is_default")]
    pub guards: Option<Box<Guards>>,
    /// The less common settings.
    #[serde(skip_serializing_if = "is_default")]
    pub options: Option<Box<ProxyOptions>>,
}

/// Conditions that must all hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Match {
    /// The path.
    pub path: PathMatch,
    /// The method.
    #[serde(skip_serializing_if = "is_default")]
    pub method: Option<String>,
    /// Headers.
    #[serde(skip_serializing_if = "is_default")]
    pub headers: Vec<ValueMatch>,
    /// Query parameters.
    #[serde(skip_serializing_if = "is_default")]
    pub query: Vec<ValueMatch>,
    /// Headers that must not match.
    #[serde(skip_serializing_if = "is_default")]
    pub unless: Vec<ValueMatch>,
    /// The share of the requests that match, as numerator and denominator.
    #[serde(skip_serializing_if = "is_default")]
    pub fraction: Option<(u32, u32)>,
    /// True if the match applies only when no other does.
    #[serde(skip_serializing_if = "is_default")]
    pub is_fallback: bool,
    /// True if a prefix without a trailing slash may end inside a segment, so that `/foo` matches `/foobar`.
    #[serde(skip_serializing_if = "is_default")]
    pub is_partial: bool,
}

/// A condition on the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathMatch {
    /// The whole path.
    Exact(String),
    /// Leading segments. A trailing slash is ignored.
    Prefix(String),
    /// A regular expression for the whole path. It beats prefixes that are shorter than `rank`.
    Regex {
        /// The expression.
        pattern: String,
        /// The length of the expression as the user wrote it.
        rank: usize,
    },
}

impl Default for PathMatch {
    fn default() -> Self {
        Self::Prefix("/".to_owned())
    }
}

/// A condition on a header or a query parameter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ValueMatch {
    /// The name.
    pub name: String,
    /// The value.
    pub value: String,
    /// True if `value` is a regular expression.
    #[serde(skip_serializing_if = "is_default")]
    pub is_regex: bool,
}

/// A step in the handling of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Filter {
    /// Changes the request's headers.
    RequestHeaders(HeaderChanges),
    /// Changes the response's headers.
    ResponseHeaders(HeaderChanges),
    /// Responds with a redirect.
    Redirect(Redirect),
    /// Replaces the `Host` header.
    RewriteHost(String),
    /// Changes the path.
    RewritePath(PathRewrite),
    /// Sends a copy of the request to another backend.
    Mirror(Mirror),
    /// Answers CORS preflight requests, and adds CORS headers to responses.
    Cors(Cors),
    /// Redirects requests without TLS to HTTPS.
    RequireTls,
    /// Responds with 403, unless the client is in one of these CIDRs.
    Allow(Vec<String>),
    /// Responds with 403 if the client is in one of these CIDRs.
    Deny(Vec<String>),
    /// Responds with 413 to a body of more than this many bytes.
    BodyLimit(u64),
    /// Responds with this status.
    Respond(u16),
}

/// Changes of headers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HeaderChanges {
    /// Headers that replace those of the same name.
    pub set: Vec<(String, String)>,
    /// Headers to append.
    pub add: Vec<(String, String)>,
    /// Names to remove.
    pub remove: Vec<String>,
}

/// A redirect. Parts that are not set are taken from the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Redirect {
    /// The status code.
    pub status: u16,
    /// The whole `Location`, in place of the other fields.
    pub location: Option<String>,
    /// The scheme.
    pub scheme: Option<String>,
    /// The host.
    pub hostname: Option<String>,
    /// The port.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<PathRewrite>,
}

/// A change of the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathRewrite {
    /// Replaces the whole path.
    Full(String),
    /// Replaces the prefix that matched.
    Prefix(String),
    /// Replaces the whole path. `$1` to `$9` stand for the groups of the regular expression that matched.
    Template(String),
}

/// The target of mirrored requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Mirror {
    /// The backend's entry.
    pub backend: Key,
    /// The share of the requests, as numerator and denominator.
    pub fraction: (u32, u32),
}

/// A CORS policy. `*` in a list allows everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Cors {
    /// Origins. A host may begin with a wildcard.
    pub origins: Vec<String>,
    /// Methods.
    pub methods: Vec<String>,
    /// Request headers.
    pub headers: Vec<String>,
    /// Response headers that scripts may read.
    pub exposed: Vec<String>,
    /// True if requests may carry credentials.
    pub credentials: bool,
    /// Lifetime of a preflight response, in seconds.
    pub max_age_s: u32,
}

/// A weighted backend of a rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackendRef {
    /// The backend's entry. `None` for an invalid reference, whose share of the requests fails.
    pub key: Option<Key>,
    /// The weight.
    pub weight: u32,
    /// Filters for the requests that go to this backend.
    #[serde(skip_serializing_if = "is_default")]
    pub filters: Vec<Filter>,
}

/// Timeouts in milliseconds. Zero disables one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Timeouts {
    /// For the whole exchange, with all attempts.
    pub request_ms: u64,
    /// For one attempt.
    pub attempt_ms: u64,
    /// For a wait without progress, until the response begins. `None` selects the default.
    pub idle_ms: Option<u64>,
    /// For a connection to an endpoint. `None` selects the default.
    pub connect_ms: Option<u64>,
}

/// A retry policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Retry {
    /// Maximum number of retries.
    pub attempts: u32,
    /// The status codes that cause one. Connection errors and timeouts always do.
    pub codes: Vec<u16>,
    /// Delay before each.
    pub backoff_ms: u64,
}

/// Session affinity by cookie.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Affinity {
    /// The cookie's name.
    pub cookie: String,
    /// The cookie's path.
    pub path: String,
    /// The cookie's lifetime in seconds; `None` for the browser's session.
    pub max_age_s: Option<u64>,
}
