//! The Node authorizer's graph of objects and the nodes that need them.
//!
//! Edges go from an object to the pod that references it, and from the pod to its node. The path of a volume's Secret
//! goes through the PersistentVolume and its claim. A node may access an object if there is a path from the object to
//! the node.

mod references;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use self::references::{PodReferences, VolumeReferences};

/// The kinds of objects in the graph.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Vertex {
    /// A Pod.
    Pod,
    /// A Secret.
    Secret,
    /// A ConfigMap.
    ConfigMap,
    /// A PersistentVolumeClaim.
    Claim,
    /// A PersistentVolume.
    Volume,
    /// A ServiceAccount.
    ServiceAccount,
    /// A ResourceClaim.
    ResourceClaim,
    /// A VolumeAttachment.
    VolumeAttachment,
    /// A ResourceSlice.
    ResourceSlice,
    /// A PodCertificateRequest.
    PodCertificateRequest,
}

/// Namespace and name.
type Key = (String, String);

/// The relations of pods, PersistentVolumes, VolumeAttachments, ResourceSlices and PodCertificateRequests to nodes.
#[derive(Debug, Clone, Default)]
pub struct NodeGraph {
    pods: BTreeMap<Key, PodReferences>,
    /// For each node, the objects that its pods reference, with reference counts.
    needs: BTreeMap<String, BTreeMap<(Vertex, Key), u32>>,
    volumes: BTreeMap<String, VolumeReferences>,
    /// For each Secret, the PersistentVolumes that reference it.
    by_secret: BTreeMap<Key, BTreeSet<String>>,
    /// The node of each VolumeAttachment, ResourceSlice and PodCertificateRequest.
    nodes: BTreeMap<(Vertex, Key), String>,
}

impl NodeGraph {
    /// Records the current state of a Pod, PersistentVolume, VolumeAttachment, ResourceSlice or PodCertificateRequest.
    /// `None` removes the object.
    pub fn set(&mut self, vertex: Vertex, namespace: &str, name: &str, object: Option<&Value>) {
        match vertex {
            Vertex::Pod => self.set_pod((namespace.to_owned(), name.to_owned()), object),
            Vertex::Volume => self.set_volume(name, object),
            Vertex::VolumeAttachment | Vertex::ResourceSlice | Vertex::PodCertificateRequest => {
                let node = object.map(|object| &object["spec"]["nodeName"]);
                let node = node.and_then(Value::as_str).filter(|node| !node.is_empty());
                let key = (vertex, (namespace.to_owned(), name.to_owned()));
                match node {
                    Some(node) => drop(self.nodes.insert(key, node.to_owned())),
                    None => drop(self.nodes.remove(&key)),
                }
            }
            _ => {}
        }
    }

    fn set_pod(&mut self, key: Key, object: Option<&Value>) {
        let new = object.and_then(PodReferences::of);
        if self.pods.get(&key) == new.as_ref() {
            return;
        }
        if let Some(old) = self.pods.remove(&key)
            && let Some(needs) = self.needs.get_mut(&old.node)
        {
            for target in old.targets(&key) {
                if let Some(count) = needs.get_mut(&target) {
                    *count -= 1;
                    if *count == 0 {
                        needs.remove(&target);
                    }
                }
            }
            if needs.is_empty() {
                self.needs.remove(&old.node);
            }
        }
        let Some(new) = new else { return };
        let needs = self.needs.entry(new.node.clone()).or_default();
        for target in new.targets(&key) {
            *needs.entry(target).or_default() += 1;
        }
        self.pods.insert(key, new);
    }

    fn set_volume(&mut self, name: &str, object: Option<&Value>) {
        if let Some(old) = self.volumes.remove(name) {
            for secret in &old.secrets {
                if let Some(volumes) = self.by_secret.get_mut(secret) {
                    volumes.remove(name);
                    if volumes.is_empty() {
                        self.by_secret.remove(secret);
                    }
                }
            }
        }
        let Some(new) = object.and_then(VolumeReferences::of) else {
            return;
        };
        for secret in &new.secrets {
            self.by_secret
                .entry(secret.clone())
                .or_default()
                .insert(name.to_owned());
        }
        self.volumes.insert(name.to_owned(), new);
    }

