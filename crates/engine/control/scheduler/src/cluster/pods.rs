//! Pods in the snapshot: assigned, assumed and nominated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

use super::Cluster;
use super::node::NodeId;
use crate::class::{Class, claims_of};
use crate::schedule_one::Volumes;

/// An assigned or assumed pod.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PodInfo {
    /// `namespace/name`.
    pub key: Arc<str>,
    /// UID of the pod.
    pub uid: Arc<str>,
    /// ID of the pod's class.
    pub class: u32,
    /// ID of the pod's node.
    pub node: NodeId,
    /// Start time in Unix milliseconds; `None` if the pod has not started.
    pub started_ms: Option<i64>,
    /// The pod's PersistentVolumeClaims, as `namespace/name`.
    pub claims: Box<[Arc<str>]>,
    /// Set if the pod is terminating because the scheduler preempted it.
    pub preempted: bool,
}

/// A pending pod with a nominated node.
#[derive(Debug, Clone)]
pub(crate) struct NominatedPod {
    /// `namespace/name`.
    pub key: String,
    /// UID of the pod.
    pub uid: String,
    /// The pod's equivalence class.
    pub class: Arc<Class>,
    /// The pod's PersistentVolumeClaims, as `namespace/name`.
    pub claims: Box<[Arc<str>]>,
}

/// The table of pods.
#[derive(Debug, Clone, Default)]
pub(super) struct Pods {
    rows: Vec<Option<PodInfo>>,
    free: Vec<u32>,
    by_key: BTreeMap<Arc<str>, u32>,
    /// Indexes of the pods that use each PersistentVolumeClaim.
    users: BTreeMap<Arc<str>, BTreeSet<u32>>,
    /// Keys of the running pods among those, which therefore have their volumes.
    running_users: BTreeSet<Arc<str>>,
    nominees: BTreeMap<String, Vec<NominatedPod>>,
    nominated: BTreeMap<String, String>,
}

/// Returns a pod's key, `namespace/name`.
pub fn key_of(pod: &Pod) -> String {
    let metadata = &pod.metadata;
    format!(
        "{}/{}",
        metadata.namespace.as_deref().unwrap_or_default(),
        metadata.name.as_deref().unwrap_or_default()
    )
}

/// Returns whether a pod's phase is `Succeeded` or `Failed`.
fn is_terminal(status: &PodStatus) -> bool {
    matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
}

/// Returns whether a pod is terminating because the scheduler preempted it.
fn is_preempted(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
    let target = conditions
        .into_iter()
        .flatten()
        .find(|condition| condition.type_ == "DisruptionTarget");
    pod.metadata.deletion_timestamp.is_some()
        && target
            .is_some_and(|target| target.status == "True" && target.reason.as_deref() == Some("PreemptionByScheduler"))
}

impl Cluster {
    /// Adds or updates a pod, confirming an assumed one. An unassigned or terminal pod uses no resources.
    pub fn upsert_pod(&mut self, pod: &Pod) {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        let over = pod.status.as_ref().is_some_and(is_terminal);
        match node.filter(|node| !node.is_empty() && !over) {
            Some(node) => self.put(pod, node),
            None => {
                let key = key_of(pod);
                // A different UID means that the pod was recreated under the same name.
                if over
                    || self
                        .uid_of(&key)
                        .is_some_and(|uid| Some(uid) != pod.metadata.uid.as_deref())
                {
                    self.remove_pod(&key);
                }
            }
        }
    }

    /// Assumes a pod on a node and its volumes as bound, until the API confirms it or [`Cluster::forget`] is called.
    pub fn assume(&mut self, pod: &Pod, node: &str, volumes: &Volumes) {
        self.put(pod, node);
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        for (volume, claim) in &volumes.bind {
            let claim = format!("{namespace}/{claim}");
            let uid = self
                .storage
                .claims
                .get(&claim)
                .map(|claim| claim.uid.clone())
                .unwrap_or_default();
            if let Some(row) = self.storage.volumes.get_mut(volume) {
                row.claim = Some((claim, uid));
            }
        }
        for claim in &volumes.provision {
            if let Some(row) = self.storage.claims.get_mut(&format!("{namespace}/{claim}")) {
                node.clone_into(&mut row.selected_node);
            }
        }
    }

