//! The built-in provisioner: a volume is a directory on the node of its first Pod.
//!
//! It takes part like any external one: the binder asks for a volume by an annotation of the claim, and finds it made
//! for that claim. Keys with a namespace are claims, those without one volumes.
//!
//! The directory is made by the node when the first Pod starts. Its path ends with the name of the volume, which is
//! never given twice, so that a node can tell for good whose a directory was.

mod first;
mod plan;

pub(crate) use first::FirstClass;
pub(crate) use plan::PROVISIONER;

use std::sync::Arc;

use engenho_controller_runtime::{ControlError, EventKind, Frame, Key, Next, Objects, Reconciler, Watching, reference};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use self::plan::{class_key, is_asked, is_to_go};
use crate::binder::Binder;
use crate::step::{self, Step};
use crate::storage::{SELECTED_NODE, annotation, claim_ref, name, referred, remove_annotation, uid};
use crate::told::{Note, Teller};

/// Makes and deletes volumes.
pub(crate) struct LocalPath {
    frame: Frame,
    objects: Objects,
    teller: Teller,
}

impl LocalPath {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            // Upstream's binder makes volumes too, where a plugin is built in.
            objects: frame.objects(Binder::NAME),
            teller: Teller::new(frame.recorder(Binder::NAME)),
        }
    }

    fn provision(&self, claim: &PersistentVolumeClaim) -> Vec<Step> {
        let cache = &self.frame.cache;
        let made = plan::volume_name_for(claim);
        if !is_asked(claim) || cache.get::<PersistentVolume>(&Key::new("", &made)).is_some() {
            return Vec::new();
        }
        let class = cache.get::<StorageClass>(&class_key(claim));
        let Some(class) = class.filter(|class| class.provisioner == PROVISIONER) else {
            return Vec::new();
        };
        let node = annotation(&claim.metadata, SELECTED_NODE);
        let node = node.and_then(|node| cache.get::<Node>(&Key::new("", node)));
        let tell = |kind, reason, message| {
            Step::Tell(Note {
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
                    tell(EventKind::Normal, "Provisioning", begins),
                    Step::CreateVolume(Box::new(volume)),
                    tell(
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
                let mut steps = vec![tell(EventKind::Warning, "ProvisioningFailed", message)];
                if refusal.is_nodes {
                    // The scheduler is to choose again.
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

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<PersistentVolumeClaim>(|change, _| {
            let asked = change.after.as_deref().filter(|claim| is_asked(claim));
            asked.map(|_| change.key.clone()).into_iter().collect()
        });
        on.keys::<PersistentVolume>(|change, _| match (&change.before, &change.after) {
            (_, Some(volume)) if is_to_go(volume) => vec![change.key.clone()],
            // Its claim may need another one.
            (Some(volume), None) => claim_ref(volume).map(referred).into_iter().collect(),
            _ => Vec::new(),
        });
        on.keys::<StorageClass>(|change, cache| {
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
                .filter(|claim| is_asked(claim) && class_key(claim) == change.key);
            asking.map(|claim| Key::of(&**claim)).collect()
        });
        on.reads::<Node>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let cache = &self.frame.cache;
        let steps = if key.namespace.is_empty() {
            let volume = cache.get::<PersistentVolume>(key).filter(|volume| is_to_go(volume));
            let gone = volume
                .map(|volume| Step::DeleteVolume(name(&volume.metadata).to_owned(), uid(&volume.metadata).to_owned()));
            gone.into_iter().collect()
        } else {
            let claim = cache.get::<PersistentVolumeClaim>(key);
            claim.map(|claim| self.provision(&claim)).unwrap_or_default()
        };
        step::run(steps, &self.objects, &self.teller, self.frame.now_unix_ms()).await?;
        Ok(Next::OnChange)
    }
}
