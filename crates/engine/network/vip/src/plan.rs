//! Decides which addresses to hold and when to announce them.
//!
//! While the member confirms its orders, the keeper holds exactly those addresses, and defends them. Otherwise it takes no
//! new address, gives up any that another host announces, and gives up all unless it reaches a majority of the voters'
//! hosts. A host that reaches that majority also hears its successor's announcements.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// Interval at which the member repeats its orders.
pub const ORDERS_INTERVAL_MS: u64 = 400;
/// Time for which confirmed orders stay valid.
const CONFIRMED_MS: u64 = 3 * ORDERS_INTERVAL_MS;
/// Delays between announcements, since one may be lost. The last repeats, to keep the switches' tables fresh.
const ANNOUNCE_MS: [u64; 6] = [250, 250, 500, 1_000, 3_000, 30_000];
/// Minimum interval between announcements that answer another host's claim.
const DEFEND_MS: u64 = 1_000;

/// The member's instructions. A keeper of an adjacent release must understand them, so fields may only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Orders {
    /// The addresses to hold. `None` if the member cannot confirm them with a leader.
    pub addresses: Option<Vec<IpAddr>>,
    /// Addresses to give up if the orders are not confirmed, because they need the member itself.
    pub need_member: Vec<IpAddr>,
    /// A TCP address on the host of each other voter.
    pub voters: Vec<SocketAddr>,
    /// The number of those that make a majority, together with this member.
    pub needed: usize,
}

#[derive(Debug, Default)]
struct Held {
    announced_ms: u64,
    next_ms: u64,
    announcements: usize,
}

#[derive(Debug, Default)]
pub struct Holdings {
    held: BTreeMap<IpAddr, Held>,
    pub orders: Orders,
    ordered_ms: u64,
}

impl Holdings {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.held.keys().copied()
    }

    pub fn order(&mut self, orders: Orders, now_ms: u64) {
        if let Some(addresses) = &orders.addresses {
            self.held.retain(|address, _| addresses.contains(address));
            for address in addresses {
                self.held.entry(*address).or_default();
            }
        }
        // A member that has just started knows less than the keeper.
        if orders.addresses.is_some() || orders.voters.len() >= orders.needed {
            self.orders = orders;
        } else {
            self.orders.addresses = None;
        }
        self.ordered_ms = now_ms;
    }

    pub fn is_confirmed(&self, now_ms: u64) -> bool {
        self.orders.addresses.is_some() && now_ms - self.ordered_ms < CONFIRMED_MS
    }

    /// Handles another host's announcement of an address.
    pub fn claimed(&mut self, address: IpAddr, now_ms: u64) {
        if !self.is_confirmed(now_ms) {
            self.held.remove(&address);
        } else if let Some(held) = self.held.get_mut(&address) {
            held.next_ms = held.next_ms.min(held.announced_ms + DEFEND_MS);
        }
    }

    /// Handles the result of a probe of the voters' hosts.
    pub fn probed(&mut self, reached: usize, now_ms: u64) {
        if !self.is_confirmed(now_ms) && reached < self.orders.needed {
            self.held.clear();
        }
    }

    /// Returns the addresses to announce now, and drops those that need a member that has gone silent.
    pub fn tick(&mut self, now_ms: u64) -> Vec<IpAddr> {
        if now_ms - self.ordered_ms >= CONFIRMED_MS {
            self.held
                .retain(|address, _| !self.orders.need_member.contains(address));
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

    fn holding() -> Holdings {
        let mut holdings = Holdings::default();
        let orders = Orders {
            addresses: Some(vec![WEB, API]),
            need_member: vec![API],
            voters: vec![([192, 0, 2, 2], 6443).into(), ([192, 0, 2, 3], 6443).into()],
            needed: 1,
        };
        holdings.order(orders, 0);
        assert_eq!(holdings.tick(0), [WEB, API]);
        holdings
    }

    #[test]
    fn confirmed_addresses_are_defended() {
        let mut holdings = holding();
        holdings.claimed(WEB, 100);
        holdings.probed(0, 100);
        assert_eq!((holdings.tick(100).len(), holdings.tick(300).len()), (0, 2));
    }

    #[test]
    fn unconfirmed_addresses_are_kept_in_silence_until_claimed_or_cut_off() {
        let mut holdings = holding();
        holdings.probed(1, 5_000);
        assert!(holdings.tick(5_000).is_empty());
        assert_eq!(Vec::from_iter(holdings.addresses()), [WEB]);
        holdings.claimed(WEB, 5_000);
        assert_eq!(holdings.addresses().count(), 0);

        let mut holdings = holding();
        holdings.order(
            Orders {
                needed: 1,
                ..Orders::default()
            },
            100,
        );
        assert_eq!(holdings.orders.voters.len(), 2);
        holdings.probed(0, 200);
        assert_eq!(holdings.addresses().count(), 0);
    }
}
