//! Built-in local-path provisioner: each volume is a directory on the node of its first consumer.
//!
//! It follows the protocol of external provisioners: the binder annotates the claim, and then finds a volume pre-bound
//! to it. Queue keys with a namespace are claims; keys without one are volumes.
//!
//! The kubelet creates the directory when the first Pod starts. Its path ends with the volume's name, which is never
//! reused, so a node can always tell which volume a directory belonged to.

mod default_class;
mod plan;

pub(crate) use default_class::DefaultClass;
pub(crate) use plan::PROVISIONER;

use std::sync::Arc;

use engenho_controller_runtime::{
    ControlError, ControllerContext, EventKind, Key, Reconciler, Requeue, TypedClient, Watches, reference,
};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use self::plan::{class_key, needs_deletion, needs_provisioning};
use crate::binder::Binder;
use crate::events::{DedupRecorder, PlannedEvent};
use crate::step::{self, Step};
use crate::storage::{SELECTED_NODE, annotation, claim_ref, name, referred, remove_annotation, uid};

/// Provisions and deletes local-path volumes.
pub(crate) struct LocalPath {
    context: ControllerContext,
    objects: TypedClient,
    recorder: DedupRecorder,
}

impl LocalPath {
    pub fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            // Use the binder's role, which may create volumes because upstream's binder runs in-tree provisioners.
            objects: context.client(Binder::NAME),
            recorder: DedupRecorder::new(context.recorder(Binder::NAME)),
        }
    }

    fn provision(&self, claim: &PersistentVolumeClaim) -> Vec<Step> {
        let cache = &self.context.cache;
        let made = plan::volume_name_for(claim);
        if !needs_provisioning(claim) || cache.get::<PersistentVolume>(&Key::new("", &made)).is_some() {
            return Vec::new();
        }
        let class = cache.get::<StorageClass>(&class_key(claim));
        let Some(class) = class.filter(|class| class.provisioner == PROVISIONER) else {
            return Vec::new();
        };
        let node = annotation(&claim.metadata, SELECTED_NODE);
        let node = node.and_then(|node| cache.get::<Node>(&Key::new("", node)));
        let event = |kind, reason, message| {
            Step::Event(PlannedEvent {
                about: reference(claim),
                kind,
                reason,
                message,
            })
        };
        match plan::volume(claim, &class, node.as_deref()) {
            Ok(volume) => {
                let begins = format!(
                    "External provisioner is provisioning volume for claim \"{}\"",
                    Key::of(claim)
                );
                vec![
                    event(EventKind::Normal, "Provisioning", begins),
                    Step::CreateVolume(Box::new(volume)),
                    event(
                        EventKind::Normal,
                        "ProvisioningSucceeded",
                        format!("Successfully provisioned volume {made}"),
                    ),
                ]
            }
            Err(refusal) => {
                let class = name(&class.metadata);
                let message = format!(
                    "failed to provision volume with StorageClass {class:?}: {}",
                    refusal.reason
                );
                let mut steps = vec![event(EventKind::Warning, "ProvisioningFailed", message)];
                if refusal.is_node_specific {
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
            (_, Some(volume)) if needs_deletion(volume) => vec![change.key.clone()],
            // The deleted volume's claim may need a new one.
            (Some(volume), None) => claim_ref(volume).map(referred).into_iter().collect(),
            _ => Vec::new(),
        });
        on.watches::<StorageClass>(|change, cache| {
            if change
                .after
                .as_ref()
                .is_none_or(|class| class.provisioner != PROVISIONER)
            {
                return Vec::new();
            }
            let claims = cache.all::<PersistentVolumeClaim>();
            let asking = claims
                .iter()
                .filter(|claim| needs_provisioning(claim) && class_key(claim) == change.key);
            asking.map(|claim| Key::of(&**claim)).collect()
        });
        on.reads::<Node>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let steps = if key.namespace.is_empty() {
            let volume = cache
                .get::<PersistentVolume>(key)
                .filter(|volume| needs_deletion(volume));
            let gone = volume
                .map(|volume| Step::DeleteVolume(name(&volume.metadata).to_owned(), uid(&volume.metadata).to_owned()));
            gone.into_iter().collect()
        } else {
            let claim = cache.get::<PersistentVolumeClaim>(key);
            claim.map(|claim| self.provision(&claim)).unwrap_or_default()
        };
        step::run(steps, &self.objects, &self.recorder, self.context.now_unix_ms()).await?;
        Ok(Requeue::OnChange)
    }
}
