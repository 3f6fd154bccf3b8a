//! Built-in local-path provisioner: each volume is a directory on the node of its first consumer.
//!
//! It follows the protocol of external provisioners: the binder annotates the claim, and then finds a volume pre-bound
//! to it. Queue keys with a namespace are claims; keys without one are volumes.
//!
//! The kubelet creates the directory when the first Pod starts. It deletes only one whose path ends with the volume's
//! name, which is never reused, so it can tell which volume that belonged to. This controller marks the volume as
//! used, so that no kubelet replaces a lost directory with an empty one.

mod default_class;
mod location;
mod plan;
mod rancher;

pub(crate) use default_class::DefaultClass;
pub(crate) use plan::PROVISIONER;

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, EventKind, Key, Reconciler, Requeue, TypedClient, Watches, reference,
};
use engenho_volume_api::local_path::{CONFIG_MAP, CONFIG_NAMESPACES, Config, RANCHER};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding};
use k8s_openapi::api::storage::v1::StorageClass;

use self::plan::{class_key, follows_pods, mark_used, mounted_claims, needs_deletion, needs_provisioning};
use crate::binder::Binder;
use crate::events::{DedupRecorder, PlannedEvent};
use crate::step::{self, Step};
use crate::storage::{SELECTED_NODE, annotation, claim_ref, name, referred, remove_annotation, uid, volume_name};
use crate::users::ClaimUsers;

/// Interval between checks of a waiting claim, for changes of external provisioners, nodes and other volumes.
const RECHECK: Duration = Duration::from_secs(5);

/// Provisions and deletes local-path volumes.
pub(crate) struct LocalPath {
    context: ControllerContext,
    objects: TypedClient,
    recorder: DedupRecorder,
    users: Arc<ClaimUsers>,
}

impl LocalPath {
    pub(crate) fn new(context: &ControllerContext, users: &Arc<ClaimUsers>) -> Self {
        Self {
            context: context.clone(),
            // Use the binder's role, which may create volumes because upstream's binder runs in-tree provisioners.
            objects: context.client(Binder::NAME),
            recorder: DedupRecorder::new(context.recorder(Binder::NAME)),
            users: users.clone(),
        }
    }

    /// Returns the step for a volume: its deletion, or the marks of the Pods that use it.
    fn maintain(&self, volume: &PersistentVolume) -> Option<Step> {
        if needs_deletion(volume) {
            let metadata = &volume.metadata;
            return Some(Step::DeleteVolume(name(metadata).to_owned(), uid(metadata).to_owned()));
        }
        let claim = claim_ref(volume).filter(|_| follows_pods(volume)).map(referred)?;
        let mut users = self.users.of(&claim, &self.context.cache);
        users.retain(|pod| mounted_claims(pod).contains(&claim));
        let marked = mark_used(volume, &users);
        (marked != *volume).then(|| Step::Volume(Box::new(marked)))
    }

    /// Returns `local-path-config`, unless it configures Rancher's own provisioner.
    fn config(&self) -> Option<Config> {
        let cache = &self.context.cache;
        let mut keys = CONFIG_NAMESPACES
            .into_iter()
            .map(|namespace| Key::new(namespace, CONFIG_MAP));
        let map = keys.find_map(|key| cache.get::<ConfigMap>(&key))?;
        rancher::installed(cache, RANCHER).is_none().then(|| Config::of(&map))
    }

