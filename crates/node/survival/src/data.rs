//! The volumes and snapshots that depend on one machine.

use engenho_replication::ReplicaState;
use engenho_volume_api::{TOPOLOGY_KEY, Volume};
use serde_json::Value;

use crate::machine::Outage;
use crate::report::{Cause, Effect, Outcome, Quorum};
use crate::state::State;

/// A claim's data in a directory of one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalVolume {
    /// The label `kubernetes.io/hostname` of its Node.
    host: String,
    namespace: String,
    claim: String,
    /// The PersistentVolume's name, if its claim is deleted.
    retained: Option<String>,
}

impl LocalVolume {
    /// Reads a PersistentVolume. Returns `None` unless it is local, has had a claim, and is not being deleted.
    pub fn of(volume: &Value) -> Option<Self> {
        let spec = &volume["spec"];
        let phase = volume["status"]["phase"].as_str();
        let is_local = spec["local"].is_object() || spec["hostPath"].is_object();
        let is_given_up =
            spec["persistentVolumeReclaimPolicy"] == "Delete" && matches!(phase, Some("Released" | "Failed"));
        let terms = spec["nodeAffinity"]["required"]["nodeSelectorTerms"].as_array()?;
        let host = only_host(terms.first()?)?;
        if !is_local || is_given_up || terms.iter().any(|term| only_host(term) != Some(host)) {
            return None;
        }
        let name = volume["metadata"]["name"].as_str();
        Some(Self {
            host: host.to_owned(),
            namespace: spec["claimRef"]["namespace"].as_str()?.to_owned(),
            claim: spec["claimRef"]["name"].as_str()?.to_owned(),
            retained: name.filter(|_| phase == Some("Released")).map(str::to_owned),
        })
    }

    /// Returns whether it is on the Node with this label `kubernetes.io/hostname`.
    pub fn is_on(&self, host: &str) -> bool {
        self.host == host
    }

    /// Returns the claim, with the kind of volume.
    pub fn title(&self) -> String {
        format!("{}/{} ({})", self.namespace, self.claim, self.kind())
    }

    fn kind(&self) -> String {
        match &self.retained {
            Some(name) => format!("retained PersistentVolume {name}"),
            None => "local-path".to_owned(),
        }
    }
}

fn only_host(term: &Value) -> Option<&str> {
    let mut required = term["matchExpressions"].as_array()?.iter();
    required.find_map(|one| match one["values"].as_array()?.as_slice() {
        [host] if one["key"] == TOPOLOGY_KEY && one["operator"] == "In" => host.as_str(),
        _ => None,
    })
}

/// The data of a volume that exists on only one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stake {
    /// The node has the last good copy.
    pub is_last_copy: bool,
    /// The node has writes that the other copies lack.
    pub is_diverged: bool,
    /// Number of snapshots that only the node has.
    pub snapshots: usize,
}

impl Stake {
    pub(crate) fn of(volume: &Volume, node: &str, is_up: impl Fn(&str) -> bool) -> Self {
        let state = volume.spec.record.as_ref().and_then(|record| record.state_of(node));
        Self {
            is_last_copy: volume.holds_last_good_copy(node, &is_up),
            is_diverged: state == Some(ReplicaState::Diverged) && !volume.is_kept(),
            snapshots: volume.last_snapshot_copies(node, &is_up).len(),
        }
    }

    pub(crate) fn loses_data(self) -> bool {
        self.is_last_copy || self.is_diverged
    }
}

/// Returns the volume's claim as `NAMESPACE/NAME`, or else its own name.
pub(crate) fn volume_title(volume: &Volume) -> String {
    match &volume.spec.claim {
        Some(claim) => format!("{}/{}", claim.namespace, claim.name),
        None => volume.name().to_owned(),
    }
}

/// Returns whether a copy that survives can serve at once. One that has rebooted must first be compared with the others.
pub(crate) fn fails_over(volume: &Volume, outage: &Outage<'_>) -> bool {
    let primary = volume.spec.record.as_ref().and_then(|record| record.primary.as_ref());
    let report = primary.and_then(|name| volume.status.nodes.get(name)?.report.as_ref()?.primary.as_ref());
    let can_serve = |node: &str| outage.survives(node) && report.is_none_or(|it| !it.rebooted.contains(node));
    volume.in_sync_nodes().into_iter().any(can_serve) && !volume.holds_last_good_copy(&outage.lost.name, can_serve)
}

/// Returns the effects on volumes, snapshots and images.
pub(crate) fn effects(state: &State, outage: &Outage<'_>, quorum: Quorum) -> Vec<Effect> {
    let node = outage.lost.name.as_str();
    let mut effects = Vec::new();
    let host = state.host_of(node);
    for volume in state.local_volumes.values().filter(|volume| volume.is_on(host)) {
        let subject = format!("claim/{}/{}", volume.namespace, volume.claim);
        effects.push(Effect::new(subject, &volume.namespace, Outcome::Lost).because(Cause::SingleCopy, volume.kind()));
    }
    for volume in state.volumes.values().filter(|volume| volume.concerns(node)) {
        let stake = Stake::of(volume, node, |other| outage.survives(other));
        let namespace = volume.spec.claim.as_ref().map_or("", |claim| claim.namespace.as_str());
        let effect = |kind: &str, outcome| Effect::new(format!("{kind}/{}", volume_title(volume)), namespace, outcome);
        if stake.is_diverged {
            effects.push(effect("claim", Outcome::Lost).because(Cause::LastCopy, "this copy has diverged"));
        } else if stake.is_last_copy && volume.spec.replicas > 1 {
            effects.push(effect("claim", Outcome::Lost).because(Cause::LastCopy, "no other copy is up and in sync"));
        } else if stake.is_last_copy {
            effects.push(effect("claim", Outcome::Lost).because(Cause::SingleCopy, "one replica"));
        } else if !volume.is_deleted() && !volume.is_kept() && volume.is_populated() {
            let mut copies = volume.in_sync_nodes();
            copies.retain(|other| outage.survives(other));
            effects.push(match fails_over(volume, outage) {
                // Only the leader can take a replica out of the set that every write waits for.
                _ if quorum == Quorum::Lost => effect("claim", Outcome::Stops).because(Cause::NoQuorum, ""),
                true => Effect {
                    to: Vec::from_iter(copies.into_iter().map(str::to_owned)),
                    ..effect("claim", Outcome::Continues)
                },
                false => effect("claim", Outcome::Stops).because(Cause::LastCopy, "no other copy is ready to serve"),
            });
        }
        if stake.snapshots > 0 {
            // A snapshot cannot have more copies than its volume.
            let cause = match volume.spec.replicas {
                0 | 1 => Cause::SingleCopy,
                _ => Cause::SoleSnapshot,
            };
            effects.push(effect("snapshots", Outcome::Lost).because(cause, format!("{} of them", stake.snapshots)));
        }
    }
    for image in outage.lost.sole_images.iter().flatten() {
        effects.push(Effect::new(format!("image/{image}"), "", Outcome::Lost).because(Cause::SoleImage, ""));
    }
    effects
}
