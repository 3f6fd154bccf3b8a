//! Allocator of Service cluster IPs and node ports.
//!
//! Each allocation is a key of its own, written and deleted in the same transaction as its Service. So two Services
//! never get the same IP or port, and a failed request leaks nothing.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_catalog::{Catalog, Resource};
use engenho_store::Op;
use ipnet::IpNet;
use revoada_core::env::Entropy;
use serde_json::{Value, json};

use super::families::family_of;
use crate::base::{object, random, times};
use crate::context::ServerState;
pub use crate::context::deps::NODE_PORTS;
use crate::context::extension::Loopback;
use crate::protocol::status::Status;
use crate::storage::{Storage, TxnExtras};
use crate::strategy::fields;

/// Key prefix of node port allocations.
pub const NODE_PORT_KEYS: &str = storage_key::NODE_PORTS;
/// Field manager of IPAddress objects.
const MANAGER: &str = "kube-apiserver";
/// Maximum number of addresses tried before a large range counts as full.
const TRIES_MAX: u128 = 1 << 20;

/// Failure to allocate a cluster IP or node port.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AllocationError {
    /// Another Service has the address.
    #[error("provided IP is already allocated")]
    AddressTaken,
    /// The address is outside all service CIDRs.
    #[error("the provided network does not match the current range")]
    ForeignAddress,
    /// The address is the CIDR's network or broadcast address.
    #[error("the provided IP is not in the valid range. The range of valid IPs is {0}")]
    ReservedAddress(String),
    /// Another Service has the port.
    #[error("provided port is already allocated")]
    PortTaken,
    /// The port is outside the node port range.
    #[error("provided port is not in the valid range. The range of valid ports is {0}-{1}")]
    ForeignPort(u16, u16),
    /// The range has no free address or port.
    #[error("range is full")]
    Full,
}

/// A service CIDR, without host bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Range(IpNet);

impl Range {
    /// Parses a CIDR such as `10.96.0.0/16`. `::/0` is rejected, because its size does not fit in a `u128`.
    pub(crate) fn parse(cidr: &str) -> Option<Self> {
        let net: IpNet = cidr.trim().parse().ok()?;
        (net.max_prefix_len() - net.prefix_len() < 128).then(|| Self(net.trunc()))
    }

    pub(crate) fn family(&self) -> &'static str {
        match self.0 {
            IpNet::V4(_) => "IPv4",
            IpNet::V6(_) => "IPv6",
        }
    }

    /// Returns the number of addresses.
    fn size(&self) -> u128 {
        1_u128 << (self.0.max_prefix_len() - self.0.prefix_len())
    }

    fn address(&self, offset: u128) -> IpAddr {
        let number = to_number(self.0.network()) + offset;
        match self.0 {
            IpNet::V4(_) => Ipv4Addr::from(u32::try_from(number).unwrap_or(u32::MAX)).into(),
            IpNet::V6(_) => Ipv6Addr::from(number).into(),
        }
    }

    /// Returns the offset of an address in the CIDR; `None` if it is outside.
    fn offset(&self, address: IpAddr) -> Option<u128> {
        self.0
            .contains(&address)
            .then(|| to_number(address) - to_number(self.0.network()))
    }

    /// Returns the allocatable offsets: all but the network address and the IPv4 broadcast address.
    fn usable(&self) -> std::ops::Range<u128> {
        match self.0 {
            IpNet::V4(_) => 1..self.size() - 1,
            IpNet::V6(_) => 1..self.size(),
        }
    }

    /// Returns the size of the static band, which is reserved for explicitly requested IPs (KEP-3070): a sixteenth of
    /// the CIDR, between 16 and 256.
    fn static_band(&self) -> u128 {
        let reserved = (self.size() / 16).clamp(16, 256);
        if reserved < self.size() { reserved } else { 0 }
    }
}

impl std::fmt::Display for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(&self.0, f)
    }
}

