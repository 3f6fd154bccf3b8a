//! The address book: address hints for each member, with their source and last successful use.
//!
//! An address is never trusted; the peer's key is verified in the handshake. The number of members and of addresses per
//! member is limited, and the oldest hints are evicted first.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use revoada_core::MemberId;
use serde::{Deserialize, Serialize};

/// Maximum number of addresses per member.
pub const ADDRESSES_PER_MEMBER_MAX: usize = 16;
/// Maximum number of members.
pub const MEMBERS_MAX: usize = 4096;
/// Maximum size of a stored address book.
pub const JSON_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The source of an address hint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum AddressSource {
    /// A ticket or the configuration.
    Given,
    /// The member's own hello at the start of a connection.
    Hello,
    /// Gossip or replicated state.
    Gossip,
    /// A multicast beacon.
    Beacon,
    /// The source address of a connection.
    Observed,
}

/// One address hint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AddressEntry {
    /// The address.
    pub address: SocketAddr,
    /// The latest source of the hint.
    pub source: AddressSource,
    /// Time of the latest report, in milliseconds since the Unix epoch. 0 after another key answered at the address.
    pub seen: u64,
    /// Time of the last successful connection to the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_success: Option<u64>,
}

impl AddressEntry {
    fn rank(&self) -> u64 {
        self.seen.max(self.last_success.unwrap_or(0))
    }

    /// Returns true if only hole punching has found the address.
    fn is_punched(&self) -> bool {
        self.source == AddressSource::Observed && self.last_success.is_none() && self.seen > 0
    }
}

/// Error loading a stored address book.
#[derive(Debug, thiserror::Error)]
pub enum AddressBookError {
    /// The file exceeds [`JSON_BYTES_MAX`].
    #[error("the address book has {bytes} bytes, the limit is {JSON_BYTES_MAX}: delete it; peers are rediscovered")]
    TooLarge {
        /// Size in bytes.
        bytes: usize,
    },
    /// The file is not a valid address book.
    #[error("not an address book: {0}")]
    Json(#[from] serde_json::Error),
    /// The file has an unsupported version.
    #[error("the address book has version {version}, want 1")]
    Version {
        /// The version found.
        version: u32,
    },
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    members: BTreeMap<MemberId, Vec<AddressEntry>>,
}

/// Known addresses by member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressBook {
    members: BTreeMap<MemberId, Vec<AddressEntry>>,
}

impl AddressBook {
    /// Adds or refreshes a hint, and returns true if the address is new. Addresses that cannot be dialled are ignored.
    pub fn add(&mut self, member: MemberId, address: SocketAddr, source: AddressSource, now_ms: u64) -> bool {
        let Some(address) = usable(address) else { return false };
        if !self.members.contains_key(&member) && self.members.len() >= MEMBERS_MAX {
            self.drop_oldest_member();
        }
        let entries = self.members.entry(member).or_default();
        if let Some(entry) = entries.iter_mut().find(|entry| entry.address == address) {
            // An observed source address does not override a source that the member itself reported.
            if source != AddressSource::Observed {
                entry.source = source;
            }
            entry.seen = now_ms;
            return false;
        }
        if entries.len() >= ADDRESSES_PER_MEMBER_MAX
            && let Some(oldest) = entries
                .iter()
                .enumerate()
                .min_by_key(|(_, entry)| entry.rank())
                .map(|(index, _)| index)
        {
            entries.swap_remove(oldest);
        }
        entries.push(AddressEntry {
            address,
            source,
            seen: now_ms,
            last_success: None,
        });
        true
    }

    /// Records a successful connection to the address.
    pub fn succeeded(&mut self, member: MemberId, address: SocketAddr, now_ms: u64) {
        self.add(member, address, AddressSource::Observed, now_ms);
        if let Some(entry) = self.find(member, address) {
            entry.last_success = Some(now_ms);
        }
    }

    /// Records the address that hole punching has found, in place of the last one. Returns true if it is new.
    pub(crate) fn punched(&mut self, member: MemberId, address: SocketAddr, now_ms: u64) -> bool {
        if let Some(entries) = self.members.get_mut(&member) {
            entries.retain(|entry| !entry.is_punched() || entry.address == address);
        }
        self.add(member, address, AddressSource::Observed, now_ms)
    }

    /// Records that another key answered at the address, which is then tried last.
    pub fn wrong_key(&mut self, member: MemberId, address: SocketAddr) {
        if let Some(entry) = self.find(member, address) {
            entry.seen = 0;
            entry.last_success = None;
        }
    }

    /// Returns a member's addresses, most recently seen or successful first.
    pub fn candidates(&self, member: MemberId) -> Vec<SocketAddr> {
        let mut entries: Vec<&AddressEntry> = self.members.get(&member).into_iter().flatten().collect();
        entries.sort_by_key(|entry| (std::cmp::Reverse(entry.rank()), entry.address));
        entries.into_iter().map(|entry| entry.address).collect()
    }

