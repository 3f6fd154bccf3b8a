//! Volumes are attached to the nodes whose Pods need them, as upstream's attachdetach-controller has it: by
//! VolumeAttachments, which the volume's CSI driver carries out.
//!
//! Keys are nodes. There is one worker, so that two nodes never ask for the same exclusive volume at a time.

mod names;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{Cache, ControlError, Delete, Frame, Key, Next, Objects, Reconciler, Watching};
use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::plan::{Detach, Plan, View, Wanted, in_use, is_out_of_service, is_ready};
use crate::ephemeral;
use crate::index::Index;
use crate::storage::{access_modes, annotation, claim_phase, claim_ref, name, referred, uid, volume_name};
use crate::told::Teller;
use crate::users::{ClaimUsers, claim_of, claims, is_over, volumes};

/// Requests under way at a time.
const BATCH: usize = 16;
/// Annotation of a Node whose kubelet keeps the volumes of Pods that ended.
const KEEPS_VOLUMES: &str = "volumes.kubernetes.io/keep-terminated-pod-volumes";
/// Annotation of a Node that says whether attaching is the control plane's work. That is so unless it's denied.
const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

/// Attaches and detaches volumes.
pub(crate) struct AttachDetach {
    frame: Frame,
    objects: Objects,
    teller: Teller,
    users: Arc<ClaimUsers>,
    attachments: Arc<Attachments>,
    /// Since when attachments are not needed, by node. A new leader counts anew, which is the safe side.
    unwanted_since: Mutex<BTreeMap<Arc<str>, BTreeMap<String, u64>>>,
}

/// VolumeAttachments by node and by volume.
#[derive(Default)]
struct Attachments {
    by_node: Index<String>,
    by_volume: Index<String>,
}

impl Attachments {
    fn follow(cache: &Cache) -> Arc<Self> {
        let attachments = Arc::new(Self::default());
        let index = attachments.clone();
        cache.subscribe::<VolumeAttachment>(move |change, _| {
            let (before, after) = (change.before.as_deref(), change.after.as_deref());
            let node = |attachment: Option<&VolumeAttachment>| attachment.map(|found| found.spec.node_name.clone());
            index.by_node.change(&change.key, node(before), node(after));
            let volume = |attachment: Option<&VolumeAttachment>| attachment.and_then(volume_of).map(str::to_owned);
            index.by_volume.change(&change.key, volume(before), volume(after));
        });
        attachments
    }
}

fn volume_of(attachment: &VolumeAttachment) -> Option<&str> {
    attachment.spec.source.persistent_volume_name.as_deref()
}

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
}

/// The nodes of the Pods that use a claim.
fn nodes_using(users: &ClaimUsers, claim: &Key, cache: &Cache) -> Vec<Key> {
    let pods = users.of(claim, cache);
    let nodes: BTreeSet<&str> = pods.iter().filter_map(|pod| node_of(pod)).collect();
    nodes.into_iter().map(|node| Key::new("", node)).collect()
}

/// Whether several nodes may have a volume at a time. Where nothing is said the driver knows.
fn is_shared(volume: &PersistentVolume) -> bool {
    let modes = access_modes(volume);
    modes.is_empty()
        || modes
            .iter()
            .any(|mode| matches!(mode.as_str(), "ReadWriteMany" | "ReadOnlyMany"))
}

