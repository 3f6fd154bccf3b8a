//! ImageLocality score plugin: prefers nodes that already have a pod's images.

use std::collections::BTreeMap;

use engenho_features::KubernetesVersion;
use k8s_openapi::api::core::v1::Container;

use crate::cluster::{Cluster, NodeId, NodeInfo};
use crate::framework::{IncomingPod, SCORE_MAX, Score};

/// Total image size up to which the score is 0.
const LEAST_BYTES: i64 = 23 << 20;
/// Image size per container at which the score reaches its maximum.
const MOST_BYTES: i64 = 1000 << 20;

/// Scores of the nodes that have any of the images. Other nodes score 0.
struct Images(BTreeMap<NodeId, i64>);

pub(crate) fn pre_score(cluster: &Cluster, pod: &IncomingPod<'_>) -> Box<dyn Score> {
    let mut bytes: BTreeMap<NodeId, i64> = BTreeMap::new();
    let containers: Vec<&Container> = pod.pod.spec.as_ref().map_or_else(Vec::new, |spec| {
        spec.containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
            .collect()
    });
    let nodes = cluster.node_count().max(1) as f64;
    let mut images: Vec<Option<&str>> = containers.iter().map(|container| container.image.as_deref()).collect();
    if cluster.features().version() >= KubernetesVersion::V1_36 {
        let volumes = pod.pod.spec.iter().flat_map(|spec| &spec.volumes).flatten();
        images.extend(
            volumes
                .filter_map(|volume| volume.image.as_ref())
                .map(|image| image.reference.as_deref()),
        );
    }
    for image in images {
        let holders = cluster.image_holders(&full_name(image.unwrap_or_default()));
        // Scale by the fraction of nodes that have the image, so that pods do not pile up on those few.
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

/// Appends `:latest` to an image name without a tag.
fn full_name(image: &str) -> String {
    if image.rfind(':') <= image.rfind('/') {
        return format!("{image}:latest");
    }
    image.to_owned()
}

impl Score for Images {
    fn score(&self, _cluster: &Cluster, node: &NodeInfo) -> i64 {
        self.0.get(&node.id).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn untagged_image_gets_latest() {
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
