//! Publication of CSI drivers in the CSINode object, the Node's topology labels and its node ID annotation.

use std::collections::BTreeMap;

use engenho_client::{Client, Patch};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::{Value, json};

use super::v1::NodeGetInfoResponse;
use crate::VolumeError;
use crate::api::with_timeout;

/// Node annotation with each driver's node ID, as JSON.
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";
/// Maximum number of attempts on write conflicts.
const TRIES_MAX: u32 = 5;

/// Publishes this node's CSI drivers.
#[derive(Clone)]
pub(super) struct CsiNodePublisher {
    pub client: Client,
    pub node_name: String,
}

impl CsiNodePublisher {
    /// Creates the CSINode object, so that the scheduler can see that this node has no drivers yet.
    pub(crate) async fn begin(&self) -> Result<(), VolumeError> {
        self.change(|_| false).await
    }

    /// Publishes a driver.
    pub(crate) async fn add(&self, driver: &str, info: &NodeGetInfoResponse) -> Result<(), VolumeError> {
        if info.node_id.is_empty() {
            let why = "error adding CSI driver node info: driverNodeID must not be empty";
            return Err(VolumeError::Driver(why.into()));
        }
        self.change_node(driver, Some(info)).await?;
        let entry = entry(driver, info);
        // An entry is immutable, so an outdated one is removed by a write of its own.
        self.remove_entries(|other| other.name == driver && *other != entry)
            .await?;
        self.change(|drivers| {
            let is_same = drivers.contains(&entry);
            if !is_same {
                drivers.retain(|other| other.name != driver);
                drivers.push(entry.clone());
            }
            !is_same
        })
        .await
    }

    /// Updates the attach limit of a driver, if it is still published. As upstream, a changed node ID or changed topology
    /// keys are an error.
    pub(crate) async fn set_limit(&self, driver: &str, info: &NodeGetInfoResponse) -> Result<(), VolumeError> {
        let entry = entry(driver, info);
        let mut is_outdated = false;
        self.change(|drivers| {
            drivers.iter_mut().find(|own| own.name == driver).is_some_and(|own| {
                let before = std::mem::replace(&mut own.allocatable, entry.allocatable.clone());
                is_outdated = *own != entry;
                before != entry.allocatable
            })
        })
        .await?;
        if is_outdated {
            return Err(VolumeError::Driver(format!(
                "CSI driver {driver} changed its node ID or topology keys: restart its pod on this node to publish them"
            )));
        }
        Ok(())
    }

    /// Removes a driver from the CSINode and the Node's annotation.
    pub(crate) async fn remove(&self, driver: &str) -> Result<(), VolumeError> {
        self.remove_entries(|other| other.name == driver).await?;
        self.change_node(driver, None).await
    }

    async fn remove_entries(&self, matches: impl Fn(&CSINodeDriver) -> bool) -> Result<(), VolumeError> {
        self.change(|drivers| {
            let before = drivers.len();
            drivers.retain(|other| !matches(other));
            drivers.len() != before
        })
        .await
    }

    /// Applies [`node_patch`]. Conflicts are usual while the node starts.
    async fn change_node(&self, driver: &str, info: Option<&NodeGetInfoResponse>) -> Result<(), VolumeError> {
        let nodes = self.client.all::<Node>().or_stale();
        let mut tries = 0;
        loop {
            tries += 1;
            let node = with_timeout(nodes.get(&self.node_name)).await?;
            let Some(patch) = node_patch(&node, driver, info)? else {
                return Ok(());
            };
            let is_written = async {
                match nodes.patch(&self.node_name, Patch::Merge(&patch)).await {
                    Err(error) if error.is_conflict() && tries < TRIES_MAX => Ok(false),
                    written => written.map(|_| true),
                }
            };
            if with_timeout(is_written).await? {
                return Ok(());
            }
        }
    }

