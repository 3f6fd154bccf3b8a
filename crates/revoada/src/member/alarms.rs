//! Alarms: conditions that need an operator's attention, reported in `status` and metrics.

use revoada_core::MemberId;
use serde::{Deserialize, Serialize};

use super::{Member, Shared};

/// One active alarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// A stable name, such as `StateMismatch`.
    pub kind: String,
    /// Description and remedy.
    pub message: String,
}

impl Alarm {
    /// The kinds that do not come from the health model. [`Alarm::kinds`] has all.
    pub const KINDS: [&str; 5] = [
        "ChainForked",
        "DiskFull",
        "RecoveryRefused",
        "ReplicaRebuilding",
        "StateMismatch",
    ];

    pub(super) const MOST_UNHEALTHY: &str = "MostMembersUnhealthy";
    pub(super) const PATH_FAULTY: &str = "PathFaulty";

    /// Returns the kinds that [`Member::alarms`] returns.
    pub fn kinds() -> impl Iterator<Item = &'static str> {
        let causes = revoada_core::health::Cause::ALL.iter().map(|cause| cause.name());
        let kinds = Self::KINDS.into_iter().chain(causes);
        kinds.chain([Self::MOST_UNHEALTHY, Self::PATH_FAULTY])
    }

    /// Creates an alarm.
    pub fn new(kind: &str, message: String) -> Self {
        let kind = kind.to_owned();
        Self { kind, message }
    }
}

impl Member {
    /// Returns the cluster's alarms, as this member sees them.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.shared.alarms()
    }

    /// Returns why the member file is out of date, if its latest write failed. The member retries that.
    pub fn save_failure(&self) -> Option<String> {
        self.shared.trust.save_failure()
    }
}

impl Shared {
    pub(super) fn alarms(&self) -> Vec<Alarm> {
        let membership = self.trust.membership_view();
        let name = |id: &MemberId| {
            membership
                .chain()
                .member(id)
                .map_or_else(|| id.short(), |member| member.name.clone())
        };
        let mut alarms = super::health_alarms::alarms(&self.verdicts(), name);
        if let Some(proof) = &*self.faults.fork.borrow() {
            let (left, right) = (&proof.left.seal, &proof.right.seal);
            let both: Vec<String> = proof.signed_both().iter().map(name).collect();
            let message = format!(
                "block {} was sealed as both {} and {} (signers of both: [{}]), so a data directory was copied or keys \
                 were stolen: keep the proof, chain-fork.json in the data directory of {}, and save a snapshot on each replica",
                left.index,
                left.hash.short(),
                right.hash.short(),
                both.join(", "),
                name(&self.me)
            );
            alarms.push(Alarm::new("ChainForked", message));
        }
        if let Some(mismatch) = self.mismatch() {
            let outvoted: Vec<String> = mismatch.outvoted.iter().map(name).collect();
            let advice = match outvoted.as_slice() {
                [] => "no state has a majority; save a snapshot on each replica before changing anything".to_owned(),
                names => format!("check the memory and disk of {}", names.join(", ")),
            };
            let message = format!("the replicas' states differ at index {}: {advice}", mismatch.index);
            alarms.push(Alarm::new("StateMismatch", message));
        }
        let peer_states = self.gossip.peer_states().borrow().clone();
        let live = || {
            peer_states
                .iter()
                .filter(|(_, peer_state)| peer_state.liveness.is_alive())
        };
        for (id, peer_state) in live().filter(|(_, peer_state)| peer_state.heartbeat.rebuilding) {
            if peer_state.heartbeat.copied {
                let message = format!(
                    "{} started from a copy of its data directory, which may lack acknowledged writes, and does not vote \
                     until a quorum of the other voters rebuilds it: start those; if there are none, or they are lost or \
                     copies too, run `engenho recover` on a voter or standby",
                    name(id)
                );
                alarms.push(Alarm::new("ReplicaRebuilding", message));
                continue;
            }
            let loss = self.loss().filter(|_| *id == self.me);
            let cause = loss.map_or_else(String::new, |loss| format!(" ({})", loss.reason));
            let message = format!(
                "{} lost its replica{cause} and does not vote until it is rebuilt, which needs a quorum of the other voters",
                name(id)
            );
            alarms.push(Alarm::new("ReplicaRebuilding", message));
        }
        for (id, _) in live().filter(|(_, peer_state)| peer_state.heartbeat.disk_full) {
            let message = format!(
                "the disk of {} is full, so its replica takes no writes: free some space there",
                name(id)
            );
            alarms.push(Alarm::new("DiskFull", message));
        }
        let mut survivors: Vec<MemberId> = live()
            .filter_map(|(_, peer_state)| peer_state.heartbeat.refused_recovery)
            .collect();
        survivors.sort();
        survivors.dedup();
        for survivor in survivors
            .iter()
            .filter(|id| membership.chain().member(id).is_some())
            .map(name)
        {
            let message = format!(
                "{survivor} was recovered or restored while this cluster had a quorum, and now runs a separate cluster: \
                 stop it, save a snapshot of it if it took writes, and run `engenho expel {survivor}` here"
            );
            alarms.push(Alarm::new("RecoveryRefused", message));
        }
        alarms
    }
}