impl AttachDetach {
    pub fn new(frame: &Frame, users: &Arc<ClaimUsers>) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(Self::NAME),
            teller: Teller::new(frame.recorder(Self::NAME)),
            users: users.clone(),
            attachments: Attachments::follow(&frame.cache),
            unwanted_since: Mutex::default(),
        }
    }

    /// The PersistentVolume behind a volume of a Pod, if it is bound and its driver attaches.
    fn attachable(&self, pod: &Pod, volume: &Volume) -> Option<Arc<PersistentVolume>> {
        let cache = &self.frame.cache;
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let claim = cache.get::<PersistentVolumeClaim>(&Key::new(namespace, &claim_of(pod, volume)?))?;
        if claim_phase(&claim) != "Bound"
            || volume.ephemeral.is_some() && ephemeral::plan::foreign(pod, &claim).is_some()
        {
            return None;
        }
        let found = cache.get::<PersistentVolume>(&Key::new("", volume_name(&claim)))?;
        let owner = claim_ref(&found).and_then(|reference| reference.uid.as_deref());
        let driver = &found.spec.as_ref()?.csi.as_ref()?.driver;
        let driver = cache.get::<CSIDriver>(&Key::new("", driver));
        let attaches = driver.is_none_or(|driver| driver.spec.attach_required != Some(false));
        (attaches && owner == Some(uid(&claim.metadata))).then_some(found)
    }

    /// Pods on other nodes that have an exclusive volume; `None` if no node has it.
    fn elsewhere(&self, node: &str, volume: &PersistentVolume) -> Option<Vec<Arc<Pod>>> {
        let cache = &self.frame.cache;
        let attachments = self.attachments.by_volume.at(&name(&volume.metadata).to_owned());
        let attachments = attachments.iter().filter_map(|key| cache.get::<VolumeAttachment>(key));
        let nodes: BTreeSet<String> = attachments.map(|found| found.spec.node_name.clone()).collect();
        if is_shared(volume) || !nodes.iter().any(|other| other != node) {
            return None;
        }
        let claim = claim_ref(volume).map(referred)?;
        let mut pods = self.users.of(&claim, cache);
        pods.retain(|pod| !is_over(pod) && node_of(pod).is_some_and(|other| other != node && nodes.contains(other)));
        Some(pods)
    }

    /// The volumes that the Pods on a node need, by the name of their attachment.
    fn wanted(&self, node: &Node) -> BTreeMap<String, Wanted> {
        let mut wanted: BTreeMap<String, Wanted> = BTreeMap::new();
        let node_name = name(&node.metadata);
        let keeps = annotation(&node.metadata, KEEPS_VOLUMES) == Some("true");
        for pod in self.frame.cache.placed::<Pod>(node_name) {
            if is_over(&pod) && !keeps {
                continue;
            }
            for volume in volumes(&pod) {
                let Some(found) = self.attachable(&pod, volume) else {
                    continue;
                };
                let Some(csi) = found.spec.as_ref().and_then(|spec| spec.csi.as_ref()) else {
                    continue;
                };
                let attachment = names::attachment(&csi.driver, &csi.volume_handle, node_name);
                let entry = wanted.entry(attachment).or_insert_with(|| Wanted {
                    driver: csi.driver.clone(),
                    handle: csi.volume_handle.clone(),
                    volume: name(&found.metadata).to_owned(),
                    pods: Vec::new(),
                    elsewhere: self.elsewhere(node_name, &found),
                });
                entry.pods.push(pod.clone());
            }
        }
        wanted
    }

    fn plan(&self, key: &Key, now: u64) -> Plan {
        let cache = &self.frame.cache;
        let node = cache.get::<Node>(key);
        let attachments = self.attachments.by_node.at(&key.name.to_string());
        let attachments: Vec<_> = attachments
            .iter()
            .filter_map(|key| cache.get::<VolumeAttachment>(key))
            .collect();
        let view = View {
            node_name: &key.name,
            node: node.as_deref(),
            wanted: node.as_deref().map(|node| self.wanted(node)).unwrap_or_default(),
            attachments: &attachments,
            unwanted_since: self.unwanted_since.lock().remove(&key.name).unwrap_or_default(),
        };
        let mut plan = view.plan(now);
        let unwanted = std::mem::take(&mut plan.unwanted_since);
        if !unwanted.is_empty() {
            self.unwanted_since.lock().insert(key.name.clone(), unwanted);
        }
        plan
    }

    /// Detaches volumes that the node can't mount any more, unless it did so just before it was told.
    async fn detach(&self, node: &Key, detach: Vec<Detach>) -> Result<(), ControlError> {
        if detach.is_empty() {
            return Ok(());
        }
        let mounted = self
            .objects
            .get::<Node>(node)
            .await?
            .as_ref()
            .map(in_use)
            .unwrap_or_default();
        let safe: Vec<_> = detach
            .iter()
            .filter(|detach| detach.is_forced || !mounted.contains(&detach.name))
            .collect();
        for batch in safe.chunks(BATCH) {
            let deletions = batch.iter().map(|detach| async move {
                if detach.is_forced {
                    tracing::warn!(%node, attachment = detach.name, "is detached although it may be mounted");
                }
                let only = Delete {
                    uid: Some(&detach.uid),
                    ..Delete::default()
                };
                self.objects
                    .delete::<VolumeAttachment>(&Key::new("", &detach.name), &only)
                    .await
            });
            first_error("VolumeAttachments", join_all(deletions).await)?;
        }
        Ok(())
    }

    async fn attach(&self, attach: Vec<VolumeAttachment>) -> Result<(), ControlError> {
        for batch in attach.chunks(BATCH) {
            let created = batch.iter().map(|attachment| async move {
                match self.objects.create(attachment).await {
                    Err(error) if !error.is_conflict() => Err(error),
                    _ => Ok(()),
                }
            });
            first_error("VolumeAttachments", join_all(created).await)?;
        }
        Ok(())
    }
}

