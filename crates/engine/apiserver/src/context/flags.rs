//! Settings that a standalone API server takes from kube-apiserver's flags. A member uses the defaults.

use std::ops::RangeInclusive;
use std::time::Duration;

use engenho_admission::Plugins;

use super::deps::Deps;

/// The default node port range.
pub const NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;
/// The default upper bound of the `timeout` parameter, and the parameter's default (as upstream).
pub(crate) const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Settings besides [`Options`](super::deps::Options).
#[derive(Debug, Clone)]
pub struct ServerFlags {
    /// The server belongs to no member. Bootstrap then creates the default ServiceCIDR and sets none of engenho's
    /// annotations, and a heartbeat yields no node Lease.
    pub is_standalone: bool,
    /// Leaves out the RBAC roles of engenho's own controllers.
    pub without_own_roles: bool,
    /// Rejects bootstrap tokens.
    pub without_bootstrap_tokens: bool,
    /// The enabled admission plugins.
    pub admission: Plugins,
    /// The range of Services' node ports.
    pub node_ports: RangeInclusive<u16>,
    /// Upper bound of the `timeout` parameter, and its default.
    pub request_timeout: Duration,
    /// Minimum duration of a watch without `timeoutSeconds`. The actual one is random, up to twice this, so that
    /// clients do not all reconnect at once.
    pub watch_timeout_min: Duration,
    /// Replaces APF with limits on the read-only and the mutating requests in flight. Zero is no limit.
    pub max_in_flight: Option<[u32; 2]>,
    /// Upper bound of a service account token's lifetime, in seconds.
    pub token_lifetime_s_max: Option<i64>,
    /// Replaces `jwks_uri` in the OpenID configuration.
    pub jwks_uri: Option<String>,
}

impl Default for ServerFlags {
    fn default() -> Self {
        Self {
            is_standalone: false,
            without_own_roles: false,
            without_bootstrap_tokens: false,
            admission: Plugins::default(),
            node_ports: NODE_PORTS,
            request_timeout: REQUEST_TIMEOUT_MAX,
            watch_timeout_min: Duration::from_secs(1800),
            max_in_flight: None,
            token_lifetime_s_max: None,
            jwks_uri: None,
        }
    }
}

/// Everything that an API server is created from.
#[derive(Clone)]
pub struct ServerSetup {
    /// Dependencies and options.
    pub deps: Deps,
    /// Further settings.
    pub flags: ServerFlags,
}

impl From<Deps> for ServerSetup {
    fn from(deps: Deps) -> Self {
        let flags = ServerFlags::default();
        Self { deps, flags }
    }
}
