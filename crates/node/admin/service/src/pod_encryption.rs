//! Summary of `--pod-encryption` across members, for `engenho status` and `engenho upgrade finalize`.

use engenho_admin::api::PodEncryption;
use engenho_member::announce::{NodeAnnouncement, POD_ENCRYPTION_LEVEL};
use revoada::{AdminError, Member};

/// Groups the members that run pods by whether they announce encryption. Returns `None` if none does.
pub fn summary(member: &Member) -> Option<PodEncryption> {
    let (view, peer_states) = (member.membership_view(), member.watch_peer_states().borrow().clone());
    let mut summary = PodEncryption::default();
    for (id, admitted) in view.chain().admitted() {
        let extra = peer_states
            .get(id)
            .map(|peer_state| NodeAnnouncement::of(&peer_state.announcement));
        let extra = extra.filter(|extra| extra.agent.is_some());
        match extra.map(|extra| extra.pod_key_at(view.state().level()).is_some()) {
            Some(true) => summary.on.push(admitted.name.clone()),
            Some(false) => summary.off.push(admitted.name.clone()),
            None => {}
        }
    }
    summary.on.sort();
    summary.off.sort();
    (!summary.on.is_empty()).then_some(summary)
}

/// Refuses to raise the format level if the encryption that this turns on would break pod traffic between members.
pub fn check_finalize(member: &Member) -> Result<(), AdminError> {
    let view = member.membership_view();
    if view.state().level() >= POD_ENCRYPTION_LEVEL {
        return Ok(());
    }
    let states = member.watch_peer_states().borrow().clone();
    let nodes = view.chain().admitted().iter().filter_map(|(id, admitted)| {
        let extra = NodeAnnouncement::of(&states.get(id)?.announcement);
        extra
            .agent
            .is_some()
            .then_some((&admitted.name, extra.encryption_obstacle))
    });
    let nodes = Vec::from_iter(nodes);
    match nodes
        .iter()
        .find_map(|(name, obstacle)| Some((name, obstacle.as_ref()?)))
    {
        Some((name, obstacle)) if nodes.len() > 1 => Err(AdminError::Refused(format!(
            "finalizing turns pod encryption on, but {name} is not ready for that: {obstacle}"
        ))),
        _ => Ok(()),
    }
}