fn first_error(what: &'static str, results: Vec<Result<(), ControlError>>) -> Result<(), ControlError> {
    let of = results.len();
    let errors = results.into_iter().filter_map(Result::err).collect();
    ControlError::of_several(what, of, errors).map_or(Ok(()), Err)
}

impl Reconciler for AttachDetach {
    const NAME: &'static str = "attachdetach-controller";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watching) {
        on.keys::<Pod>(|change, _| {
            let pods = change.states().filter(|pod| claims(pod).next().is_some());
            let nodes: BTreeSet<&str> = pods.filter_map(|pod| node_of(pod)).collect();
            nodes.into_iter().map(|node| Key::new("", node)).collect()
        });
        on.keys::<Node>(|change, _| {
            // Of what changes often little matters.
            let facts = |node: &Arc<Node>| (in_use(node), is_ready(node), is_out_of_service(node));
            let is_same = match (&change.before, &change.after) {
                (Some(before), Some(after)) => {
                    let attached = |node: &Arc<Node>| node.status.as_ref().and_then(|s| s.volumes_attached.clone());
                    facts(before) == facts(after) && attached(before) == attached(after)
                }
                _ => false,
            };
            if is_same { Vec::new() } else { vec![change.key.clone()] }
        });
        let users = self.users.clone();
        on.keys::<VolumeAttachment>(move |change, cache| {
            let Some(attachment) = change.latest() else {
                return Vec::new();
            };
            let mut nodes = vec![Key::new("", &attachment.spec.node_name)];
            // Another node may wait for it.
            if change.after.is_none()
                && let Some(volume) = volume_of(attachment)
                && let Some(volume) = cache.get::<PersistentVolume>(&Key::new("", volume))
                && let Some(claim) = claim_ref(&volume)
            {
                nodes.extend(nodes_using(&users, &referred(claim), cache));
            }
            nodes
        });
        let users = self.users.clone();
        on.keys::<PersistentVolumeClaim>(move |change, cache| {
            let phase =
                |claim: &Option<Arc<PersistentVolumeClaim>>| claim.as_deref().map(claim_phase).map(str::to_owned);
            if phase(&change.before) == phase(&change.after) {
                return Vec::new();
            }
            nodes_using(&users, &change.key, cache)
        });
        let users = self.users.clone();
        on.keys::<PersistentVolume>(move |change, cache| {
            let claim = |volume: &Option<Arc<PersistentVolume>>| volume.as_deref().and_then(claim_ref).cloned();
            if claim(&change.before) == claim(&change.after) {
                return Vec::new();
            }
            let claims = change.states().filter_map(|volume| claim_ref(volume)).map(referred);
            claims.flat_map(|claim| nodes_using(&users, &claim, cache)).collect()
        });
        let users = self.users.clone();
        on.keys::<CSIDriver>(move |change, cache| {
            let volumes = cache.all::<PersistentVolume>();
            let is_driven = |volume: &&Arc<PersistentVolume>| {
                let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
                csi.is_some_and(|csi| *csi.driver == *change.key.name)
            };
            let claims = volumes
                .iter()
                .filter(is_driven)
                .filter_map(|volume| claim_ref(volume))
                .map(referred);
            claims.flat_map(|claim| nodes_using(&users, &claim, cache)).collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let node = self.frame.cache.get::<Node>(key);
        if node.is_some_and(|node| annotation(&node.metadata, MANAGED) == Some("false")) {
            return Ok(Next::OnChange);
        }
        let now = self.frame.now_unix_ms();
        let plan = self.plan(key, now);
        if let Some(attached) = &plan.attached {
            let attached = if attached.is_empty() {
                Value::Null
            } else {
                json!(attached)
            };
            let patch = json!({"status": {"volumesAttached": attached}});
            match self.objects.merge::<Node>(key, "status", &patch).await {
                Err(error) if error.is_not_found() => {}
                done => drop(done?),
            }
        }
        for note in plan.notes {
            self.teller.tell(note, now);
        }
        self.detach(key, plan.detach).await?;
        self.attach(plan.attach).await?;
        Ok(plan
            .again_ms
            .map_or(Next::OnChange, |wait| Next::After(Duration::from_millis(wait.max(1)))))
    }
}