    async fn change(&self, mut change: impl FnMut(&mut Vec<CSINodeDriver>) -> bool) -> Result<(), VolumeError> {
        let objects = self.client.all::<CSINode>().or_stale();
        let mut tries = 0;
        loop {
            tries += 1;
            let found = with_timeout(objects.get_opt(&self.node_name)).await?;
            let written = match found {
                Some(mut object) => {
                    if !change(&mut object.spec.drivers) {
                        return Ok(());
                    }
                    objects.replace(&self.node_name, &object).await
                }
                None => {
                    let nodes = self.client.all::<Node>();
                    let mut object = csi_node(&with_timeout(nodes.get(&self.node_name)).await?);
                    change(&mut object.spec.drivers);
                    objects.create(&object).await
                }
            };
            match written {
                Ok(_) => return Ok(()),
                Err(error) if error.is_conflict() && tries < TRIES_MAX => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn csi_node(node: &Node) -> CSINode {
    let name = node.metadata.name.clone().unwrap_or_default();
    CSINode {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            owner_references: Some(vec![OwnerReference {
                api_version: "v1".into(),
                kind: "Node".into(),
                name,
                uid: node.metadata.uid.clone().unwrap_or_default(),
                ..OwnerReference::default()
            }]),
            ..ObjectMeta::default()
        },
        status: None,
        spec: CSINodeSpec::default(),
    }
}

fn entry(driver: &str, info: &NodeGetInfoResponse) -> CSINodeDriver {
    let topology = info.accessible_topology.as_ref();
    let keys: Vec<String> = topology
        .map(|topology| topology.segments.keys().cloned().collect())
        .unwrap_or_default();
    let count = i32::try_from(info.max_volumes_per_node).unwrap_or(i32::MAX);
    CSINodeDriver {
        name: driver.to_owned(),
        node_id: info.node_id.clone(),
        topology_keys: Some(keys).filter(|keys| !keys.is_empty()),
        allocatable: (count > 0).then_some(VolumeNodeResources { count: Some(count) }),
    }
}

/// Returns the Node patch that adds a driver, or removes it if `info` is `None`. Returns `None` if nothing changes.
fn node_patch(node: &Node, driver: &str, info: Option<&NodeGetInfoResponse>) -> Result<Option<Value>, VolumeError> {
    let annotations = node.metadata.annotations.as_ref();
    let written = annotations.and_then(|annotations| annotations.get(NODE_IDS));
    let mut ids: BTreeMap<String, String> = match written {
        Some(text) => serde_json::from_str(text).map_err(|error| {
            VolumeError::Invalid(format!("failed to parse Node annotation {NODE_IDS}: {error}: {text:?}"))
        })?,
        None => BTreeMap::new(),
    };
    let before = ids.clone();
    let mut labels = BTreeMap::new();
    match info {
        Some(info) => {
            ids.insert(driver.to_owned(), info.node_id.clone());
            let segments = info.accessible_topology.as_ref().map(|topology| &topology.segments);
            for (key, value) in segments.into_iter().flatten() {
                match node.metadata.labels.as_ref().and_then(|labels| labels.get(key)) {
                    Some(current) if current == value => {}
                    Some(current) => {
                        return Err(VolumeError::Driver(format!(
                            "detected topology value collision: driver reported {key:?}:{value:?} but existing label is \
                             {key:?}:{current:?}"
                        )));
                    }
                    None => drop(labels.insert(key, value)),
                }
            }
        }
        None => drop(ids.remove(driver)),
    }
    if ids == before && labels.is_empty() {
        return Ok(None);
    }
    let ids = if ids.is_empty() {
        Value::Null
    } else {
        json!(json!(ids).to_string())
    };
    // The resourceVersion guards against concurrent changes of the annotation.
    let version = &node.metadata.resource_version;
    Ok(Some(json!({"metadata": {
        "resourceVersion": version, "labels": labels, "annotations": {NODE_IDS: ids},
    }})))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engenho_client::fake;
    use parking_lot::Mutex;

    use super::*;
    use crate::csi::v1::Topology;

    fn info(zone: &str) -> NodeGetInfoResponse {
        NodeGetInfoResponse {
            node_id: "i-1".into(),
            max_volumes_per_node: 5_000_000_000,
            accessible_topology: Some(Topology {
                segments: [("d/zone".to_owned(), zone.to_owned())].into(),
            }),
        }
    }

    #[tokio::test]
    async fn conflicts_on_the_node_are_retried_up_to_a_limit() {
        for conflicts in [TRIES_MAX - 1, TRIES_MAX] {
            let left = Mutex::new(0..conflicts);
            let client =
                fake::scripted(
                    move |request| match request.method == "PATCH" && left.lock().next().is_some() {
                        true => fake::failure(409),
                        false => (200, json!({"metadata": {"name": "n"}})),
                    },
                );
            let publisher = CsiNodePublisher {
                client,
                node_name: "n".into(),
            };
            let changed = publisher.change_node("d", Some(&info("a"))).await;
            assert_eq!(changed.is_ok(), conflicts < TRIES_MAX, "{changed:?}");
        }
    }

    #[test]
    fn node_patch_adds_and_removes_a_driver() {
        let node = |value: Value| serde_json::from_value::<Node>(value).unwrap();
        let empty = node(json!({"metadata": {"name": "n", "resourceVersion": "7"}}));
        let patch = node_patch(&empty, "d", Some(&info("a"))).unwrap().unwrap();
        let ids = r#"{"d":"i-1"}"#;
        assert_eq!(
            patch,
            json!({"metadata": {"resourceVersion": "7", "labels": {"d/zone": "a"}, "annotations": {NODE_IDS: ids}}})
        );
        let told = node(json!({"metadata": {"labels": {"d/zone": "a"}, "annotations": {NODE_IDS: ids}}}));
        assert_eq!(node_patch(&told, "d", Some(&info("a"))).unwrap(), None);
        let collision = node_patch(&told, "d", Some(&info("b"))).unwrap_err();
        assert!(
            collision.to_string().starts_with("detected topology value collision"),
            "{collision}"
        );
        let patch = node_patch(&told, "d", None).unwrap().unwrap();
        assert_eq!(patch["metadata"]["annotations"], json!({NODE_IDS: null}));
        assert_eq!(node_patch(&empty, "d", None).unwrap(), None);
        let entry = entry("d", &info("a"));
        assert_eq!(entry.allocatable.unwrap().count, Some(i32::MAX));
    }

    #[tokio::test]
    async fn changed_topology_is_reported_and_then_published_by_registration() {
        let stored = Arc::new(Mutex::new(
            json!({"spec": {"drivers": [{"name": "d", "nodeID": "i-1"}]}}),
        ));
        let shared = stored.clone();
        let client = fake::scripted(move |request| {
            if !request.path.contains("/csinodes/") {
                return (200, json!({"metadata": {"name": "n"}}));
            }
            if request.method == "PUT" {
                let old = std::mem::replace(&mut *shared.lock(), request.body.clone());
                if let [Some(old), Some(new)] = [&old, &request.body].map(|node| node.pointer("/spec/drivers/0")) {
                    assert_eq!(old["topologyKeys"], new["topologyKeys"], "the field is immutable");
                }
            }
            (200, shared.lock().clone())
        });
        let publisher = CsiNodePublisher {
            client,
            node_name: "n".into(),
        };
        let error = publisher.set_limit("d", &info("a")).await.unwrap_err();
        assert!(error.to_string().contains("restart its pod"), "{error}");
        publisher.add("d", &info("a")).await.unwrap();
        assert_eq!(stored.lock()["spec"]["drivers"][0]["topologyKeys"], json!(["d/zone"]));
        publisher.set_limit("d", &info("a")).await.unwrap();
    }
}
