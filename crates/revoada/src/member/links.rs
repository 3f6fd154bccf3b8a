//! This member's links, and the graph of all links from gossip, for the planner and for `status`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use revoada_core::MemberId;
use revoada_core::links::{Link, Links};
use revoada_mesh::{LinkPath, LinkReport};
use serde::{Deserialize, Serialize};

use super::{Member, Shared};
use crate::gossip::SMALL_CLUSTER_MAX;
use crate::gossip::links::{LinkTracker, ReportedLink};

/// Interval between measurements of this member's links.
const MEASURE_MS: u64 = 2_000;

/// The kind of path that a link takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathKind {
    /// The members exchange packets themselves.
    Direct,
    /// Another member carries the packets.
    Relayed,
}

/// The link from this member to a connected peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkStatus {
    /// The peer.
    pub member: MemberId,
    /// Direct or relayed.
    pub path: PathKind,
    /// The relay of a relayed link.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub via: Option<MemberId>,
    /// The peer's address on a direct link.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub address: Option<SocketAddr>,
    /// Smoothed round-trip time in milliseconds.
    pub rtt_ms: u64,
}

/// A relay that no other member could take over from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SoleRelay {
    /// The relay.
    pub relay: MemberId,
    /// The members that its loss would cut off, or `None` if it would end the quorum.
    pub cuts_off: Option<Vec<MemberId>>,
}

impl Member {
    /// Returns this member's links to its connected peers, sorted by id.
    pub fn links(&self) -> Vec<LinkStatus> {
        self.shared.own_links()
    }

    /// Returns the relays whose loss would cut members off or end the quorum, according to gossip.
    pub fn sole_relays(&self) -> Vec<SoleRelay> {
        let (links, membership) = (self.shared.link_graph(), self.membership_view());
        let peer_states = self.watch_peer_states().borrow().clone();
        let alive = peer_states.iter().filter(|(_, state)| state.liveness.is_alive());
        let live: BTreeSet<MemberId> = alive.map(|(id, _)| *id).collect();
        let sole = |relay: MemberId| {
            let cuts_off = links.cut_off_without(&relay, &membership.config().voters, &live);
            (cuts_off != Some(Vec::new())).then_some(SoleRelay { relay, cuts_off })
        };
        (&links.relays() & &live).into_iter().filter_map(sole).collect()
    }
}

/// Keeps this member's link report up to date.
#[derive(Default)]
pub(super) struct LinkReporter {
    tracker: LinkTracker,
    measured_ms: u64,
}

impl LinkReporter {
    /// Measures the links if that is due, and passes the relays' addresses to the mesh.
    pub(crate) fn measure(&mut self, shared: &Shared) {
        let now_ms = shared.gossip.now_ms();
        if now_ms - self.measured_ms < MEASURE_MS {
            return;
        }
        self.measured_ms = now_ms;
        let peer_states = shared.gossip.peer_states().borrow().clone();
        for own in shared.own_links() {
            let announced = peer_states.get(&own.member).map(|state| &state.announcement.addresses);
            let is_news = |address: &SocketAddr| announced.is_some_and(|all| !all.is_empty() && !all.contains(address));
            let measured = ReportedLink {
                link: Link {
                    via: own.via,
                    rtt_ms: own.rtt_ms,
                },
                address: own.address.filter(is_news),
            };
            self.tracker.observe(own.member, measured, now_ms);
        }
        let membership = shared.trust.membership_view();
        let mut members = membership.members();
        members.sort_by_key(|id| !membership.config().contains(id));
        shared.gossip.links.own.lock().links = self.tracker.report(&members);
        for (id, addresses) in shared.relay_addresses() {
            if id != shared.me {
                shared.mesh.update_addresses(id, addresses);
            }
        }
    }
}

impl Shared {
    pub(super) fn own_links(&self) -> Vec<LinkStatus> {
        let link = |link: LinkReport| {
            let (path, via, address) = match link.path {
                LinkPath::Direct { address } => (PathKind::Direct, None, Some(address)),
                LinkPath::Relayed { via } => (PathKind::Relayed, Some(via), None),
            };
            LinkStatus {
                member: link.peer,
                path,
                via,
                address,
                rtt_ms: link.rtt.as_millis() as u64,
            }
        };
        self.mesh.links().into_iter().map(link).collect()
    }

    /// Returns the current links between live members.
    pub(super) fn link_graph(&self) -> Links {
        let mut links = Links::default();
        self.update_links(&mut links);
        links
    }

    /// Updates `links` with the reports of trusted members, so that no node or witness can move a vote.
    pub(super) fn update_links(&self, links: &mut Links) {
        let received = self.gossip.links.all();
        if received.is_empty() && links.is_empty() {
            return;
        }
        let membership = self.trust.membership_view();
        let mut reports = Vec::new();
        for (from, report) in received {
            if membership.state().is_trusted(&from) && !self.is_dead(&from) {
                let current = report.links.iter().filter(|(to, _)| !self.is_dead(to));
                reports.extend(current.map(|(to, reported)| (from, *to, reported.link)));
            }
        }
        // A missing report means a direct link only for a member that is connected to all, and whose report counts.
        let is_small = membership.chain().admitted().len() <= SMALL_CLUSTER_MAX;
        let relays: BTreeSet<MemberId> = reports.iter().filter_map(|(.., link)| link.via).collect();
        let is_relayed = |id: &MemberId| reports.iter().any(|(_, to, link)| to == id && link.via.is_some());
        let mut able = self.live_members();
        able.retain(|id| {
            let is_known = membership.state().is_trusted(id) && (is_small || membership.config().contains(id));
            is_known || relays.contains(id) || (is_small && !is_relayed(id))
        });
        links.update(&reports, able, self.gossip.now_ms());
    }

    /// Returns the members that are alive.
    pub(super) fn live_members(&self) -> BTreeSet<MemberId> {
        let peer_states = self.gossip.peer_states().borrow().clone();
        let live = peer_states.iter().filter(|(_, state)| state.liveness.is_alive());
        live.map(|(id, _)| *id).collect()
    }
}
