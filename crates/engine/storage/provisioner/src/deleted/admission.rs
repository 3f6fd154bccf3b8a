//! Admission of DeletedClaims, and the warning about a period that is not understood.

use engenho_apiserver::Status;
use engenho_apiserver::extension::Write;
use engenho_volume_api::DeletedClaim;
use serde::Deserialize;
use serde_json::Value;

use crate::admission::CONTROLLER;

/// Maximum size of one node's report.
const REPORT_BYTES_MAX: usize = 4 << 10;

/// The reason that a write is forbidden.
#[derive(Debug, thiserror::Error)]
enum Denial {
    #[error("failed to decode it: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("only the volume controller can create a DeletedClaim")]
    Creation,
    #[error("the report is too large")]
    LargeReport,
    #[error("the data is not on this node")]
    OtherNode,
    #[error("the data is being erased")]
    Erasing,
    #[error("a node can change only its own entry in status.nodes")]
    FieldOfNode,
    #[error("only spec.expires and spec.restore can be changed")]
    FieldOfUser,
}

pub(crate) fn warn_of_period(write: &Write<'_>, object: &Value) {
    let text = object["metadata"]["annotations"][DeletedClaim::PERIOD_ANNOTATION].as_str();
    if text.is_some_and(|text| DeletedClaim::parse_period(text).is_none()) {
        write.warn(format!(
            "metadata.annotations[{}]: must be \"false\" or a period of at most 365d, such as 12h or 7d; this value \
             counts as 24h",
            DeletedClaim::PERIOD_ANNOTATION
        ));
    }
}

pub(crate) async fn validate(write: &Write<'_>, object: &Value) -> Result<(), Status> {
    let user = write.user();
    if user.user == CONTROLLER {
        return Ok(());
    }
    let checked = check(&user.user, object, write.old);
    let asks_for_data = checked.map_err(|denial| write.forbidden(object, &denial.to_string()))?;
    // The leader then creates and deletes objects in any namespace.
    if asks_for_data && !write.server().is_administrator(user).await {
        return Err(write.forbidden(object, "only a cluster administrator can set spec.restore"));
    }
    Ok(())
}

/// Returns whether the write asks to bring the data back.
fn check(user: &str, object: &Value, old: Option<&Value>) -> Result<bool, Denial> {
    let require = |holds: bool, denial| if holds { Ok(()) } else { Err(denial) };
    let mut old = DeletedClaim::deserialize(old.ok_or(Denial::Creation)?)?;
    let mut new = DeletedClaim::deserialize(object)?;
    let asks_for_data = new.spec.restore.is_some() && new.spec.restore != old.spec.restore;
    let rule = if let Some(node) = user.strip_prefix("system:node:") {
        let size = object["status"]["nodes"][node].to_string().len();
        require(size <= REPORT_BYTES_MAX, Denial::LargeReport)?;
        require(old.spec.nodes.contains(node), Denial::OtherNode)?;
        new.status.nodes.remove(node);
        old.status.nodes.remove(node);
        Denial::FieldOfNode
    } else {
        let is_erasing = old.is_erasing() || old.metadata.deletion_timestamp.is_some();
        require(!(asks_for_data && is_erasing), Denial::Erasing)?;
        old.spec.restore.clone_from(&new.spec.restore);
        old.spec.expires.clone_from(&new.spec.expires);
        Denial::FieldOfUser
    };
    require(new.spec == old.spec && new.status == old.status, rule)?;
    Ok(asks_for_data)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_writer_changes_only_its_own_fields() {
        let old = json!({"metadata": {}, "spec": {"nodes": ["n1"]}, "status": {"state": "Kept"}});
        let report = json!({"n1": {"isPresent": true}});
        let restore = json!({"name": "c"});
        for (user, part, field, value, expected) in [
            ("system:node:n1", "status", "nodes", report.clone(), Some(false)),
            ("system:node:n2", "status", "nodes", report, None),
            ("system:node:n2", "status", "nodes", json!({"n2": {}}), None),
            ("system:node:n1", "status", "state", json!("Erasing"), None),
            ("admin", "spec", "expires", json!("2030-01-01T00:00:00Z"), Some(false)),
            ("admin", "spec", "restore", restore.clone(), Some(true)),
            ("admin", "spec", "path", json!("/etc"), None),
        ] {
            let mut new = old.clone();
            new[part][field] = value;
            assert_eq!(check(user, &new, Some(&old)).ok(), expected, "{user} {field}");
        }
        assert!(check("admin", &old, None).is_err());
        let erasing = |spec| json!({"metadata": {}, "spec": spec, "status": {"state": "Erasing"}});
        assert!(
            check(
                "admin",
                &erasing(json!({"restore": restore})),
                Some(&erasing(json!({})))
            )
            .is_err()
        );
    }
}