    fn provision(&self, claim: &PersistentVolumeClaim) -> Vec<Step> {
        let cache = &self.context.cache;
        let made = plan::volume_name_for(claim);
        if !needs_provisioning(claim) || cache.get::<PersistentVolume>(&Key::new("", &made)).is_some() {
            return Vec::new();
        }
        let class = cache.get::<StorageClass>(&class_key(claim));
        let Some(class) = class.filter(|class| plan::serves(class)) else {
            return Vec::new();
        };
        let event = |kind, reason, message| {
            Step::Event(PlannedEvent {
                about: reference(claim),
                kind,
                reason,
                message,
            })
        };
        if let Some(deployment) = rancher::installed(cache, &class.provisioner) {
            let message = format!("Waiting for the local-path-provisioner of Deployment {deployment}");
            return vec![event(EventKind::Normal, "ProvisioningDelegated", message)];
        }
        let around = plan::Surroundings {
            config: self.config(),
            volumes: cache.all::<PersistentVolume>(),
        };
        let selected = annotation(&claim.metadata, SELECTED_NODE);
        let node = match selected {
            Some(node) => cache.get::<Node>(&Key::new("", node)),
            // The scheduler has yet to select a node again.
            None if class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer") => return Vec::new(),
            None if class.provisioner == PROVISIONER => None,
            None => {
                let pods = self.users.of(&Key::of(claim), cache);
                location::choose_node(claim, &class, around.config.as_ref(), &pods, cache.all::<Node>())
            }
        };
        match plan::provision(claim, &class, node.as_deref(), &around) {
            Ok(planned) => {
                let begins = format!(
                    "External provisioner is provisioning volume for claim \"{}\"",
                    Key::of(claim)
                );
                let mut steps = vec![
                    event(EventKind::Normal, "Provisioning", begins),
                    Step::CreateVolume(Box::new(planned.volume)),
                    event(
                        EventKind::Normal,
                        "ProvisioningSucceeded",
                        format!("Successfully provisioned volume {made}"),
                    ),
                ];
                for (kind, reason, messages) in [
                    (EventKind::Warning, "SettingIgnored", planned.warnings),
                    (EventKind::Normal, "VolumeLocation", planned.notes),
                ] {
                    if !messages.is_empty() {
                        steps.push(event(kind, reason, messages.join("; ")));
                    }
                }
                steps
            }
            Err(refusal) => {
                let class = name(&class.metadata);
                let message = format!(
                    "failed to provision volume with StorageClass {class:?}: {}",
                    refusal.reason
                );
                let mut steps = vec![event(EventKind::Warning, "ProvisioningFailed", message)];
                if refusal.is_node_specific && selected.is_some() {
                    // Removing the annotation makes the scheduler select a node again.
                    let mut claim = claim.clone();
                    remove_annotation(&mut claim.metadata, SELECTED_NODE);
                    steps.push(Step::Claim(Box::new(claim)));
                }
                steps
            }
        }
    }
}

impl Reconciler for LocalPath {
    const NAME: &'static str = "local-path-provisioner";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<PersistentVolumeClaim>(|change, _| {
            let asked = change.after.as_deref().filter(|claim| needs_provisioning(claim));
            asked.map(|_| change.key.clone()).into_iter().collect()
        });
        on.watches::<PersistentVolume>(|change, _| match (&change.before, &change.after) {
            (_, Some(volume)) if needs_deletion(volume) || follows_pods(volume) => vec![change.key.clone()],
            // The deleted volume's claim may need a new one.
            (Some(volume), None) => claim_ref(volume).map(referred).into_iter().collect(),
            _ => Vec::new(),
        });
        on.watches::<StorageClass>(|change, cache| {
            if change.after.as_ref().is_none_or(|class| !plan::serves(class)) {
                return Vec::new();
            }
            let claims = cache.all::<PersistentVolumeClaim>();
            let asking = claims
                .iter()
                .filter(|claim| needs_provisioning(claim) && class_key(claim) == change.key);
            asking.map(|claim| Key::of(&**claim)).collect()
        });
        on.watches::<ConfigMap>(|change, cache| {
            if &*change.key.name != CONFIG_MAP {
                return Vec::new();
            }
            let claims = cache.all::<PersistentVolumeClaim>();
            let asking = claims.iter().filter(|claim| needs_provisioning(claim));
            asking.map(|claim| Key::of(&**claim)).collect()
        });
        on.watches::<Pod>(|change, cache| {
            let pod = change.after.as_deref().or(change.before.as_deref());
            let claims = pod.map(mounted_claims).unwrap_or_default();
            let bound = claims
                .iter()
                .filter_map(|claim| cache.get::<PersistentVolumeClaim>(claim));
            let volumes = bound.map(|claim| Key::new("", volume_name(&claim)));
            let is_affected = |key: &Key| {
                cache
                    .get::<PersistentVolume>(key)
                    .is_some_and(|volume| follows_pods(&volume))
            };
            volumes.filter(is_affected).collect()
        });
        on.reads::<Node>().reads::<Deployment>();
        on.reads::<ClusterRole>().reads::<ClusterRoleBinding>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let mut requeue = Requeue::OnChange;
        let steps = if key.namespace.is_empty() {
            let volume = cache.get::<PersistentVolume>(key);
            volume.and_then(|volume| self.maintain(&volume)).into_iter().collect()
        } else {
            let claim = cache.get::<PersistentVolumeClaim>(key);
            let waiting = claim.as_deref().filter(|claim| needs_provisioning(claim));
            let class = waiting.and_then(|claim| cache.get::<StorageClass>(&class_key(claim)));
            if class.is_some_and(|class| class.provisioner != PROVISIONER) {
                requeue = Requeue::After(RECHECK);
            }
            claim.map(|claim| self.provision(&claim)).unwrap_or_default()
        };
        step::run(steps, &self.objects, &self.recorder, self.context.now_unix_ms()).await?;
        Ok(requeue)
    }
}
