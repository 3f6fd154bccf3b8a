//! The model's view of the members, from the chain and from gossip.

use std::collections::BTreeSet;

use engenho_content::Reference;
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::member_name;
use engenho_survival::{Machine, Presence, SoleRelay, Traffic};
use revoada::Member;
use revoada::member::MemberStatus;
use revoada_core::{Class, MemberId};

use super::Members;

/// Returns all members, with their IDs, without their images.
pub(super) fn list(member: &Member) -> Vec<(MemberId, Machine)> {
    let view = member.membership_view();
    let peers = member.watch_peer_states().borrow().clone();
    let health = member.health();
    let relays = member.sole_relays();
    let transition = view.state().in_flight().map(|transition| &transition.spec);
    let machine = |status: MemberStatus| {
        let id = status.id;
        let peer = peers.get(&id);
        let extra = peer
            .map(|it| NodeAnnouncement::of(&it.announcement))
            .unwrap_or_default();
        let traffic = extra.traffic.unwrap_or_default();
        let is_control = status.class == Class::Control;
        let relay = relays
            .iter()
            .find(|sole| sole.relay == id)
            .map(|sole| match &sole.cuts_off {
                Some(ids) => SoleRelay::CutsOff(ids.iter().map(|id| member_name(member, id)).collect()),
                None => SoleRelay::EndsQuorum,
            });
        let machine = Machine {
            presence: match status.state.as_str() {
                "alive" => Presence::Up,
                "dead" => Presence::Dead,
                _ => Presence::Suspect,
            },
            has_replica: health.can_serve(&id)
                && peer.is_some_and(|it| it.heartbeat.replica && !it.heartbeat.rebuilding && !it.heartbeat.disk_full),
            is_degraded: health.is_degraded(&id),
            may_vote: is_control && matches!(status.hold.as_deref(), None | Some("voter")),
            is_drained: status.class != Class::Node && status.hold.as_deref() == Some("drained"),
            is_changing_vote: transition
                .is_some_and(|it| it.member == id && it.from.votes() != it.to.votes() || it.replaces == Some(id)),
            relay,
            sole_images: None,
            traffic: Traffic {
                networks: traffic.networks.iter().filter_map(|it| it.parse().ok()).collect(),
                serves_api_at: traffic.serves_api_at.filter(|_| is_control),
                serves_gateways: traffic.gateway && is_control,
                serves_services: extra.agent.is_some(),
            },
            role: status.role,
            name: status.name,
        };
        (id, machine)
    };
    member.status().members.into_iter().map(machine).collect()
}

/// Returns whether a member that is up runs 0.4.0, which may have a copy of any image without reporting it.
pub(super) fn has_unreported_images(member: &Member) -> bool {
    let view = member.membership_view();
    let peers = member.watch_peer_states().borrow().clone();
    peers.iter().any(|(id, peer)| {
        let is_older = peer.heartbeat.levels.predates_custody();
        is_older && peer.liveness.is_alive() && view.chain().class(id).is_some_and(|class| class != Class::Witness)
    })
}

/// Gives each member those of the `needed` images of which it has the only copy that is up.
pub(super) fn with_images(all: &Members, needed: &BTreeSet<String>) -> Vec<Machine> {
    let members = &all.machines;
    let imported = &all.imported;
    let up = members.iter().filter(|(_, machine)| machine.presence == Presence::Up);
    let up = BTreeSet::from_iter(up.map(|(id, _)| *id));
    let qualified = needed
        .iter()
        .filter_map(|it| Some((it, it.parse::<Reference>().ok()?.to_string())));
    let qualified = Vec::from_iter(qualified);
    let machine = |(id, machine): &(MemberId, Machine)| {
        let sole = imported
            .images
            .iter()
            .filter(|image| image.holders.intersection(&up).eq([id]));
        let sole = BTreeSet::from_iter(sole.flat_map(|image| &image.references));
        let names = qualified.iter().filter(|(_, reference)| sole.contains(reference));
        let names = BTreeSet::from_iter(names.map(|(name, _)| (*name).clone()));
        let is_known = !imported.unknown.contains(id) && (names.is_empty() || !all.has_unreported_images);
        Machine {
            sole_images: is_known.then_some(names),
            ..machine.clone()
        }
    };
    members.iter().map(machine).collect()
}