fn to_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(u32::from(v4)),
        IpAddr::V6(v6) => u128::from(v6),
    }
}

/// Collects one request's allocations and releases, to be committed with the Service.
pub(crate) struct Allocator<'a> {
    server: &'a Arc<ServerState>,
    storage: &'a Storage,
    catalog: &'a Catalog,
    entropy: &'a dyn Entropy,
    ranges: Vec<Range>,
    owner: (&'a str, &'a str),
    now: String,
    extras: TxnExtras,
    /// Keys that this request has already allocated or released.
    taken: BTreeSet<String>,
    freed: BTreeSet<String>,
    /// Node ports that a scan of this request has found in use, by offset in the range. Later scans skip the lookup.
    is_port_used: Vec<bool>,
    /// The node ports that may be requested.
    pub allowed_ports: RangeInclusive<u16>,
}

impl<'a> Allocator<'a> {
    pub(crate) fn new(
        server: &'a Arc<ServerState>,
        storage: &'a Storage,
        catalog: &'a Catalog,
        ranges: Vec<Range>,
        owner: (&'a str, &'a str),
    ) -> Self {
        Self {
            server,
            storage,
            catalog,
            entropy: &*server.deps.entropy,
            ranges,
            owner,
            now: times::seconds(server.deps.clock.unix_ms()),
            extras: TxnExtras::default(),
            taken: BTreeSet::new(),
            freed: BTreeSet::new(),
            is_port_used: Vec::new(),
            allowed_ports: server.deps.options.node_ports.clone(),
        }
    }

    /// Returns the preconditions and writes to commit with the Service.
    pub(crate) fn into_extras(self) -> TxnExtras {
        self.extras
    }