    /// Reverts [`Cluster::assume`]. `volumes` are the bindings to undo.
    pub fn forget(&mut self, pod: &Pod, volumes: &Volumes) {
        self.remove_pod(&key_of(pod));
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        for (volume, claim) in &volumes.bind {
            let claim = format!("{namespace}/{claim}");
            let row = self.storage.volumes.get_mut(volume);
            if let Some(row) = row.filter(|row| row.claim.as_ref().is_some_and(|(key, _)| *key == claim)) {
                row.claim = None;
            }
        }
        for claim in &volumes.provision {
            if let Some(row) = self.storage.claims.get_mut(&format!("{namespace}/{claim}")) {
                row.selected_node.clear();
            }
        }
    }

    fn put(&mut self, pod: &Pod, node: &str) {
        let key = key_of(pod);
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let class = Class::new(pod);
        let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
        let started_ms = started.map(|time| time.0.as_millisecond());
        let preempted = is_preempted(pod);
        let is_running = pod.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running");
        let at = self.pods.by_key.get(key.as_str()).copied();
        if let Some(row) = at.and_then(|at| self.pods.rows.get_mut(at as usize)?.as_mut()) {
            let on = self.nodes.get(row.node as usize).and_then(Option::as_ref);
            let same = *row.uid == *uid
                && on.is_some_and(|on| *on.name == *node)
                && self.classes.get(row.class).is_some_and(|row| *row.class == class);
            if same {
                (row.started_ms, row.preempted) = (started_ms, preempted);
                if is_running && !row.claims.is_empty() {
                    self.pods.running_users.insert(Arc::clone(&row.key));
                }
                return;
            }
            self.remove_pod(&key);
        }
        self.clear_nomination(uid);
        let claims = self.claim_keys(pod);
        let id = self.node_id(node);
        if let Some(row) = self.nodes.get_mut(id as usize).and_then(Option::as_mut) {
            row.add(&class);
        }
        let resident = PodInfo {
            key: key.into(),
            uid: uid.into(),
            class: self.classes.add(class, id),
            node: id,
            started_ms,
            claims,
            preempted,
        };
        let at = self.pods.free.pop().unwrap_or(self.pods.rows.len() as u32);
        self.pods.by_key.insert(Arc::clone(&resident.key), at);
        for claim in &resident.claims {
            self.pods.users.entry(Arc::clone(claim)).or_default().insert(at);
        }
        if is_running && !resident.claims.is_empty() {
            self.pods.running_users.insert(Arc::clone(&resident.key));
        }
        if at as usize == self.pods.rows.len() {
            self.pods.rows.push(Some(resident));
        } else {
            self.pods.rows[at as usize] = Some(resident);
        }
        if let Some(row) = self.nodes.get_mut(id as usize).and_then(Option::as_mut) {
            row.pods.push(at);
        }
    }

    /// Removes a pod by `namespace/name`.
    pub fn remove_pod(&mut self, key: &str) {
        let Some(at) = self.pods.by_key.remove(key) else {
            return;
        };
        let Some(resident) = self.pods.rows.get_mut(at as usize).and_then(Option::take) else {
            return;
        };
        self.pods.free.push(at);
        let class = self.classes.get(resident.class).map(|row| Arc::clone(&row.class));
        if let Some(row) = self.nodes.get_mut(resident.node as usize).and_then(Option::as_mut) {
            if let Some(class) = &class {
                row.remove(class);
            }
            row.pods.retain(|other| *other != at);
        }
        self.classes.remove(resident.class, resident.node);
        self.pods.running_users.remove(&resident.key);
        for claim in &resident.claims {
            if let Some(users) = self.pods.users.get_mut(claim) {
                users.remove(&at);
                if users.is_empty() {
                    self.pods.users.remove(claim);
                }
            }
        }
        self.drop_if_empty(resident.node);
    }

