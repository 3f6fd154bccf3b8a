//! Collection of the cluster's findings: those in this member's registry, and those that only another member knows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_host::announce::NodeAnnouncement;
use foundation::finding::{Finding, Severity};
use futures_util::future::join_all;
use revoada::{Member, PeerStates};
use revoada_core::view::Liveness;
use revoada_core::{Class, MemberId};

use crate::plan::Reported;
use crate::service::{ListOwn, NotifierSetup, OWN_MAX};

pub(crate) const CALL_DEADLINE: Duration = Duration::from_secs(2);
/// Time after a member's start in which its findings may still be missing.
pub(crate) const WARM_UP_MS: u64 = 15_000;
/// Number of findings that a member of another class than control may report.
const NODE_FINDINGS_MAX: usize = 8;

pub(crate) fn is_dead(liveness: Liveness) -> bool {
    matches!(liveness, Liveness::Dead { .. } | Liveness::Unknown)
}

pub(crate) fn dead_members(peers: &PeerStates) -> Vec<MemberId> {
    let dead = peers.iter().filter(|(_, peer)| is_dead(peer.liveness));
    dead.map(|(id, _)| *id).collect()
}

/// Returns the digests that live members, including this one, announce for their own findings.
pub(crate) fn digests(member: &Member) -> BTreeMap<MemberId, String> {
    let states = member.watch_peer_states().borrow().clone();
    let live = states.iter().filter(|(_, state)| !is_dead(state.liveness));
    live.filter_map(|(id, state)| Some((*id, NodeAnnouncement::of(&state.announcement).findings?)))
        .collect()
}

/// The findings of all members at one moment.
pub(crate) struct Collected {
    pub findings: Vec<Reported>,
    /// The members whose own findings are unknown.
    pub silent: BTreeSet<String>,
}

/// Asks a member for its own findings only after its digest has changed.
#[derive(Default)]
pub(crate) struct Collector {
    /// The own findings of other members, with the digest that they announced.
    of_peers: BTreeMap<MemberId, (String, Vec<Finding>)>,
}

impl Collector {
    /// Returns `None` if a check has panicked.
    pub(crate) async fn collect(&mut self, setup: &NotifierSetup) -> Option<Collected> {
        let member = &setup.member;
        let mut stale = digests(member);
        stale.remove(&member.id());
        self.of_peers.retain(|id, _| stale.contains_key(id));
        stale.retain(|id, digest| self.of_peers.get(id).is_none_or(|(known, _)| *known != *digest));
        let calls = Vec::from_iter(stale.keys().map(|id| member.request(*id, &ListOwn, CALL_DEADLINE)));
        let answers = join_all(calls).await;

        let view = member.membership_view();
        let name = |id: &MemberId| view.chain().member(id).map(|admitted| admitted.name.clone());
        let states = member.watch_peer_states().borrow().clone();
        let is_back =
            |liveness| matches!(liveness, Liveness::Alive { since_ms } if member.now_ms() >= since_ms + WARM_UP_MS);
        let silent = states
            .iter()
            .filter(|(id, state)| **id != member.id() && !is_back(state.liveness));
        let mut silent = Vec::from_iter(silent.map(|(id, _)| *id));
        for ((id, digest), answer) in stale.into_iter().zip(answers) {
            let Ok(mut own) = answer else {
                silent.push(id);
                continue;
            };
            own.truncate(OWN_MAX);
            // A node is less trusted, and speaks only for itself.
            if view.chain().class(&id) != Some(Class::Control) {
                let name = name(&id).unwrap_or_default();
                let limit = |finding: Finding| Finding {
                    severity: finding.severity.min(Severity::Warning),
                    ..finding.about_member(&name)
                };
                own = Vec::from_iter(own.into_iter().take(NODE_FINDINGS_MAX).map(limit));
            }
            self.of_peers.insert(id, (digest, own));
        }
        // The checks may decode stored objects.
        let registry = Arc::clone(&setup.findings);
        let all = tokio::task::spawn_blocking(move || registry.all()).await.ok()?;
        let mut findings = Vec::from_iter(all.into_iter().map(|finding| (finding, None)));
        let own = setup.findings.own().into_iter().filter(Finding::needs_person);
        findings.extend(own.map(|finding| (finding, Some(setup.name.clone()))));
        for (id, (_, own)) in &self.of_peers {
            findings.extend(own.iter().map(|finding| (finding.clone(), name(id))));
        }
        Some(Collected {
            findings,
            silent: silent.iter().filter_map(name).collect(),
        })
    }
}
