//! CSIStorageCapacity objects, one for each StorageClass and node. An initial class has none until a claim names it.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{ControlError, Key, Reconciler, Requeue, Watches};
use engenho_volume_api::{DRIVER, DeletedClaim, SIZE_BYTES_MAX, TOPOLOGY_KEY, is_ours, quantity};
use engenho_volumes::storage::{claim_class, name};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

use crate::cached::{Cached, CachedVolume};
use crate::cluster::{Cluster, named};
use crate::install::{CLASSES, NAMESPACE};

const DRIVER_LABEL: &str = "csi.storage.k8s.io/drivername";

pub(crate) struct Capacity(pub Arc<Cluster>);

/// Returns the controller's only key if `is_due`.
fn key_if(is_due: bool) -> Vec<Key> {
    Vec::from_iter(is_due.then(|| named(DRIVER)))
}

fn is_initial(class: &str) -> bool {
    CLASSES.iter().any(|(name, _)| *name == class)
}

fn is_managed(capacity: &CSIStorageCapacity) -> bool {
    let labels = capacity.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(DRIVER_LABEL))
        .is_some_and(|driver| driver == DRIVER)
}

fn capacity(class: &str, node: &str, bytes: u64) -> CSIStorageCapacity {
    let hash = blake3::hash(format!("{class}/{node}").as_bytes()).to_hex();
    // Volumes take whole MiB.
    let bytes = bytes >> 20 << 20;
    CSIStorageCapacity {
        metadata: ObjectMeta {
            name: Some(format!("engenho-{}", &hash[..20])),
            namespace: Some(NAMESPACE.to_owned()),
            labels: Some([(DRIVER_LABEL.to_owned(), DRIVER.to_owned())].into()),
            ..ObjectMeta::default()
        },
        storage_class_name: class.to_owned(),
        node_topology: Some(LabelSelector {
            match_labels: Some([(TOPOLOGY_KEY.to_owned(), node.to_owned())].into()),
            match_expressions: None,
        }),
        capacity: Some(quantity(bytes)),
        maximum_volume_size: Some(quantity(bytes.min(SIZE_BYTES_MAX))),
    }
}

impl Capacity {
    fn desired(&self) -> BTreeMap<Key, CSIStorageCapacity> {
        let claims = self.0.cache.all::<PersistentVolumeClaim>();
        let is_needed =
            |class: &str| !is_initial(class) || claims.iter().any(|claim| claim_class(claim) == Some(class));
        let mut desired = BTreeMap::new();
        for class in self.0.cache.all::<StorageClass>() {
            if !is_ours(&class.provisioner) || !is_needed(name(&class.metadata)) {
                continue;
            }
            for (node, offer) in self.0.storage_nodes("").iter().filter(|(_, offer)| offer.is_usable()) {
                let capacity = capacity(name(&class.metadata), node, offer.available_bytes);
                desired.insert(Key::of(&capacity), capacity);
            }
        }
        desired
    }
}

impl Reconciler for Capacity {
    const NAME: &'static str = "volume-capacity";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        self.0.watch_nodes(on, |_| key_if(true));
        on.watches::<StorageClass>(|_, _| key_if(true));
        on.watches::<CachedVolume>(|change, _| {
            let (before, after) = (change.before.as_ref(), change.after.as_ref());
            key_if(before.map(|old| (&old.spec, old.is_kept())) != after.map(|new| (&new.spec, new.is_kept())))
        });
        on.watches::<Cached<DeletedClaim>>(|_, _| key_if(true));
        on.watches::<CSIStorageCapacity>(|change, _| key_if(change.states().any(|found| is_managed(found))));
        on.watches::<PersistentVolumeClaim>(|change, _| {
            key_if(change.states().any(|claim| claim_class(claim).is_some_and(is_initial)))
        });
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let mut desired = self.desired();
        for stored in self.0.cache.in_namespace::<CSIStorageCapacity>(NAMESPACE) {
            match desired.remove(&Key::of(&*stored)) {
                Some(mut fresh) if fresh.capacity != stored.capacity => {
                    fresh.metadata = stored.metadata.clone();
                    self.0.objects.replace(&fresh).await?;
                }
                None if is_managed(&stored) => self.0.delete(&*stored).await?,
                _ => {}
            }
        }
        for missing in desired.values() {
            self.0.objects.create(missing).await?;
        }
        Ok(Requeue::OnChange)
    }
}
