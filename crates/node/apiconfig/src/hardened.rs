//! The API server's defaults under `--profile hardened`. An explicit configuration file replaces its part.

use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::pod_security::{Config, Level};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Anonymous, AuditPolicy, Status};
use serde_json::Value;

/// Metadata only, so that the log has no Secrets. The exceptions would drown the rest.
const AUDIT_POLICY: &str = r#"
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  - {level: None, verbs: [get], nonResourceURLs: ["/healthz*", "/livez*", "/readyz*", /engenho/v1/status]}
  - level: None
    verbs: [get, create, update, patch]
    resources: [{group: "", resources: [events]}, {group: events.k8s.io}, {group: coordination.k8s.io}]
  - {level: Metadata}
"#;

/// Returns the audit policy.
pub fn audit_policy() -> anyhow::Result<AuditPolicy> {
    Ok(AuditPolicy::parse(AUDIT_POLICY)?)
}

/// Returns the paths that load balancers need without credentials.
pub(crate) fn anonymous() -> Anonymous {
    Anonymous::Paths(["/healthz", "/livez", "/readyz"].map(str::to_owned).into())
}

/// Returns the Pod Security defaults: `restricted`, except for the add-ons in kube-system.
pub fn pod_security() -> Config {
    let mut config = Config::default();
    for mode in [
        &mut config.defaults.enforce,
        &mut config.defaults.warn,
        &mut config.defaults.audit,
    ] {
        mode.level = Level::Restricted;
    }
    config.exemptions.namespaces.push("kube-system".to_owned());
    config
}

/// Upstream's admission plugin of this name, which the CIS benchmark asks for. It also refuses administrators, and ignores
/// grants. A Service may keep the addresses that it has.
pub struct DenyServiceExternalIps;

#[async_trait::async_trait]
impl Admitter for DenyServiceExternalIps {
    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        (plural, group, subresource) == ("services", "", "")
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        let addresses = |service: &Value| service["spec"]["externalIPs"].as_array().cloned().unwrap_or_default();
        let before = write.old.map(addresses).unwrap_or_default();
        match addresses(object).iter().all(|address| before.contains(address)) {
            true => Ok(TxnExtras::default()),
            false => Err(write.forbidden(object, "Use of external IPs is denied by admission control")),
        }
    }
}
