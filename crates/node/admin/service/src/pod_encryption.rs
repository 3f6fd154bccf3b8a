//! Summary of `--pod-encryption` across members, for `engenho status`.

use engenho_admin::api::PodEncryption;
use engenho_member::announce::NodeAnnouncement;
use revoada::Member;

/// Groups the members that run pods by whether they announce encryption. Returns `None` if none does.
pub fn summary(member: &Member) -> Option<PodEncryption> {
    let (view, peer_states) = (member.membership_view(), member.watch_peer_states().borrow().clone());
    let mut summary = PodEncryption::default();
    for (id, admitted) in view.chain().admitted() {
        let extra = peer_states
            .get(id)
            .map(|peer_state| NodeAnnouncement::of(&peer_state.announcement));
        match extra.filter(|extra| extra.agent.is_some()).map(|extra| extra.pod_key) {
            Some(Some(_)) => summary.on.push(admitted.name.clone()),
            Some(None) => summary.off.push(admitted.name.clone()),
            None => {}
        }
    }
    summary.on.sort();
    summary.off.sort();
    (!summary.on.is_empty()).then_some(summary)
}
