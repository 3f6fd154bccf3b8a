//! Reader of the audit policy (`--audit-policy`).

use std::path::Path;

use anyhow::{Context, Result};
use engenho_apiserver::AuditPolicy;

use crate::file;

/// Stands in for an empty audit policy, which upstream refuses.
const AUDIT_NOTHING: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}";

/// Reads an audit policy.
pub fn read_policy(path: &Path) -> Result<AuditPolicy> {
    let text = file::read_text(path).context("the audit policy")?;
    let text = if file::is_blank(&text) { AUDIT_NOTHING } else { &text };
    AuditPolicy::parse(text).with_context(|| format!("the audit policy {}", path.display()))
}
