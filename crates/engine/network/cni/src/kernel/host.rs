//! Snapshot of the host's interfaces and addresses, the input of overlay planning.

use std::net::IpAddr;

use foundation::ordered::Order;
use ipnet::IpNet;

use super::Kernel;
use crate::error::Error;

/// An interface with its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    /// Interface index.
    pub index: u32,
    /// Interface name.
    pub name: String,
    /// MTU, in bytes.
    pub mtu: u32,
    /// Addresses, each with the prefix length of its subnet.
    pub addresses: Vec<IpNet>,
}

/// The host's uplinks: all interfaces that are up and have addresses, except loopback and those that this crate
/// created.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct HostInterfaces {
    /// Sorted by index.
    pub interfaces: Vec<Interface>,
}

impl HostInterfaces {
    /// Returns the interface that has this address.
    pub(crate) fn with_address(&self, address: IpAddr) -> Option<&Interface> {
        let has = |interface: &&Interface| interface.addresses.iter().any(|net| net.addr() == address);
        self.interfaces.iter().find(has)
    }

    /// Returns the interface whose directly connected subnet contains this address, by longest prefix.
    pub(crate) fn neighbour_of(&self, address: IpAddr) -> Option<&Interface> {
        let length = |interface: &Interface| {
            let nets = interface.addresses.iter().filter(|net| net.contains(&address));
            nets.map(IpNet::prefix_len).max()
        };
        let near = self
            .interfaces
            .iter()
            .filter_map(|interface| Some((length(interface)?, interface)));
        near.max_by_key(|(length, _)| *length).map(|(_, interface)| interface)
    }
}

impl Kernel {
    /// Reads the host's interfaces, except those named in `ours`.
    pub(crate) async fn machine(&self, ours: &[&str]) -> Result<HostInterfaces, Error> {
        let (links, addresses) = (self.links().await?, self.addresses().await?);
        let mut interfaces: Vec<Interface> = links
            .into_iter()
            .filter(|link| link.up && !link.loopback && !ours.contains(&link.name.as_str()))
            .map(|link| {
                let own = addresses.iter().filter(|(index, _)| *index == link.index);
                Interface {
                    index: link.index,
                    name: link.name,
                    mtu: link.mtu,
                    addresses: own.map(|(_, net)| *net).filter(is_global).collect(),
                }
            })
            .filter(|interface| !interface.addresses.is_empty())
            .collect();
        interfaces.order_by_key(|interface| interface.index);
        Ok(HostInterfaces { interfaces })
    }
}

fn is_global(net: &IpNet) -> bool {
    match net.addr() {
        IpAddr::V4(address) => !address.is_link_local() && !address.is_loopback(),
        IpAddr::V6(address) => !address.is_unicast_link_local() && !address.is_loopback(),
    }
}
