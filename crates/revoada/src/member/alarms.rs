//! Alarms: conditions that need an operator's attention, reported in `status` and metrics.

use foundation::finding::Finding;
use revoada_core::MemberId;

use super::{Member, Shared};

impl Member {
    /// Returns the cluster's alarms, as this member sees them.
    pub fn findings(&self) -> Vec<Finding> {
        self.shared.alarms()
    }

    /// Returns why the member file is out of date, if its latest write failed. The member retries that.
    pub fn save_failure(&self) -> Option<String> {
        self.shared.trust.save_failure()
    }
}

impl Shared {
    fn alarms(&self) -> Vec<Finding> {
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
                 were stolen",
                left.index,
                left.hash.short(),
                right.hash.short(),
                both.join(", ")
            );
            let remedy = format!(
                "keep the proof, chain-fork.json in the data directory of {}, and save a snapshot on each replica",
                name(&self.me)
            );
            alarms.push(Finding::alarm("ChainForked", message, remedy).about_cluster());
        }
        if let Some(mismatch) = self.mismatch() {
            let outvoted: Vec<String> = mismatch.outvoted.iter().map(name).collect();
            let advice = match outvoted.as_slice() {
                [] => "no state has a majority; save a snapshot on each replica before changing anything".to_owned(),
                names => format!("check the memory and disk of {}", names.join(", ")),
            };
            let message = format!("the replicas' states differ at index {}", mismatch.index);
            alarms.push(Finding::alarm("StateMismatch", message, advice).about_cluster());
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
                     until a quorum of the other voters rebuilds it",
                    name(id)
                );
                let remedy = "start those; if there are none, or they are lost or copies too, run `engenho recover` on a \
                              voter or standby";
                alarms.push(Finding::alarm("ReplicaRebuilding", message, remedy).about_member(&name(id)));
                continue;
            }
            let loss = self.loss().filter(|_| *id == self.me);
            let cause = loss.map_or_else(String::new, |loss| format!(" ({})", loss.reason));
            let message = format!(
                "{} lost its replica{cause} and does not vote until it is rebuilt, which needs a quorum of the other voters",
                name(id)
            );
            alarms.push(Finding::alarm("ReplicaRebuilding", message, "").about_member(&name(id)));
        }
        for (id, _) in live().filter(|(_, peer_state)| peer_state.heartbeat.disk_full) {
            let message = format!("the disk of {} is full, so its replica takes no writes", name(id));
            alarms.push(Finding::alarm("DiskFull", message, "free some space there").about_member(&name(id)));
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
                "{survivor} was recovered or restored while this cluster had a quorum, and now runs a separate cluster"
            );
            let remedy =
                format!("stop it, save a snapshot of it if it took writes, and run `engenho expel {survivor}` here");
            alarms.push(Finding::alarm("RecoveryRefused", message, remedy).about_member(&survivor));
        }
        alarms
    }
}
