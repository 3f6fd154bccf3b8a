//! Network fault injection: link down, partition, NAT and bandwidth limits.

use anyhow::Context as _;

use super::NetnsTestbed;

/// An unused MAC address. Packets sent to it are silently lost.
const UNUSED_MAC: &str = "02:00:00:00:00:01";
/// Token bucket parameters of a rate-limited link.
const QUEUE: &str = "burst 64kb latency 400ms";

/// The direction of a partition between two hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the first host to the second.
    OneWay,
    /// Both directions.
    Both,
}

impl NetnsTestbed {
    /// Takes a host's link down or brings it up.
    pub fn link(&self, host: &str, is_up: bool) -> anyhow::Result<()> {
        let host = self.host(host)?;
        let state = if is_up { "up" } else { "down" };
        self.outside.ip(&format!("link set {} {state}", host.name))?;
        if is_up { self.route_to_home(host) } else { Ok(()) }
    }

    /// Silently drops packets between two hosts, including VXLAN traffic.
    pub fn cut(&self, from: &str, to: &str, direction: Direction) -> anyhow::Result<()> {
        self.each_way(from, to, direction, &|to| {
            format!("neigh replace {to} lladdr {UNUSED_MAC} dev eth0 nud permanent")
        })
    }

    /// Undoes [`cut`](Self::cut).
    pub fn heal(&self, from: &str, to: &str, direction: Direction) -> anyhow::Result<()> {
        self.each_way(from, to, direction, &|to| format!("neigh del {to} dev eth0"))
    }

    fn each_way(
        &self,
        from: &str,
        to: &str,
        direction: Direction,
        what: &dyn Fn(&str) -> String,
    ) -> anyhow::Result<()> {
        let (from, to) = (self.host(from)?, self.host(to)?);
        from.netns.ip(&what(&to.address.to_string()))?;
        match direction {
            Direction::OneWay => Ok(()),
            Direction::Both => to.netns.ip(&what(&from.address.to_string())),
        }
    }

    /// Moves a host off the bridge and behind a router that masquerades it with random ports. It keeps its address,
    /// which other hosts no longer reach. Needs `nft`.
    pub fn put_behind_nat(&self, host: &str) -> anyhow::Result<()> {
        let host = self.host(host)?;
        let (name, address) = (&host.name, host.address);
        self.outside.nft(&format!(
            "add table ip nat-{name}
            add chain ip nat-{name} out {{ type nat hook postrouting priority 100; }}
            add rule ip nat-{name} out ip saddr {address} masquerade fully-random"
        ))?;
        self.outside
            .ip(&format!("link set {name} nomaster\nroute add {address}/32 dev {name}"))?;
        // The host still treats the others as on-link, so the router needs proxy ARP.
        let proxy = format!("conf/{name}/proxy_arp");
        let delay = format!("neigh/{name}/proxy_delay");
        self.outside.run(|| {
            for (setting, value) in [("ip_forward", "1"), (proxy.as_str(), "1"), (delay.as_str(), "0")] {
                std::fs::write(format!("/proc/sys/net/ipv4/{setting}"), value).context(setting.to_owned())?;
            }
            Ok(())
        })?;
        host.netns.ip("neigh flush dev eth0")
    }

    /// Limits a host's bandwidth in each direction, in kbit/s. `None` removes the limit.
    pub fn limit(&self, host: &str, kbit_per_s: Option<u32>) -> anyhow::Result<()> {
        let host = self.host(host)?;
        for (netns, device) in [(&host.netns, "eth0"), (&self.outside, host.name.as_str())] {
            // This fails if there was no limit.
            let _ = netns.tc(&format!("qdisc del dev {device} root"));
            if let Some(rate) = kbit_per_s {
                netns
                    .tc(&format!("qdisc add dev {device} root tbf rate {rate}kbit {QUEUE}"))
                    .context("failed to limit the link's rate")?;
            }
        }
        Ok(())
    }
}
