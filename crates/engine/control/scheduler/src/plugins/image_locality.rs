//! ImageLocality: nodes that have a pod's images start it sooner.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;

use crate::cluster::{Cluster, NodeId, NodeRow};
use crate::framework::{Incoming, SCORE_MAX, Score};

/// Images of fewer bytes do not matter.
const LEAST_BYTES: i64 = 23 << 20;
/// More bytes a container do not matter any more.
const MOST_BYTES: i64 = 1000 << 20;

/// Scores of the nodes that have some image; the others have none.
struct Images(BTreeMap<NodeId, i64>);

pub fn scorer(cluster: &Cluster, pod: &Incoming<'_>) -> Box<dyn Score> {
    let mut bytes: BTreeMap<NodeId, i64> = BTreeMap::new();
    let containers: Vec<&Container> = pod.pod.spec.as_ref().map_or_else(Vec::new, |spec| {
        spec.containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
            .collect()
    });
    let nodes = cluster.node_count().max(1) as f64;
    for container in &containers {
        let holders = cluster.image_holders(&full_name(container.image.as_deref().unwrap_or_default()));
        // An image that few nodes have draws less, so that its pods do not gather there.
        let spread = holders.len() as f64 / nodes;
        for (node, size) in holders {
            let sum = bytes.entry(node).or_default();
            *sum = sum.saturating_add((size as f64 * spread) as i64);
        }
    }
    let most = MOST_BYTES * containers.len().max(1) as i64;
    let score = |bytes: i64| SCORE_MAX * (bytes.clamp(LEAST_BYTES, most) - LEAST_BYTES) / (most - LEAST_BYTES);
    Box::new(Images(
        bytes.into_iter().map(|(node, bytes)| (node, score(bytes))).collect(),
    ))
}

/// An image's name with its tag.
fn full_name(image: &str) -> String {
    if image.rfind(':') <= image.rfind('/') {
        return format!("{image}:latest");
    }
    image.to_owned()
}

impl Score for Images {
    fn score(&self, _cluster: &Cluster, node: &NodeRow) -> i64 {
        self.0.get(&node.id).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_get_their_tag() {
        let table = [
            ("nginx", "nginx:latest"),
            ("r:5000/a", "r:5000/a:latest"),
            ("a:1", "a:1"),
            ("r:5000/a:1", "r:5000/a:1"),
        ];
        for (image, expected) in table {
            assert_eq!(super::full_name(image), expected);
        }
    }
}
