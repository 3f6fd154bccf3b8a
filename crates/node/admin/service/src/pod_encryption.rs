//! Summary of `--pod-encryption` across members, for `engenho status` and `engenho upgrade finalize`.

use engenho_admin::api::PodEncryption;
use engenho_member::announce::NodeAnnouncement;
use revoada::{AdminError, Member};
use revoada_core::format::{CUSTODY, has_custody};

/// Groups the members that run pods by whether they announce encryption. Returns `None` if none does.
pub(crate) fn summary(member: &Member) -> Option<PodEncryption> {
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
pub(crate) fn check_finalize(member: &Member) -> Result<(), AdminError> {
    let view = member.membership_view();
    if has_custody(view.state().level()) {
        return Ok(());
    }
    let states = member.watch_peer_states().borrow().clone();
    let nodes = view.chain().admitted().iter().filter_map(|(id, admitted)| {
        let state = states.get(id)?;
        let extra = NodeAnnouncement::of(&state.announcement);
        // An older release does not say what it would do, and the level does not rise beside it.
        let is_known = state.heartbeat.levels.contains(CUSTODY);
        (is_known && extra.agent.is_some()).then_some((admitted.name.as_str(), extra))
    });
    obstacle(&Vec::from_iter(nodes)).map_or(Ok(()), |reason| Err(AdminError::Refused(reason)))
}

/// Returns the reason that the pods of these nodes would stop reaching each other at the level of encryption.
fn obstacle(nodes: &[(&str, NodeAnnouncement)]) -> Option<String> {
    if nodes.len() < 2 {
        return None;
    }
    let first_with_key = |has_key: bool| {
        let mut nodes = nodes.iter();
        nodes.find(|(_, extra)| extra.pod_key_at(CUSTODY).is_some() == has_key)
    };
    if let Some(((on, _), (off, _))) = first_with_key(true).zip(first_with_key(false)) {
        return Some(format!(
            "finalizing turns pod encryption on for {on}, but {off} has it off, so their pods could not reach each \
             other: run `engenho config set pod-encryption on` or `off` first"
        ));
    }
    nodes.iter().find_map(|(name, extra)| {
        let obstacle = extra.encryption_obstacle.as_ref()?;
        Some(format!(
            "finalizing turns pod encryption on, but {name} is not ready for that: {obstacle}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finalize_needs_all_nodes_to_encrypt_or_none() {
        let off = || ("off", NodeAnnouncement::default());
        let unset = |obstacle: Option<&str>| {
            let extra = NodeAnnouncement {
                default_pod_key: Some(Default::default()),
                encryption_obstacle: obstacle.map(str::to_owned),
                ..NodeAnnouncement::default()
            };
            ("unset", extra)
        };
        assert_eq!(obstacle(&[off(), off()]), None);
        assert_eq!(obstacle(&[unset(None), unset(None)]), None);
        assert_eq!(obstacle(&[unset(Some("no tun"))]), None);
        let mixed = obstacle(&[off(), unset(None)]).unwrap();
        assert!(mixed.contains("on for unset, but off has it off"), "{mixed}");
        let unready = obstacle(&[unset(None), unset(Some("no tun"))]).unwrap();
        assert!(unready.ends_with("no tun"), "{unready}");
    }
}
