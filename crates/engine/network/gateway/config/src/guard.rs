//! Guards: the authentication and the limits that a request must pass.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Filter, Key, Rule, Template};

impl Filter {
    /// Marks a rule that has [`Guards`]. A data plane that does not know them finds an invalid status here, and
    /// responds with 500.
    pub const GUARDED: Self = Self::Respond(1);
}

impl Rule {
    /// Sets the guards, and adds [`Filter::GUARDED`].
    pub fn set_guards(&mut self, guards: Guards) {
        self.guards = Some(Box::new(guards));
        if !self.filters.contains(&Filter::GUARDED) {
            self.filters.push(Filter::GUARDED);
        }
    }
}

/// The checks that follow a rule's filters, in the order of these fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Guards {
    /// The check of the client's certificate.
    pub client_certificate: Option<ClientCertificate>,
    /// Limits for each client address.
    pub limits: Option<ClientLimits>,
    /// True if one of `allow`, `basic` and `forward` is enough.
    pub satisfy_any: bool,
    /// With `satisfy_any`, the CIDRs of clients that need no login.
    pub allow: Vec<String>,
    /// The exceptions from `allow`.
    pub deny: Vec<String>,
    /// Basic authentication.
    pub basic: Option<BasicAuth>,
    /// Authentication by another server.
    pub forward: Option<ForwardAuth>,
}

/// Basic authentication.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BasicAuth {
    /// The realm of the challenge.
    pub realm: String,
    /// Names with their hashes, as in an htpasswd file. The first entry of a name counts.
    pub users: Vec<(String, String)>,
}

impl fmt::Debug for BasicAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BasicAuth").finish_non_exhaustive()
    }
}

/// A request to another server, whose status decides: 2xx admits, 401 and 403 refuse, and any other gives 500.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ForwardAuth {
    /// The server's entry. Without one, the Ingress that matches `host` and `target` names the server.
    pub backend: Option<Key>,
    /// True if `backend` speaks TLS. Its certificate is verified only if its entry says so.
    pub is_tls: bool,
    /// The `Host` header.
    pub host: Template,
    /// The path and query.
    pub target: Template,
    /// The method; `None` for GET.
    pub method: Option<String>,
    /// The `Location` of the redirect that replaces 401.
    pub signin: Option<Template>,
    /// Further headers for the server.
    pub request_headers: Vec<(String, Template)>,
    /// The headers that the backend gets from the server's response, and never from the client.
    pub response_headers: Vec<String>,
    /// True if the client gets the server's cookies with an error too.
    pub always_set_cookie: bool,
}

/// The check of a client's certificate. The host must be in [`Edge::client_certificate_hosts`](crate::Edge).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClientCertificate {
    /// Trusted CAs in PEM.
    pub ca_pem: String,
    /// Revocation lists in PEM.
    pub crl_pem: String,
    /// True if a client without a certificate is served.
    pub is_optional: bool,
    /// True if a client with a certificate of another CA is served.
    pub allows_any_ca: bool,
    /// A regular expression for the whole subject, in the form of RFC 2253.
    pub subject_pattern: Option<String>,
    /// The `Location` of the redirect that replaces 400.
    pub error_page: Option<Template>,
    /// True if the backend gets the certificate in `ssl-client-cert`.
    pub is_passed_on: bool,
    /// Maximum number of intermediate CAs between the certificate and a trusted CA.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub depth_max: Option<usize>,
}

/// Limits for each client address. All rules with one route name count together, and each data plane for itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClientLimits {
    /// Requests in progress.
    pub connections: Option<u32>,
    /// Requests in a second, and the burst beyond that rate.
    pub per_second: Option<(u32, u32)>,
    /// Requests in a minute, and the burst beyond that rate.
    pub per_minute: Option<(u32, u32)>,
    /// The CIDRs of clients without limits.
    pub exempt: Vec<String>,
    /// The status of a refusal; `None` for 503.
    pub status: Option<u16>,
}
