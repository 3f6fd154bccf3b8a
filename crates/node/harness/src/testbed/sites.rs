//! Hosts on separate sites: homes behind masquerading routers, and public servers with one open port.
//!
//! The outside namespace is the internet's router. Site N has the public network 198.18.N.0/24, and a home also has
//! 192.168.N.0/24. The test's own connections pass all firewalls, as those of a user on that site would.

use std::net::Ipv4Addr;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use super::{Host, MESH_PORT, NetNamespace, NetnsTestbed};

/// Last byte of a site's first public address, and of a home's host.
const FIRST: u8 = 2;

/// A host's connection to the internet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Uplink {
    /// A public address, at which only the mesh's port is open.
    Public,
    /// A router that keeps source ports. Hole punching works between two of these.
    Nat,
    /// A router that gives each flow a random port.
    RandomNat,
}

impl Uplink {
    /// A public server, and two homes that reach each other only through it.
    pub const TWO_HOMES: [Self; 3] = [Self::Public, Self::Nat, Self::RandomNat];

    pub(super) fn host_address(self, site: u8) -> Ipv4Addr {
        match self {
            Self::Public => Ipv4Addr::new(198, 18, site, FIRST),
            Self::Nat | Self::RandomNat => Ipv4Addr::new(192, 168, site, FIRST),
        }
    }
}

impl Host {
    fn site(&self) -> u8 {
        self.address.octets()[2]
    }

    /// Returns the namespace of the host's router, which exists only in a home.
    pub(super) fn router(&self) -> NetNamespace {
        NetNamespace::named(format!("{}-router", self.netns.name()))
    }
}

fn forward(netns: &NetNamespace) -> anyhow::Result<()> {
    netns.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("failed to enable forwarding"))
}

impl NetnsTestbed {
    /// Returns a host's first uplink, or `None` if the host is on the bridge.
    pub fn uplink(&self, host: &Host) -> Option<Uplink> {
        self.record.uplinks.get(usize::from(host.site()) - 1).copied()
    }

    pub(super) fn connect_site(&self, host: &Host, uplink: Uplink) -> anyhow::Result<()> {
        let (name, site, address, netns) = (&host.name, host.site(), host.address, host.netns.name());
        let (edge, open) = match uplink {
            Uplink::Public => (host.netns.clone(), format!("udp dport {MESH_PORT} accept")),
            _ => (host.router().make().map(|()| host.router())?, String::new()),
        };
        forward(&self.outside)?;
        self.outside.nft(&format!(
            "add table ip {name}
            delete table ip {name}
            table ip {name} {{
                chain passing {{
                    type filter hook forward priority 0
                    ct state established,related accept
                    ip daddr != {address} accept
                    {open}
                    drop
                }}
            }}"
        ))?;
        self.outside.ip(&format!(
            "link add {name} type veth peer name eth0 netns {}\naddr add 198.18.{site}.1/24 dev {name}\nlink set {name} up",
            edge.name()
        ))?;
        if uplink == Uplink::Public {
            return set_public_address(&edge, site, FIRST);
        }
        forward(&edge)?;
        edge.ip(&format!(
            "link add lan type veth peer name eth0 netns {netns}\naddr add 192.168.{site}.1/24 dev lan\nlink set lan up"
        ))?;
        host.netns.ip(&format!(
            "addr add {address}/24 dev eth0\nlink set eth0 up\nroute add default via 192.168.{site}.1"
        ))?;
        self.route_to_home(host)?;
        self.reconnect_home(name, uplink, FIRST)
    }

    /// Gives the test a route to a host behind NAT, whose router answers ARP for its inner address. The route is lost
    /// when the link goes down.
    pub(super) fn route_to_home(&self, host: &Host) -> anyhow::Result<()> {
        if self.uplink(host).is_none_or(|uplink| uplink == Uplink::Public) {
            return Ok(());
        }
        let (address, site, name) = (host.address, host.site(), &host.name);
        self.outside.ip(&format!(
            "route replace {address} via 192.168.{site}.1 dev {name} onlink"
        ))
    }

    /// Gives a home's router the public address that ends in `last`, and this kind of NAT. Its mappings are lost.
    pub fn reconnect_home(&self, host: &str, uplink: Uplink, last: u8) -> anyhow::Result<()> {
        ensure!(uplink != Uplink::Public, "a home needs NAT");
        let host = self.host(host)?;
        let ports = if uplink == Uplink::RandomNat {
            "fully-random"
        } else {
            ""
        };
        host.router().nft(&format!(
            "flush ruleset
            table ip router {{
                chain leaving {{ type nat hook postrouting priority 100; oifname eth0 masquerade {ports}; }}
                chain arriving {{ type filter hook input priority 0; iifname eth0 drop; }}
            }}"
        ))?;
        set_public_address(&host.router(), host.site(), last)
    }
}

fn set_public_address(netns: &NetNamespace, site: u8, last: u8) -> anyhow::Result<()> {
    netns.ip("addr flush dev eth0")?;
    netns.ip(&format!(
        "addr add 198.18.{site}.{last}/24 dev eth0\nlink set eth0 up\nroute add default via 198.18.{site}.1"
    ))
}
