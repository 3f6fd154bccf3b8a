//! The controller that creates the default VolumeSnapshotClass and the aggregated ClusterRoles, once in each term.
//!
//! The class is deleted with a user's CRD of its kind, and is then created again.

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use engenho_volume_api::{DRIVER, is_ours};
use engenho_volumes::storage::annotate;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::api::{BUILT_IN_CLASS, Class, GROUP, IS_DEFAULT, VOLUMES};
use crate::external;

const CLASSES: &str = "volumesnapshotclasses";
const RBAC: &str = "rbac.authorization.k8s.io";
/// Interval of the check whether the objects are due.
const POLL: Duration = Duration::from_secs(5);

pub(crate) struct Defaults {
    client: TypedClient,
    /// Whether the classes had a CRD at the last reconcile. `None` until the objects have been created.
    had_crd: Mutex<Option<bool>>,
}

impl Defaults {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            client: context.privileged_client(Self::NAME),
            had_crd: Mutex::default(),
        }
    }

    async fn create_class(&self) -> Result<(), ControlError> {
        // The cache may still have the classes of a deleted CRD.
        let classes = self.client.client().stored(&storage_key::resource(GROUP, CLASSES))?;
        if classes
            .iter()
            .any(|class| is_ours(text(&class["driver"])) || class["metadata"]["name"] == BUILT_IN_CLASS)
        {
            return Ok(());
        }
        let mut class = Class {
            driver: DRIVER.into(),
            deletion_policy: "Delete".into(),
            ..Class::default()
        };
        class.metadata.name = Some(BUILT_IN_CLASS.to_owned());
        annotate(&mut class.metadata, IS_DEFAULT, "true");
        self.client.create(&class).await.map(drop)
    }

    /// Adds the resources to the ClusterRoles `view` and `edit`. An administrator's changes are kept.
    async fn create_roles(&self, subject: &str, group: &str, resources: &[&str]) -> Result<(), ControlError> {
        let rule = |verbs: &[&str]| json!({"apiGroups": [group], "resources": resources, "verbs": verbs});
        self.create_role(subject, "view", rule(&["get", "list", "watch"]))
            .await?;
        let writes = rule(&["create", "delete", "deletecollection", "patch", "update"]);
        self.create_role(subject, "edit", writes).await
    }

    async fn create_role(&self, subject: &str, target: &str, rule: Value) -> Result<(), ControlError> {
        let (client, name) = (self.client.client(), format!("system:engenho:{subject}-{target}"));
        if client
            .revision_of(&storage_key::cluster_scoped(storage_key::CLUSTER_ROLES, &name))
            .is_none()
        {
            let role = json!({
                "apiVersion": format!("{RBAC}/v1"),
                "kind": "ClusterRole",
                "metadata": {"name": name, "labels": {format!("{RBAC}/aggregate-to-{target}"): "true"}},
                "rules": [rule],
            });
            client.create(&format!("/apis/{RBAC}/v1/clusterroles"), &role).await?;
        }
        Ok(())
    }
}

impl Reconciler for Defaults {
    const NAME: &'static str = "snapshot-defaults";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().key(external::crd_key(CLASSES));
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let client = self.client.client();
        let has_crd = client.revision_of(&external::crd_key(CLASSES)).is_some();
        let had_crd = *self.had_crd.lock();
        if let Some(had_crd) = had_crd {
            if had_crd && !has_crd {
                self.create_class().await?;
            }
            *self.had_crd.lock() = Some(has_crd);
            return Ok(Requeue::OnChange);
        }
        // A cluster with its own snapshot setup gets the class with its first Volume.
        if external::has_crds(client) && client.api().storage().list(VOLUMES)?.kvs.is_empty() {
            return Ok(Requeue::After(POLL));
        }
        match self.create_class().await {
            // The API server does not serve `v1` of the kind. The periodic resync tries again.
            Err(error) if error.is_not_found() => return Ok(Requeue::OnChange),
            created => created?,
        }
        // The roles would also cover that setup's drivers, and any tenant can cause the first Volume.
        if !external::has_crds(client) {
            self.create_roles("volume-snapshots", GROUP, &["volumesnapshots"])
                .await?;
        }
        let own = ["snapshotschedules", "volumereverts"];
        self.create_roles("snapshot-tasks", engenho_volume_api::GROUP, &own)
            .await?;
        *self.had_crd.lock() = Some(has_crd);
        Ok(Requeue::OnChange)
    }
}