    fn claim_keys(&self, pod: &Pod) -> Box<[Arc<str>]> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        claims_of(pod)
            .into_iter()
            .map(|claim| {
                let key = format!("{namespace}/{}", claim.name);
                let known = self.pods.users.get_key_value(key.as_str());
                known.map_or_else(|| key.into(), |(key, _)| Arc::clone(key))
            })
            .collect()
    }

    /// Sets a pending pod's nominated node. An empty name clears it.
    pub fn nominate(&mut self, pod: &Pod, node: &str) {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        if self.pods.nominated.get(&uid).map_or("", String::as_str) == node {
            return;
        }
        self.clear_nomination(&uid);
        // An assumed pod is already in its node's totals.
        if node.is_empty() || self.uid_of(&key_of(pod)) == Some(uid.as_str()) {
            return;
        }
        let nominee = NominatedPod {
            key: key_of(pod),
            uid: uid.clone(),
            class: Arc::new(Class::new(pod)),
            claims: self.claim_keys(pod),
        };
        self.pods.nominees.entry(node.to_owned()).or_default().push(nominee);
        self.pods.nominated.insert(uid, node.to_owned());
    }

    /// Clears the nominated node of the pod with this UID.
    pub fn clear_nomination(&mut self, uid: &str) {
        let Some(node) = self.pods.nominated.remove(uid) else {
            return;
        };
        if let Some(nominees) = self.pods.nominees.get_mut(&node) {
            nominees.retain(|nominee| nominee.uid != uid);
            if nominees.is_empty() {
                self.pods.nominees.remove(&node);
            }
        }
    }

    /// Returns the pods nominated for a node.
    pub(crate) fn nominees(&self, node: &str) -> &[NominatedPod] {
        if self.pods.nominees.is_empty() {
            return &[];
        }
        self.pods.nominees.get(node).map(Vec::as_slice).unwrap_or_default()
    }

    /// Iterates over all nominated pods, each with the name of its node.
    pub(crate) fn all_nominees(&self) -> impl Iterator<Item = (&str, &NominatedPod)> {
        let by_node = self.pods.nominees.iter();
        by_node.flat_map(|(node, nominees)| nominees.iter().map(move |nominee| (node.as_str(), nominee)))
    }

    /// Returns a pod by its index.
    pub(crate) fn resident(&self, at: u32) -> Option<&PodInfo> {
        self.pods.rows.get(at as usize)?.as_ref()
    }

    /// Returns whether a pod is assigned or assumed.
    pub fn holds(&self, key: &str) -> bool {
        self.pods.by_key.contains_key(key)
    }

    fn uid_of(&self, key: &str) -> Option<&str> {
        let at = self.pods.by_key.get(key)?;
        self.resident(*at).map(|resident| &*resident.uid)
    }

    /// Iterates over the assigned and assumed pods that use a PersistentVolumeClaim.
    pub(crate) fn pods_of_claim(&self, claim: &str) -> impl Iterator<Item = &PodInfo> {
        let users = self.pods.users.get(claim).into_iter().flatten();
        users.filter_map(|at| self.resident(*at))
    }

    /// Returns whether a pod with claims has been running, and so has its volumes.
    pub(crate) fn has_volumes(&self, pod: &PodInfo) -> bool {
        self.pods.running_users.contains(&pod.key)
    }

    /// Returns the number of uses of a PersistentVolumeClaim. A pod can list a claim more than once.
    pub(crate) fn users_of(&self, claim: &str) -> u32 {
        let uses = self.pods_of_claim(claim).flat_map(|pod| &pod.claims);
        uses.filter(|used| ***used == *claim).count() as u32
    }

    /// Returns the number of assigned and assumed pods.
    pub fn pod_count(&self) -> usize {
        self.pods.by_key.len()
    }
}