    /// Returns true if there is a path from the object to `node`.
    pub fn has_path(&self, node: &str, from: Vertex, namespace: &str, name: &str) -> bool {
        let key = || (namespace.to_owned(), name.to_owned());
        match from {
            Vertex::Volume => self.volume_has_path(node, name),
            Vertex::VolumeAttachment | Vertex::ResourceSlice | Vertex::PodCertificateRequest => {
                self.nodes.get(&(from, key())).is_some_and(|of| of == node)
            }
            Vertex::Secret => {
                let volumes = || self.by_secret.get(&key()).into_iter().flatten();
                self.is_needed(node, from, key()) || volumes().any(|volume| self.volume_has_path(node, volume))
            }
            Vertex::Pod | Vertex::ConfigMap | Vertex::Claim | Vertex::ServiceAccount | Vertex::ResourceClaim => {
                self.is_needed(node, from, key())
            }
        }
    }

    fn is_needed(&self, node: &str, what: Vertex, key: Key) -> bool {
        self.needs
            .get(node)
            .is_some_and(|needs| needs.contains_key(&(what, key)))
    }

    fn volume_has_path(&self, node: &str, name: &str) -> bool {
        let volume = self.volumes.get(name);
        volume.is_some_and(|volume| self.is_needed(node, Vertex::Claim, volume.claim.clone()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(node: &str, secret: &str) -> Value {
        json!({
            "metadata": {"name": "p", "namespace": "ns"},
            "spec": {
                "nodeName": node,
                "serviceAccountName": "sa",
                "volumes": [
                    {"name": "s", "secret": {"secretName": secret}},
                    {"name": "c", "persistentVolumeClaim": {"claimName": "claim"}},
                ],
            },
        })
    }

    #[test]
    fn pod_references_have_a_path_while_the_pod_exists() {
        let mut graph = NodeGraph::default();
        graph.set(Vertex::Pod, "ns", "p", Some(&pod("n1", "a")));
        graph.set(Vertex::Pod, "ns", "q", Some(&pod("n1", "a")));
        assert!(graph.has_path("n1", Vertex::Secret, "ns", "a"));
        assert!(graph.has_path("n1", Vertex::Pod, "ns", "p"));
        assert!(graph.has_path("n1", Vertex::ServiceAccount, "ns", "sa"));
        assert!(!graph.has_path("n2", Vertex::Secret, "ns", "a"));
        assert!(!graph.has_path("n1", Vertex::ConfigMap, "ns", "a"));
        assert!(!graph.has_path("n1", Vertex::Secret, "other", "a"));
        graph.set(Vertex::Pod, "ns", "p", Some(&pod("n1", "b")));
        assert!(
            graph.has_path("n1", Vertex::Secret, "ns", "a"),
            "the other pod references it"
        );
        assert!(graph.has_path("n1", Vertex::Secret, "ns", "b"));
        graph.set(Vertex::Pod, "ns", "q", None);
        assert!(!graph.has_path("n1", Vertex::Secret, "ns", "a"));
        graph.set(Vertex::Pod, "ns", "p", None);
        assert!(graph.needs.is_empty() && graph.pods.is_empty());
    }

    #[test]
    fn volumes_have_a_path_through_their_claim() {
        let mut graph = NodeGraph::default();
        let volume = json!({"spec": {
            "claimRef": {"namespace": "ns", "name": "claim"},
            "csi": {"nodeStageSecretRef": {"namespace": "far", "name": "x"}},
        }});
        graph.set(Vertex::Volume, "", "v", Some(&volume));
        assert!(!graph.has_path("n1", Vertex::Volume, "", "v"));
        graph.set(Vertex::Pod, "ns", "p", Some(&pod("n1", "a")));
        assert!(graph.has_path("n1", Vertex::Claim, "ns", "claim"));
        assert!(graph.has_path("n1", Vertex::Volume, "", "v"));
        assert!(graph.has_path("n1", Vertex::Secret, "far", "x"));
        assert!(!graph.has_path("n2", Vertex::Secret, "far", "x"));
        graph.set(Vertex::Volume, "", "v", Some(&json!({"spec": {}})));
        assert!(!graph.has_path("n1", Vertex::Volume, "", "v"));
        assert!(graph.by_secret.is_empty());
    }

    #[test]
    fn attachments_and_slices_have_a_path_to_their_node() {
        let mut graph = NodeGraph::default();
        for vertex in [Vertex::VolumeAttachment, Vertex::ResourceSlice] {
            graph.set(vertex, "", "x", Some(&json!({"spec": {"nodeName": "n1"}})));
            assert!(graph.has_path("n1", vertex, "", "x"));
            assert!(!graph.has_path("n2", vertex, "", "x"));
        }
        graph.set(Vertex::ResourceSlice, "", "x", None);
        assert!(!graph.has_path("n1", Vertex::ResourceSlice, "", "x"));
        assert!(graph.has_path("n1", Vertex::VolumeAttachment, "", "x"));
    }
}
