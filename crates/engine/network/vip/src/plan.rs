//! Decides which addresses to hold and when to announce them.
//!
//! While the member confirms the desired state, the speaker holds exactly its addresses, and defends them. Otherwise it
//! takes no new address, gives up any that another host announces, and gives up all unless it reaches a majority of
//! the voters' hosts. A host that reaches that majority also hears its successor's announcements.
//!
//! A restored cluster has the addresses of its original, which may still run. Its speakers therefore probe an address,
//! and take it only while no host answers. A holder of the same epoch treats such a probe as an announcement.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::packets::{Heard, Tag};

/// Interval at which the member repeats the desired state.
pub const HEARTBEAT_INTERVAL_MS: u64 = 400;
/// Time for which a confirmed desired state stays valid.
const CONFIRMED_MS: u64 = 3 * HEARTBEAT_INTERVAL_MS;
/// Delays between announcements, since one may be lost. The last repeats, to keep the switches' tables fresh.
const ANNOUNCE_MS: [u64; 6] = [250, 250, 500, 1_000, 3_000, 30_000];
/// Minimum interval between announcements that answer another host's claim.
const DEFEND_MS: u64 = 1_000;
/// Interval between the probes of an address.
const PROBE_INTERVAL_MS: u64 = 200;
/// Probes without an answer after which an address is free.
const FREE_PROBES: u32 = 3;
/// The same for an address of another cluster, which must have the time to move it.
const ABANDONED_PROBES: u32 = 80;
/// Answers after this time come from another cluster. A predecessor in this one has let go by then.
const HANDOVER_MS: u64 = 3_000;

/// The member's message. A speaker of an adjacent release must understand it, so fields may only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DesiredState {
    /// The addresses to hold. `None` if the member cannot confirm them with a leader.
    pub addresses: Option<Vec<IpAddr>>,
    /// Addresses to give up if the state is not confirmed, because they need the member itself.
    pub need_member: Vec<IpAddr>,
    /// A TCP address on the host of each other voter.
    pub voters: Vec<SocketAddr>,
    /// The number of those that make a majority, together with this member.
    pub needed: usize,
    /// Identifies the epoch, if a restore or a recovery began it. New addresses are then probed first.
    pub restored_epoch: Option<Tag>,
}

#[derive(Debug, Default)]
struct Held {
    announced_ms: u64,
    next_ms: u64,
    announcements: usize,
}

/// An address that is taken once no other host answers for it.
#[derive(Debug)]
struct Candidate {
    since_ms: u64,
    next_ms: u64,
    probes_left: u32,
}

/// The addresses that this host holds, each with its schedule of announcements.
#[derive(Debug, Default)]
pub(crate) struct HeldAddresses {
    held: BTreeMap<IpAddr, Held>,
    candidates: BTreeMap<IpAddr, Candidate>,
    pub desired: DesiredState,
    heartbeat_ms: u64,
}

