//! The ClusterRoles of `backup.engenho.io`.

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlError};
use serde_json::json;

use super::GROUP;
use super::objects::{BACKUPS, RESTORES, SCHEDULES};

const RBAC: &str = "rbac.authorization.k8s.io";

/// Adds the namespaced kinds to the roles `view` and `edit`, and so to `admin`. An administrator's changes are kept.
pub(super) async fn create(client: &Client) -> Result<(), ControlError> {
    for (target, verbs) in [
        ("view", &["get", "list", "watch"][..]),
        ("edit", &["create", "delete", "deletecollection", "patch", "update"]),
    ] {
        let name = format!("system:engenho:backups-{target}");
        let key = storage_key::cluster_scoped(storage_key::CLUSTER_ROLES, &name);
        if client.revision_of(&key).is_none() {
            let role = json!({
                "apiVersion": format!("{RBAC}/v1"),
                "kind": "ClusterRole",
                "metadata": {"name": name, "labels": {format!("{RBAC}/aggregate-to-{target}"): "true"}},
                "rules": [{"apiGroups": [GROUP], "resources": [SCHEDULES, BACKUPS, RESTORES], "verbs": verbs}],
            });
            client.create(&format!("/apis/{RBAC}/v1/clusterroles"), &role).await?;
        }
    }
    Ok(())
}
