//! Settings that follow nginx's proxy module. A data plane that does not know them serves the rule without them.

use serde::{Deserialize, Serialize};

use crate::{Key, Template, is_default};

/// The less common settings of a rule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProxyOptions {
    /// Time for which a request's body may stand still, in place of [`Timeouts::idle_ms`](crate::Timeouts).
    #[serde(skip_serializing_if = "is_default")]
    pub send_ms: Option<u64>,
    /// Time for which the backend may pause within a response's body.
    #[serde(skip_serializing_if = "is_default")]
    pub read_ms: Option<u64>,
    /// Headers for the backend. One whose value is empty is removed.
    #[serde(skip_serializing_if = "is_default")]
    pub request_headers: Vec<(String, Template)>,
    /// The status and `Location` of a redirect, which follows the filters and precedes the guards.
    #[serde(skip_serializing_if = "is_default")]
    pub redirect: Option<(u16, Template)>,
    /// A prefix of the backend's `Location` and `Refresh` URLs, and its replacement.
    #[serde(skip_serializing_if = "is_default")]
    pub location: Option<(Template, Template)>,
    /// A `Domain` of the backend's cookies, and its replacement.
    #[serde(skip_serializing_if = "is_default")]
    pub cookie_domain: Option<(Template, Template)>,
    /// A prefix of the `Path` of the backend's cookies, and its replacement.
    #[serde(skip_serializing_if = "is_default")]
    pub cookie_path: Option<(Template, Template)>,
    /// Further attributes of the affinity cookie, such as `SameSite=Lax`.
    #[serde(skip_serializing_if = "is_default")]
    pub affinity_attributes: Vec<String>,
    /// Seconds until the `Expires` of the affinity cookie.
    #[serde(skip_serializing_if = "is_default")]
    pub affinity_expires_s: Option<u32>,
    /// Requests with the same value go to the same endpoint.
    #[serde(skip_serializing_if = "is_default")]
    pub hash_by: Option<Template>,
    /// The backend that takes over while the rule's own has no endpoints.
    #[serde(skip_serializing_if = "is_default")]
    pub fallback_backend: Option<Key>,
    /// Custom error pages.
    #[serde(skip_serializing_if = "is_default")]
    pub error_pages: Option<ErrorPages>,
    /// The failures after which a request is sent again.
    #[serde(skip_serializing_if = "is_default")]
    pub next_upstream: NextUpstream,
}

/// The conditions for sending a request again that a backend may have received, as nginx's `proxy_next_upstream`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NextUpstream {
    /// The connection fails or falls silent before the response.
    pub on_error: bool,
    /// The response does not begin in time.
    pub on_timeout: bool,
    /// The head of the response is malformed.
    pub on_invalid_header: bool,
    /// The response has one of these status codes.
    pub codes: Vec<u16>,
    /// True to also repeat a request whose method is not idempotent.
    pub non_idempotent: bool,
    /// Maximum number of times that a request is sent; 0 for the data plane's limit.
    pub tries: u32,
    /// Time from the first attempt after which no other begins; 0 for no limit.
    pub timeout_ms: u64,
}

impl NextUpstream {
    /// The conditions of a rule without its own.
    pub const DEFAULT: Self = Self {
        on_error: true,
        on_timeout: false,
        on_invalid_header: false,
        codes: Vec::new(),
        non_idempotent: false,
        tries: 3,
        timeout_ms: 0,
    };
}

impl Default for NextUpstream {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A backend whose response to `GET /` replaces errors. It gets `X-Code`, `X-Format` and `X-Original-URI`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ErrorPages {
    /// The status codes to replace.
    pub codes: Vec<u16>,
    /// The backend's entry.
    pub backend: Key,
    /// Further headers for it.
    pub headers: Vec<(String, Template)>,
}

/// The settings of a frontend towards its clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Edge {
    /// The CIDRs of the proxies in front of the gateway.
    pub trusted_proxies: Vec<String>,
    /// True if TCP connections from trusted proxies begin with a PROXY header.
    pub proxy_protocol: bool,
    /// The header in which trusted proxies name the client.
    pub client_header: Option<String>,
    /// True to believe the `X-Forwarded-Proto`, `-Host` and `-Port` of trusted proxies.
    pub forwarded_headers: bool,
    /// True if backends get a trusted proxy's `X-Forwarded-For` and its address, instead of the client alone.
    pub full_forwarded_for: bool,
    /// Time for which a client may accept no data; `None` for 60 s.
    pub pause_ms: Option<u64>,
    /// The certificate for names that have none.
    pub default_certificate: Option<Key>,
    /// The names for which the TLS handshake asks for a client certificate.
    pub client_certificate_hosts: Vec<String>,
}

/// A server outside the cluster, whose addresses the data plane looks up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct External {
    /// A DNS name or an IP address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// CIDRs that it must not lead to, in addition to loopback, link-local and multicast addresses.
    pub denied: Vec<String>,
}