impl HeldAddresses {
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.held.keys().copied()
    }

    /// Returns whether this host holds or probes the address.
    pub(crate) fn concerns(&self, address: IpAddr) -> bool {
        self.held.contains_key(&address) || self.candidates.contains_key(&address)
    }

    pub(crate) fn apply(&mut self, desired: DesiredState, now_ms: u64) {
        if let Some(addresses) = &desired.addresses {
            self.held.retain(|address, _| addresses.contains(address));
            self.candidates.retain(|address, _| addresses.contains(address));
            for address in addresses {
                if desired.restored_epoch.is_none() {
                    self.held.entry(*address).or_default();
                } else if !self.held.contains_key(address) {
                    self.candidates.entry(*address).or_insert(Candidate {
                        since_ms: now_ms,
                        next_ms: now_ms,
                        probes_left: FREE_PROBES,
                    });
                }
            }
        }
        // A member that has just started knows less than the speaker.
        if desired.addresses.is_some() || desired.voters.len() >= desired.needed {
            self.desired = desired;
        } else {
            self.desired.addresses = None;
        }
        self.heartbeat_ms = now_ms;
    }

    pub(crate) fn is_confirmed(&self, now_ms: u64) -> bool {
        self.desired.addresses.is_some() && now_ms - self.heartbeat_ms < CONFIRMED_MS
    }

    /// Handles another host's packet about an address.
    pub(crate) fn heard(&mut self, address: IpAddr, heard: Heard, now_ms: u64) {
        match (heard, self.candidates.get_mut(&address)) {
            (Heard::Announcement(_) | Heard::Answer, Some(candidate)) => {
                let is_foreign = now_ms - candidate.since_ms > HANDOVER_MS;
                candidate.probes_left = if is_foreign { ABANDONED_PROBES } else { FREE_PROBES };
            }
            (Heard::Announcement(_), None) => self.claimed(address, now_ms),
            (Heard::Probe(tag), None) if Some(tag) == self.desired.restored_epoch => self.claimed(address, now_ms),
            (Heard::Probe(_) | Heard::Answer, _) => {}
        }
    }

    /// Takes the addresses whose probes had no answer, and returns those to probe now.
    pub(crate) fn probe(&mut self, now_ms: u64) -> Vec<IpAddr> {
        if !self.is_confirmed(now_ms) {
            return Vec::new();
        }
        let mut due = Vec::new();
        self.candidates.retain(|address, candidate| {
            if candidate.next_ms > now_ms {
                return true;
            }
            let Some(left) = candidate.probes_left.checked_sub(1) else {
                self.held.entry(*address).or_default();
                return false;
            };
            candidate.probes_left = left;
            candidate.next_ms = now_ms + PROBE_INTERVAL_MS;
            due.push(*address);
            true
        });
        due
    }

    fn claimed(&mut self, address: IpAddr, now_ms: u64) {
        if !self.is_confirmed(now_ms) {
            self.held.remove(&address);
        } else if let Some(held) = self.held.get_mut(&address) {
            held.next_ms = held.next_ms.min(held.announced_ms + DEFEND_MS);
        }
    }

    /// Handles the result of a probe of the voters' hosts.
    pub(crate) fn probed(&mut self, reached: usize, now_ms: u64) {
        if !self.is_confirmed(now_ms) && reached < self.desired.needed {
            self.held.clear();
        }
    }

    /// Returns the addresses to announce now, and drops those that need a member that has gone silent.
    pub(crate) fn tick(&mut self, now_ms: u64) -> Vec<IpAddr> {
        if now_ms - self.heartbeat_ms >= CONFIRMED_MS {
            self.held
                .retain(|address, _| !self.desired.need_member.contains(address));
        }
        let is_confirmed = self.is_confirmed(now_ms);
        let due = self
            .held
            .iter_mut()
            .filter(|(_, held)| is_confirmed && held.next_ms <= now_ms);
        let announce = |(address, held): (&IpAddr, &mut Held)| {
            held.next_ms = now_ms + ANNOUNCE_MS[held.announcements.min(ANNOUNCE_MS.len() - 1)];
            (held.announced_ms, held.announcements) = (now_ms, held.announcements + 1);
            *address
        };
        due.map(announce).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 80));
    const API: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 90));

    fn holding() -> HeldAddresses {
        let mut held = HeldAddresses::default();
        let desired = DesiredState {
            addresses: Some(vec![WEB, API]),
            need_member: vec![API],
            voters: vec![([192, 0, 2, 2], 6443).into(), ([192, 0, 2, 3], 6443).into()],
            needed: 1,
            restored_epoch: None,
        };
        held.apply(desired, 0);
        assert_eq!(held.tick(0), [WEB, API]);
        held
    }

    const EPOCH: Tag = [7; 6];

    /// Runs a restored cluster's speaker for a minute, and returns the time at which it takes [`WEB`].
    fn taken_at(held: &mut HeldAddresses, is_answered: impl Fn(u64) -> bool) -> Option<u64> {
        let desired = DesiredState {
            addresses: Some(vec![WEB]),
            restored_epoch: Some(EPOCH),
            ..DesiredState::default()
        };
        (0..60_000).step_by(250).find(|now_ms| {
            held.apply(desired.clone(), *now_ms);
            if held.probe(*now_ms) == [WEB] && is_answered(*now_ms) {
                held.heard(WEB, Heard::Answer, *now_ms);
            }
            held.tick(*now_ms) == [WEB]
        })
    }

    #[test]
    fn restored_cluster_takes_only_an_address_that_no_host_answers_for() {
        let taken = |is_answered: fn(u64) -> bool| taken_at(&mut HeldAddresses::default(), is_answered);
        assert_eq!(taken(|_| false), Some(750));
        assert_eq!(taken(|now_ms| now_ms == 0), Some(1_000));
        assert_eq!(taken(|_| true), None);
        // The live cluster moves the address, or is switched off.
        assert_eq!(taken(|now_ms| !(10_000..26_000).contains(&now_ms)), None);
        assert_eq!(taken(|now_ms| now_ms <= 10_000), Some(30_250));
    }

    #[test]
    fn unconfirmed_holder_yields_only_to_probes_of_its_own_epoch() {
        let mut held = HeldAddresses::default();
        taken_at(&mut held, |_| false).unwrap();
        held.heard(WEB, Heard::Probe([8; 6]), 5_000);
        assert_eq!(held.addresses().count(), 1);
        held.heard(WEB, Heard::Probe(EPOCH), 5_000);
        assert_eq!(held.addresses().count(), 0);
    }

    #[test]
    fn confirmed_addresses_are_defended() {
        let mut held = holding();
        held.claimed(WEB, 100);
        held.probed(0, 100);
        assert_eq!((held.tick(100).len(), held.tick(300).len()), (0, 2));
    }

    #[test]
    fn unconfirmed_addresses_are_kept_in_silence_until_claimed_or_cut_off() {
        let mut held = holding();
        held.probed(1, 5_000);
        assert!(held.tick(5_000).is_empty());
        assert_eq!(Vec::from_iter(held.addresses()), [WEB]);
        held.claimed(WEB, 5_000);
        assert_eq!(held.addresses().count(), 0);

        let mut held = holding();
        held.apply(
            DesiredState {
                needed: 1,
                ..DesiredState::default()
            },
            100,
        );
        assert_eq!(held.desired.voters.len(), 2);
        held.probed(0, 200);
        assert_eq!(held.addresses().count(), 0);
    }
}
