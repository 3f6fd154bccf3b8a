//! The provisioner: creates a claim's Volume, and its PersistentVolume once the first copy is complete.

mod plan;
mod source;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::EventKind::{Normal, Warning};
use engenho_controller_runtime::{Cache, ControlError, Key, Reconciler, Requeue, Watches};
use engenho_volume_api::{DRIVER, DeletedClaim, Volume, is_ours, persistent_volume};
use engenho_volumes::storage::{
    SELECTED_NODE, STORAGE_PROVISIONER, annotation, claim_access_modes, claim_class, is_terminating, name,
    remove_annotation, volume_name, waits_for_consumer,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass};

pub(crate) use self::plan::{SHARED_ON_ONE_NODE, check_source, first_node, is_shared_mode};
use self::source::DataSource;
pub(crate) use self::source::bound_snapshot;
use crate::cached::{Cached, CachedVolume};
use crate::cluster::{Cluster, StorageNodes, named};

/// Interval at which a pending claim is tried again. Changes that it waits for also trigger that.
const RETRY: Duration = Duration::from_secs(300);

const KEPT_FOR_OTHERS: &str = "deleted claims of other namespaces keep that space for up to a day: wait, or have an \
                               administrator run `engenho volume erase`";

pub(crate) struct Claims(pub Arc<Cluster>);

/// Reason that a claim gets no volume now.
pub(crate) enum Stop {
    Waiting(String),
    Refused(String),
    Failed(ControlError),
}

impl From<String> for Stop {
    fn from(reason: String) -> Self {
        Self::Refused(reason)
    }
}

impl From<ControlError> for Stop {
    fn from(error: ControlError) -> Self {
        Self::Failed(error)
    }
}

/// Returns the StorageClass of a claim that waits for this provisioner.
fn class_if_pending(cache: &Cache, claim: &PersistentVolumeClaim) -> Option<Arc<StorageClass>> {
    if !volume_name(claim).is_empty() || is_terminating(&claim.metadata) {
        return None;
    }
    cache
        .get::<StorageClass>(&named(claim_class(claim)?))
        .filter(|class| is_ours(&class.provisioner))
}

fn pending(cache: &Cache) -> Vec<Key> {
    let claims = cache.all::<PersistentVolumeClaim>().into_iter();
    claims
        .filter(|claim| class_if_pending(cache, claim).is_some())
        .map(|claim| Key::of(&*claim))
        .collect()
}

impl Claims {
    async fn provision(&self, claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<(), Stop> {
        let (cluster, name) = (&*self.0, plan::volume_name_for(claim));
        if DataSource::of(claim) == DataSource::Populator {
            return Err(Stop::Waiting(
                "Assuming an external populator will provision the volume".to_owned(),
            ));
        }
        // Without the CSIDriver, the attach/detach controller would create VolumeAttachments.
        if cluster.cache.get::<CSIDriver>(&named(DRIVER)).is_none()
            || cluster.cache.get::<PersistentVolume>(&named(&name)).is_some()
        {
            return Ok(());
        }
        match cluster.volume(&name) {
            None => self.create_volume(claim, class).await?,
            Some(volume) if volume.is_populated() && !is_terminating(&volume.metadata) => {
                cluster
                    .objects
                    .create(&persistent_volume(&volume, class, claim_access_modes(claim)))
                    .await?;
                cluster.event(
                    claim,
                    Normal,
                    "ProvisioningSucceeded",
                    format!("Successfully provisioned volume {name}"),
                );
                if plan::shared_mode(claim).is_some() {
                    cluster.event(claim, Normal, "SharedOnOneNode", SHARED_ON_ONE_NODE);
                }
            }
            Some(_) => {}
        }
        Ok(())
    }

    async fn create_volume(&self, claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<(), Stop> {
        let cluster = &*self.0;
        // Before the claim has a pod, so that its author learns of a mistake at once.
        let mut spec = plan::spec(claim, class)?;
        let selected = annotation(&claim.metadata, SELECTED_NODE);
        let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
        let place = |selected: Option<&str>, nodes: &StorageNodes| {
            plan::first_node(&spec, selected, &[], nodes).map_err(|reason| {
                match plan::first_node(&spec, selected, &[], &cluster.storage_nodes("")) {
                    Ok(_) => format!("{reason}; {KEPT_FOR_OTHERS}"),
                    Err(_) => reason,
                }
            })
        };
        if selected.is_none() && waits_for_consumer(class) {
            place(None, &cluster.storage_nodes_for_claim(namespace))?;
            return Ok(());
        }
        if !annotation(&claim.metadata, STORAGE_PROVISIONER).is_some_and(is_ours) {
            return Ok(());
        }
        // Before the source is resolved, so that a clone without room takes no snapshot.
        let nodes = cluster.storage_nodes_for_claim(namespace);
        if let Err(reason) = place(selected, &nodes) {
            if selected.is_some() {
                // Removing the annotation makes the scheduler select a node again.
                let mut claim = claim.clone();
                remove_annotation(&mut claim.metadata, SELECTED_NODE);
                cluster.objects.replace(&claim).await?;
            }
            return Err(reason.into());
        }
        let holders = source::resolve(cluster, claim, &mut spec).await?;
        spec.first_node = plan::first_node(&spec, selected, &holders, &nodes)?;
        let message = format!("Creating the volume on node {}", spec.first_node);
        cluster
            .objects
            .create(&CachedVolume(Volume::new(&plan::volume_name_for(claim), spec)))
            .await?;
        cluster.event(claim, Normal, "Provisioning", message);
        Ok(())
    }
}

impl Reconciler for Claims {
    const NAME: &'static str = "volume-provisioner";
    /// One, so that two claims are not promised the same space.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.subject::<PersistentVolumeClaim>();
        on.watches::<PersistentVolumeClaim>(|change, cache| match &change.after {
            Some(claim) if class_if_pending(cache, claim).is_some() => vec![change.key.clone()],
            // It may be the source of a clone.
            _ if crate::cluster::volume_of_claim(cache, &change.key).is_some() => pending(cache),
            _ => Vec::new(),
        });
        on.watches::<StorageClass>(|_, cache| pending(cache));
        on.watches::<CSIDriver>(|_, cache| pending(cache));
        on.watches::<CachedVolume>(|_, cache| pending(cache));
        on.watches::<Cached<DeletedClaim>>(|_, cache| pending(cache));
        self.0.watch_nodes(on, pending);
        let queue = on.queue().clone();
        on.cache().subscribe_raw(move |change, cache| {
            if change.key.starts_with(storage_key::SNAPSHOT_GROUP) {
                pending(cache).into_iter().for_each(|key| queue.add(key));
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let claim = self.0.cache.get::<PersistentVolumeClaim>(key);
        let Some((class, claim)) = claim.and_then(|claim| Some((class_if_pending(&self.0.cache, &claim)?, claim)))
        else {
            return Ok(Requeue::OnChange);
        };
        let result = Box::pin(self.provision(&claim, &class)).await;
        match result {
            Ok(()) => {}
            Err(Stop::Failed(error)) => return Err(error),
            Err(Stop::Waiting(message)) => self.0.event(&*claim, Normal, "Provisioning", message),
            Err(Stop::Refused(reason)) => {
                let message = format!(
                    "failed to provision volume with StorageClass {:?}: {reason}",
                    name(&class.metadata)
                );
                self.0.event(&*claim, Warning, "ProvisioningFailed", message);
            }
        }
        Ok(Requeue::After(RETRY))
    }
}
