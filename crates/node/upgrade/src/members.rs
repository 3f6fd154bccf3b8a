//! The members as a rolling restart sees them, and its order. Upgrades and reboots share it.

use engenho_member::announce::NodeAnnouncement;
use revoada::Member;
use revoada_core::chain::AdmittedMember;
use revoada_core::{MemberId, Role};

/// One member as the leader sees it.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// The member.
    pub id: MemberId,
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// True if the member is alive, serves the API, and has a replica if its role requires one.
    pub is_healthy: bool,
    /// CPU architecture: `None` if the member opted out of upgrades, empty if unknown.
    pub architecture: Option<String>,
}

impl Candidate {
    /// Returns the key of the order of restarts: workers, standbys, voters, and the leader last.
    pub fn order(&self, leader: MemberId) -> (bool, bool, bool, MemberId) {
        (self.id == leader, self.role.votes(), self.role.is_replica(), self.id)
    }
}

/// Returns all members.
pub fn candidates(member: &Member) -> Vec<Candidate> {
    let view = member.membership_view();
    let peer_states = member.watch_peer_states().borrow().clone();
    let health = member.health();
    let candidate = |(id, admitted): (&MemberId, &AdmittedMember)| {
        let peer_state = peer_states.get(id);
        let role = view.role(id).unwrap_or(admitted.role);
        let extra = peer_state
            .map(|peer_state| NodeAnnouncement::of(&peer_state.announcement))
            .unwrap_or_default();
        Candidate {
            id: *id,
            name: admitted.name.clone(),
            role,
            is_healthy: peer_state.is_some_and(|peer_state| {
                let heartbeat = &peer_state.heartbeat;
                let has_replica =
                    !role.is_replica() || (heartbeat.replica && !heartbeat.rebuilding && health.can_serve(id));
                peer_state.liveness.is_alive() && (heartbeat.api_ready || admitted.witness) && has_replica
            }),
            architecture: (!extra.no_self_upgrade).then_some(extra.architecture),
        }
    };
    view.chain().admitted().iter().map(candidate).collect()
}

/// Returns a member whose ill health keeps `next` from restarting: itself, a voter, or one that is `done`.
pub fn unhealthy<'a>(members: &'a [Candidate], next: MemberId, done: &[MemberId]) -> Option<&'a Candidate> {
    let matters = |other: &&Candidate| other.id == next || other.role.votes() || done.contains(&other.id);
    members.iter().filter(matters).find(|other| !other.is_healthy)
}

/// Returns whether the leader must transfer leadership before `next` restarts.
pub fn must_hand_over(members: &[Candidate], next: MemberId, leader: MemberId) -> bool {
    next == leader && (members.iter()).any(|other| other.id != leader && other.role == Role::Voter)
}
