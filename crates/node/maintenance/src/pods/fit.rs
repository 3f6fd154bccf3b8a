//! A trial run of the scheduler for the replacements of a node's pods.

use std::collections::BTreeMap;

use engenho_scheduler::{Cluster, Profile, PvInfo, Verdict, Volumes, explain, key_of};
use k8s_openapi::api::core::v1::{Node, Pod};

use super::{Snapshot, name};

/// The reason why a pod's replacement would not run on another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Misfit {
    NoRoom,
    /// No other node reaches the volume of this claim.
    LocalClaim(String),
    /// Its devices may exist only on this node.
    Devices,
    /// It would be scheduled to the cordoned node again.
    ToleratesCordon,
}

/// The cluster with one node cordoned. Each pod that fits takes its room.
pub(super) struct Trial<'a> {
    snapshot: &'a Snapshot,
    node: &'a str,
    cluster: Cluster,
    /// The nodes to which the claims go that attach to one.
    claims: BTreeMap<String, String>,
}

impl<'a> Trial<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, drained: &'a str) -> Self {
        let mut cluster = Cluster::new(snapshot.features);
        for node in &snapshot.nodes {
            let mut node = node.clone();
            if name(&node.metadata) == drained {
                node.spec.get_or_insert_default().unschedulable = Some(true);
            }
            cluster.upsert_node(&node);
        }
        snapshot.pods.iter().for_each(|pod| cluster.upsert_pod(pod));
        Self {
            snapshot,
            node: drained,
            cluster,
            claims: BTreeMap::new(),
        }
    }

    pub(super) fn place(&mut self, pod: &Pod) -> Result<(), Misfit> {
        let mut reachable = Vec::from_iter(&self.snapshot.nodes);
        reachable.retain(|node| name(&node.metadata) != self.node);
        if reachable.is_empty() {
            return Err(Misfit::NoRoom);
        }
        for (claim, volume) in self.snapshot.claims_of(pod) {
            let Some(volume) = volume.map(PvInfo::new) else {
                continue;
            };
            reachable.retain(|node| {
                volume.reached_from(name(&node.metadata), &node.metadata.labels.clone().unwrap_or_default())
            });
            if reachable.is_empty() {
                return Err(Misfit::LocalClaim(name(&claim.metadata).to_owned()));
            }
        }
        if pod
            .spec
            .iter()
            .any(|spec| spec.resource_claims.iter().flatten().next().is_some())
        {
            return Err(Misfit::Devices);
        }
        let exclusive = self.snapshot.exclusive_claims(pod);
        let taken = Vec::from_iter(exclusive.iter().filter_map(|claim| self.claims.get(claim)));
        reachable.retain(|node| has_images(node, pod) && taken.iter().all(|it| *it == name(&node.metadata)));
        let mut copy = pod.clone();
        for id in [&mut copy.metadata.name, &mut copy.metadata.uid] {
            id.get_or_insert_default().push('+');
        }
        copy.status = None;
        let spec = copy.spec.get_or_insert_default();
        (spec.node_name, spec.volumes) = (None, None);
        self.cluster.remove_pod(&key_of(pod));
        let mut feasible = explain(&mut self.cluster, &Profile::default(), &copy);
        feasible.retain(|it| matches!(it.verdict, Verdict::Feasible { .. }));
        let is_reachable = |wanted: &str| reachable.iter().any(|node| name(&node.metadata) == wanted);
        let misfit = match feasible.iter().find(|it| is_reachable(&it.node)) {
            _ if feasible.iter().any(|it| it.node == self.node) => Misfit::ToleratesCordon,
            None => Misfit::NoRoom,
            Some(best) => {
                self.cluster.assume(&copy, &best.node, &Volumes::default());
                (self.claims).extend(exclusive.into_iter().map(|claim| (claim, best.node.clone())));
                return Ok(());
            }
        };
        self.cluster.upsert_pod(pod);
        Err(misfit)
    }
}

/// Returns whether a node has the images that a pod never pulls.
fn has_images(node: &Node, pod: &Pod) -> bool {
    let containers = pod.spec.iter().flat_map(|spec| {
        let init = spec.init_containers.iter().flatten();
        spec.containers.iter().chain(init)
    });
    let unpulled = containers.filter(|container| container.image_pull_policy.as_deref() == Some("Never"));
    unpulled
        .filter_map(|container| container.image.as_deref())
        .all(|image| {
            let listed = node.status.iter().flat_map(|status| status.images.iter().flatten());
            // The Node has full names.
            let mut names = listed.flat_map(|listed| listed.names.iter().flatten());
            names.any(|name| {
                let mut prefixes = [name.as_str(), name.trim_end_matches(":latest")].into_iter();
                prefixes
                    .any(|name| (name.strip_suffix(image)).is_some_and(|rest| rest.is_empty() || rest.ends_with('/')))
            })
        })
}