    /// Returns the order of a dial, which tries only the first few. The last successful address and the given ones follow
    /// the best candidate, because a member behind NAT keeps announcing addresses that do not work.
    ///
    /// A punched address may be a forwarded port, but a dial to any other spoils hole punching. It is the last resort.
    pub(crate) fn dial_order(&self, member: MemberId, is_last_resort: bool) -> Vec<SocketAddr> {
        let entries = self.entries(member).iter();
        let punched = entries.clone().find(|entry| entry.is_punched());
        let successful = entries.clone().filter(|entry| entry.last_success.is_some());
        let last = successful.max_by_key(|entry| entry.last_success);
        let mut given: Vec<_> = entries
            .filter(|entry| entry.source == AddressSource::Given && entry.seen > 0)
            .collect();
        given.sort_by_key(|entry| std::cmp::Reverse(entry.seen));
        let early: Vec<_> = last
            .into_iter()
            .chain(punched)
            .chain(given)
            .take(4)
            .map(|entry| entry.address)
            .collect();
        let mut addresses = self.candidates(member);
        if !is_last_resort && addresses.len() > 1 {
            addresses.retain(|address| punched.is_none_or(|punched| punched.address != *address));
        }
        if let Some(rest) = addresses.get_mut(1..) {
            rest.sort_by_key(|address| !early.contains(address));
        }
        addresses
    }

    /// Returns true if the address was announced or given, and not only seen as the source of a connection.
    pub(crate) fn is_announced(&self, member: MemberId, address: SocketAddr) -> bool {
        let mut entries = self.entries(member).iter();
        entries.any(|entry| entry.address == address && entry.source != AddressSource::Observed)
    }

    /// Returns the members that may have an open port, the most likely first, and then by id.
    pub(crate) fn public_members(&self) -> Vec<MemberId> {
        let rank = |entry: &AddressEntry| {
            let (ip, has_worked) = (entry.address.ip(), entry.last_success.is_some());
            match entry.source {
                AddressSource::Observed | AddressSource::Beacon => None,
                // A given address is entered for every member.
                AddressSource::Given if !has_worked => None,
                // Every home has global IPv6 addresses, usually behind a firewall.
                _ if is_global(ip) && (ip.is_ipv4() || has_worked) => Some(0),
                _ if has_worked => Some(1),
                _ => is_global(ip).then_some(2),
            }
        };
        let members = self.members.iter();
        let mut ranked: Vec<_> = members
            .filter_map(|(id, entries)| Some((entries.iter().filter_map(rank).min()?, *id)))
            .collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns all hints for a member.
    pub fn entries(&self, member: MemberId) -> &[AddressEntry] {
        self.members.get(&member).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the members in the book, sorted by id.
    pub fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.members.keys().copied()
    }

    /// Removes the members for which `keep` returns false.
    pub fn retain(&mut self, mut keep: impl FnMut(MemberId) -> bool) {
        self.members.retain(|member, _| keep(*member));
    }

    /// Serializes the book as JSON, for the caller to store.
    pub fn to_json(&self) -> String {
        let stored = Stored {
            version: 1,
            members: self.members.clone(),
        };
        serde_json::to_string(&stored).unwrap_or_else(|_| String::from("{\"version\":1,\"members\":{}}"))
    }

    /// Parses the output of [`AddressBook::to_json`]. Entries beyond the limits are dropped.
    pub fn from_json(json: &[u8]) -> Result<Self, AddressBookError> {
        if json.len() > JSON_BYTES_MAX {
            return Err(AddressBookError::TooLarge { bytes: json.len() });
        }
        let stored: Stored = serde_json::from_slice(json)?;
        if stored.version != 1 {
            return Err(AddressBookError::Version {
                version: stored.version,
            });
        }
        let mut members = BTreeMap::new();
        for (member, entries) in stored.members.into_iter().take(MEMBERS_MAX) {
            let mut kept: Vec<AddressEntry> = Vec::new();
            for entry in entries {
                let Some(address) = usable(entry.address) else { continue };
                if kept.len() < ADDRESSES_PER_MEMBER_MAX && !kept.iter().any(|other| other.address == address) {
                    kept.push(AddressEntry { address, ..entry });
                }
            }
            members.insert(member, kept);
        }
        Ok(Self { members })
    }

    fn find(&mut self, member: MemberId, address: SocketAddr) -> Option<&mut AddressEntry> {
        let address = usable(address)?;
        self.members
            .get_mut(&member)?
            .iter_mut()
            .find(|entry| entry.address == address)
    }

    fn drop_oldest_member(&mut self) {
        let oldest = self
            .members
            .iter()
            .min_by_key(|(_, entries)| entries.iter().map(AddressEntry::rank).max().unwrap_or(0))
            .map(|(member, _)| *member);
        if let Some(oldest) = oldest {
            self.members.remove(&oldest);
        }
    }
}

fn is_global(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => {
            let is_carrier_nat = matches!(v4.octets(), [100, 64..128, ..]);
            !(v4.is_private() || v4.is_loopback() || v4.is_link_local() || is_carrier_nat)
        }
        IpAddr::V6(v6) => !(v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local()),
    }
}

