//! Summary of `--pod-encryption` across members, for `engenho status`.

use engenho_admin::api::PodEncryption;
use engenho_member::announce::Extra;
use revoada::Member;

/// Returns which members that run pods announce encryption, or `None` if none does.
pub fn summary(member: &Member) -> Option<PodEncryption> {
    let (known, everyone) = (member.known(), member.watch_everyone().borrow().clone());
    let mut summary = PodEncryption::default();
    for (id, admitted) in known.chain().admitted() {
        let extra = everyone.get(id).map(|heard| Extra::of(&heard.announcement));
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
