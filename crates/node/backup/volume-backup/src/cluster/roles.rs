//! The RBAC objects of `backup.engenho.io`. Those that exist are left as they are.

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlError};
use serde_json::{Value, json};

use super::GROUP;
use super::objects::{BACKUPS, RESTORES, SCHEDULES};

const RBAC: &str = "rbac.authorization.k8s.io";
const NODES: &str = "system:engenho:backup-tasks";

/// Adds the namespaced kinds to the roles `view` and `edit`, and so to `admin`.
pub(super) async fn create_for_users(client: &Client) -> Result<(), ControlError> {
    for (target, verbs) in [
        ("view", &["get", "list", "watch"][..]),
        ("edit", &["create", "delete", "deletecollection", "patch", "update"]),
    ] {
        let rule = json!({"apiGroups": [GROUP], "resources": [SCHEDULES, BACKUPS, RESTORES], "verbs": verbs});
        let labels = json!({format!("{RBAC}/aggregate-to-{target}"): "true"});
        let role = json!({"kind": "ClusterRole", "metadata": {"labels": labels}, "rules": [rule]});
        create(
            client,
            "clusterroles",
            &format!("system:engenho:backups-{target}"),
            role,
        )
        .await?;
    }
    Ok(())
}

/// Lets nodes ask for tasks. The handler serves each only its own.
pub(super) async fn create_for_nodes(client: &Client) -> Result<(), ControlError> {
    let rule = json!({"apiGroups": [GROUP], "resources": ["tasks"], "verbs": ["get", "update"]});
    create(
        client,
        "clusterroles",
        NODES,
        json!({"kind": "ClusterRole", "rules": [rule]}),
    )
    .await?;
    let binding = json!({
        "kind": "ClusterRoleBinding",
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": NODES},
        "subjects": [{"apiGroup": RBAC, "kind": "Group", "name": "system:nodes"}],
    });
    create(client, "clusterrolebindings", NODES, binding).await
}

async fn create(client: &Client, plural: &str, name: &str, mut object: Value) -> Result<(), ControlError> {
    if client
        .revision_of(&storage_key::object(RBAC, plural, None, name))
        .is_none()
    {
        object["apiVersion"] = format!("{RBAC}/v1").into();
        object["metadata"]["name"] = name.into();
        client.create(&format!("/apis/{RBAC}/v1/{plural}"), &object).await?;
    }
    Ok(())
}