/// Returns the address in canonical form (never IPv4-mapped), or `None` if it cannot be dialled.
pub fn usable(address: SocketAddr) -> Option<SocketAddr> {
    let ip = address.ip().to_canonical();
    let broadcast = matches!(ip, IpAddr::V4(v4) if v4.is_broadcast());
    if address.port() == 0 || ip.is_unspecified() || ip.is_multicast() || broadcast {
        return None;
    }
    match (ip, address) {
        // A link-local address is unusable without its scope id.
        (IpAddr::V6(v6), SocketAddr::V6(scoped)) if v6.is_unicast_link_local() => {
            (scoped.scope_id() != 0).then_some(address)
        }
        _ => Some(SocketAddr::new(ip, address.port())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    const A: MemberId = MemberId([1; 32]);

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn candidates_are_ordered_by_last_report_or_success() {
        let mut book = AddressBook::default();
        assert!(book.add(A, address(1), AddressSource::Given, 10));
        assert!(book.add(A, address(2), AddressSource::Gossip, 20));
        assert!(!book.add(A, address(2), AddressSource::Beacon, 21));
        book.succeeded(A, address(1), 30);
        assert_eq!(book.candidates(A), [address(1), address(2)]);
        book.add(A, address(3), AddressSource::Beacon, 40);
        assert_eq!(book.candidates(A)[0], address(3));
        book.wrong_key(A, address(3));
        assert_eq!(book.candidates(A), [address(1), address(2), address(3)]);
    }

    #[test]
    fn announcements_do_not_displace_successful_or_given_addresses() {
        let mut book = AddressBook::default();
        book.add(A, address(1), AddressSource::Given, 1);
        book.succeeded(A, address(2), 2);
        for port in 10..20 {
            book.add(A, address(port), AddressSource::Gossip, 3);
        }
        assert_eq!(book.dial_order(A, false)[..4], [10, 2, 1, 11].map(address));
    }

    #[test]
    fn newest_punched_address_is_stored_and_dialled_only_as_the_last_resort() {
        let mut book = AddressBook::default();
        book.add(A, address(1), AddressSource::Gossip, 9);
        assert_eq!([2, 3, 3].map(|n| book.punched(A, address(n), 5)), [true, true, false]);
        let book = AddressBook::from_json(book.to_json().as_bytes()).unwrap();
        assert_eq!(book.dial_order(A, false), [address(1)]);
        assert_eq!(book.dial_order(A, true), [1, 3].map(address));
    }

    #[test]
    fn book_is_bounded_and_ignores_unusable_addresses() {
        let mut book = AddressBook::default();
        for port in 0..100 {
            book.add(A, address(port), AddressSource::Gossip, u64::from(port));
        }
        assert_eq!(book.candidates(A).len(), ADDRESSES_PER_MEMBER_MAX);
        assert_eq!(book.candidates(A)[0], address(99));
        for useless in [
            "0.0.0.0:5",
            "127.0.0.1:0",
            "239.1.1.1:5",
            "255.255.255.255:5",
            "[fe80::1]:5",
        ] {
            assert!(
                !book.add(A, useless.parse().unwrap(), AddressSource::Gossip, 1000),
                "{useless}"
            );
        }
        book.add(A, "[::ffff:127.0.0.1]:99".parse().unwrap(), AddressSource::Gossip, 1000);
        assert_eq!(book.candidates(A).len(), ADDRESSES_PER_MEMBER_MAX);
    }

    #[test]
    fn invalid_json_is_rejected() {
        for json in [
            "",
            "[]",
            "{\"version\":2,\"members\":{}}",
            "{\"version\":1,\"members\":{\"xy\":[]}}",
        ] {
            assert!(AddressBook::from_json(json.as_bytes()).is_err(), "{json}");
        }
    }

    proptest! {
        #[test]
        fn json_round_trips(hints in vec((0u8..4, 1u16.., 0u64..1000, any::<bool>()), 0..80)) {
            let mut book = AddressBook::default();
            for (member, port, now, success) in hints {
                book.add(MemberId([member; 32]), address(port), AddressSource::Hello, now);
                if success {
                    book.succeeded(MemberId([member; 32]), address(port), now);
                }
            }
            prop_assert_eq!(AddressBook::from_json(book.to_json().as_bytes()).unwrap(), book);
        }

        #[test]
        fn arbitrary_json_never_panics(bytes in vec(any::<u8>(), 0..200)) {
            let _ = AddressBook::from_json(&bytes);
        }
    }
}