    fn addresses(&self) -> Result<&'a Resource, Status> {
        let resource = self.catalog.resource("networking.k8s.io", "v1", "ipaddresses");
        Ok(resource.ok_or_else(|| Status::internal("the catalog has no IPAddress resource"))?)
    }

    fn is_free(&self, key: &str) -> bool {
        !self.taken.contains(key) && self.storage.revision_of(key).is_none()
    }

    /// Allocates a requested cluster IP.
    pub(crate) fn address(&mut self, ip: &str) -> Result<Result<(), AllocationError>, Status> {
        let Ok(address) = canonical(ip).ok_or(()) else {
            return Ok(Err(AllocationError::ForeignAddress));
        };
        let Some((range, offset)) = self
            .ranges
            .iter()
            .find_map(|range| Some((range, range.offset(address)?)))
        else {
            return Ok(Err(AllocationError::ForeignAddress));
        };
        if !range.usable().contains(&offset) {
            return Ok(Err(AllocationError::ReservedAddress(range.to_string())));
        }
        let key = self.addresses()?.storage_key("", &address.to_string());
        if !self.is_free(&key) {
            return Ok(Err(AllocationError::AddressTaken));
        }
        self.take_address(key, address)?;
        Ok(Ok(()))
    }

    /// Allocates a free cluster IP of an IP family.
    pub(crate) fn any_address(&mut self, family: &str) -> Result<Result<String, AllocationError>, Status> {
        let ranges: Vec<Range> = self
            .ranges
            .iter()
            .filter(|range| range.family() == family)
            .copied()
            .collect();
        if ranges.is_empty() {
            return Ok(Err(AllocationError::ForeignAddress));
        }
        let resource = self.addresses()?;
        for range in ranges {
            let (usable, middle) = (range.usable(), range.static_band().max(1));
            for part in [middle..usable.end, usable.start..middle.min(usable.end)] {
                let free = from_random_offset(part, self.entropy).find_map(|offset| {
                    let address = range.address(offset);
                    let key = resource.storage_key("", &address.to_string());
                    self.is_free(&key).then_some((key, address))
                });
                if let Some((key, address)) = free {
                    self.take_address(key, address)?;
                    return Ok(Ok(address.to_string()));
                }
            }
        }
        Ok(Err(AllocationError::Full))
    }

    fn take_address(&mut self, key: String, address: IpAddr) -> Result<(), Status> {
        let resource = self.addresses()?;
        let (namespace, name) = self.owner;
        let bare = json!({
            "apiVersion": resource.api_version(),
            "kind": &*resource.kind,
            "metadata": {
                "name": address.to_string(),
                "labels": {
                    "ipaddress.kubernetes.io/ip-family": family_of(&address.to_string()),
                    "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
                },
            },
            "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": name}},
        });
        let features = engenho_features::Features::for_version(self.catalog.kubernetes_version());
        let mut object = fields::update((resource, features), "", None, bare, MANAGER, &self.now);
        object::set_meta(&mut object, "uid", random::uuid(self.entropy));
        object::set_meta(&mut object, "creationTimestamp", self.now.as_str());
        let encoded = object::encode(&object, &resource.kind, &resource.api_version());
        self.extras
            .create(self.storage.put(resource, &key, &encoded)?, key.clone());
        self.taken.insert(key);
        Ok(())
    }

    /// Releases a cluster IP.
    pub(crate) fn free_address(&mut self, ip: &str) -> Result<(), Status> {
        if let Some(address) = canonical(ip) {
            let key = self.addresses()?.storage_key("", &address.to_string());
            self.free(key, |value| {
                let parent = &value["spec"]["parentRef"];
                (parent["namespace"].as_str(), parent["name"].as_str())
            })?;
        }
        Ok(())
    }

    /// Allocates a requested node port.
    pub(crate) fn port(&mut self, port: u16) -> Result<(), AllocationError> {
        if !self.allowed_ports.contains(&port) {
            let ports = &self.server.deps.options.node_ports;
            return Err(AllocationError::ForeignPort(*ports.start(), *ports.end()));
        }
        let key = format!("{NODE_PORT_KEYS}{port}");
        if !self.is_free(&key) {
            return Err(AllocationError::PortTaken);
        }
        self.take_port(key);
        Ok(())
    }

    /// Returns, by offset in the range, which node ports are allocated only on request because something listens there.
    fn listened_ports(&self) -> Result<Vec<bool>, Status> {
        let options = &self.server.deps.options;
        let server = Loopback(Arc::clone(self.server));
        let mut listened = BTreeSet::from_iter(options.member_ports.iter().copied());
        for admitter in &options.extensions.admitters {
            listened.extend(admitter.ports_in_use(&server)?);
        }
        Ok(options
            .node_ports
            .clone()
            .map(|port| listened.contains(&port))
            .collect())
    }

    /// Allocates a free node port.
    pub(crate) fn any_port(&mut self) -> Result<Result<u16, AllocationError>, Status> {
        if self.is_port_used.is_empty() {
            self.is_port_used = self.listened_ports()?;
        }
        let options = &self.server.deps.options;
        let first = *options.node_ports.start();
        let count = options.node_ports.len();
        let usual = options.usual_node_ports();
        let start = u128::from(*usual.start());
        let size = usual.len() as u128;
        // The static band is left to explicitly requested ports until the rest is full.
        let band = if size <= 16 { 0 } else { (size / 32).clamp(16, 128) };
        let middle = start + band;
        let end = start + size;
        let lowest = u128::from(first);
        let parts = [middle..end, start..middle, end..lowest + count as u128, lowest..start];
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            for port in from_random_offset(part, self.entropy).filter_map(|port| u16::try_from(port).ok()) {
                let is_used = &mut self.is_port_used[usize::from(port - first)];
                if !std::mem::replace(is_used, true) && self.port(port).is_ok() {
                    return Ok(Ok(port));
                }
            }
        }
        Ok(Err(AllocationError::Full))
    }

    fn take_port(&mut self, key: String) {
        let (namespace, name) = self.owner;
        let value = json!({"namespace": namespace, "name": name}).to_string();
        self.extras.create(Op::put(key.clone(), value), key.clone());
        self.taken.insert(key);
    }

    /// Releases a node port.
    pub(crate) fn free_port(&mut self, port: u16) -> Result<(), Status> {
        self.free(format!("{NODE_PORT_KEYS}{port}"), |value| {
            (value["namespace"].as_str(), value["name"].as_str())
        })
    }

    /// Deletes an allocation if this Service owns it.
    fn free(&mut self, key: String, owner: impl Fn(&Value) -> (Option<&str>, Option<&str>)) -> Result<(), Status> {
        if self.freed.contains(&key) {
            return Ok(());
        }
        let Some(stored) = self.storage.get(&key)? else {
            return Ok(());
        };
        let value: Value = serde_json::from_slice(&stored.bytes).unwrap_or_default();
        if owner(&value) == (Some(self.owner.0), Some(self.owner.1)) {
            self.extras.delete(key.clone(), stored.revision);
            self.freed.insert(key);
        }
        Ok(())
    }
}

