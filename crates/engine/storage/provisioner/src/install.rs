//! Installation of the CSIDriver and the initial StorageClasses. Users may then change or delete the classes.

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, Key, Reconciler, Requeue, Watches};
use engenho_volume_api::{DRIVER, PROVISIONER};
use engenho_volumes::storage::annotation;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass};
use serde_json::json;

use crate::cluster::{Cluster, named};

/// Names of the initial StorageClasses, with their numbers of replicas.
pub(crate) const CLASSES: [(&str, &str); 2] = [("sized", "1"), ("replicated", "2")];
/// The Namespace that has the CSIStorageCapacity objects and the annotation [`CREATED`].
pub(crate) const NAMESPACE: &str = "kube-system";
const CREATED: &str = "storage.engenho.io/initial-classes";

pub(crate) struct Install(pub Arc<Cluster>);

impl Reconciler for Install {
    const NAME: &'static str = "volume-classes";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<StorageClass>();
        on.watches::<Namespace>(|change, _| Vec::from_iter((&*change.key.name == NAMESPACE).then(|| named(NAMESPACE))));
        on.watches::<CSIDriver>(|_, _| vec![named(NAMESPACE)]);
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Cluster { cache, objects, .. } = &*self.0;
        if cache.get::<CSIDriver>(&named(DRIVER)).is_none() {
            let spec = json!({"attachRequired": false, "storageCapacity": true, "fsGroupPolicy": "File"});
            let driver = json!({"metadata": {"name": DRIVER}, "spec": spec});
            objects
                .client()
                .create("/apis/storage.k8s.io/v1/csidrivers", &driver)
                .await?;
        }
        if cache
            .get::<Namespace>(key)
            .is_none_or(|found| annotation(&found.metadata, CREATED).is_some())
        {
            return Ok(Requeue::OnChange);
        }
        for (name, replicas) in CLASSES {
            if cache.get::<StorageClass>(&named(name)).is_none() {
                let class = json!({
                    "metadata": {"name": name}, "provisioner": PROVISIONER, "parameters": {"replicas": replicas},
                    "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": true,
                });
                objects
                    .client()
                    .create("/apis/storage.k8s.io/v1/storageclasses", &class)
                    .await?;
            }
        }
        let created = json!({"metadata": {"annotations": {CREATED: "created"}}});
        objects.merge::<Namespace>(key, "", &created).await?;
        Ok(Requeue::OnChange)
    }
}
