//! Reader of the audit policy (`--audit-policy`).

use std::path::Path;

use anyhow::Result;
use engenho_apiserver::AuditPolicy;

use super::file;

/// Replaces an empty audit policy, which upstream rejects.
const AUDIT_NOTHING: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}";

/// Reads an audit policy.
pub fn read_policy(path: &Path) -> Result<AuditPolicy> {
    let failed = |error: anyhow::Error| file::load_error("audit policy", path, "--audit-policy", &error);
    let text = file::read_text(path).map_err(failed)?;
    let text = if file::is_blank(&text) { AUDIT_NOTHING } else { &text };
    AuditPolicy::parse(text).map_err(|error| failed(error.into()))
}