/// Parses an IP address, accepting the leading zeros that old clients write in IPv4 addresses.
fn canonical(ip: &str) -> Option<IpAddr> {
    ip.parse().ok().or_else(|| {
        let parts: Vec<u8> = ip.split('.').map(str::parse).collect::<Result<_, _>>().ok()?;
        let [a, b, c, d] = parts.try_into().ok()?;
        Some(IpAddr::V4(Ipv4Addr::new(a, b, c, d)))
    })
}

/// Iterates over a range from a random offset, wrapping around, for at most [`TRIES_MAX`] values.
fn from_random_offset(range: std::ops::Range<u128>, entropy: &dyn Entropy) -> impl Iterator<Item = u128> + use<> {
    let size = range.end.saturating_sub(range.start);
    let mut bytes = [0; 16];
    entropy.fill(&mut bytes);
    let begin = u128::from_le_bytes(bytes).checked_rem(size).unwrap_or(0);
    (0..size.min(TRIES_MAX)).map(move |i| range.start + (begin + i) % size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn cidr_has_the_expected_offsets_and_static_band() {
        let range = Range::parse("10.96.0.0/16").unwrap();
        assert_eq!((range.to_string().as_str(), range.family()), ("10.96.0.0/16", "IPv4"));
        let offset = |ip: &str| range.offset(ip.parse().unwrap());
        assert_eq!(
            (offset("10.96.1.2"), offset("10.97.0.0"), offset("::1")),
            (Some(258), None, None)
        );
        assert_eq!((range.static_band(), range.usable()), (256, 1..65_535));
        let small = Range::parse("10.0.0.0/30").unwrap();
        assert_eq!((small.static_band(), small.usable()), (0, 1..3));
        let v6 = Range::parse("fd00:10::/112").unwrap();
        assert_eq!(
            (v6.to_string().as_str(), v6.address(7).to_string().as_str()),
            ("fd00:10::/112", "fd00:10::7")
        );
        for wrong in ["", "10.0.0.0", "10.0.0.0/33", "x/8", "::/0"] {
            assert_eq!(Range::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn leading_zeros_are_read_as_decimal() {
        assert_eq!(canonical("10.096.0.9").unwrap().to_string(), "10.96.0.9");
        assert_eq!(canonical("10.96.0"), None);
        assert_eq!(canonical("x"), None);
    }

    struct Fixed(u8);

    impl Entropy for Fixed {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(self.0);
        }
    }

    proptest! {
        #[test]
        fn random_scan_visits_each_value_once(start in 0_u128..1000, size in 0_u128..300, seed: u8) {
            let mut all: Vec<u128> = from_random_offset(start..start + size, &Fixed(seed)).collect();
            all.sort_unstable();
            prop_assert_eq!(all, (start..start + size).collect::<Vec<_>>());
        }
    }
}
