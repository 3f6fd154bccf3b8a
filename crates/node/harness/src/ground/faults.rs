//! What can go wrong between hosts.

use anyhow::Context as _;

use super::Ground;

/// An address of the link layer that nobody has.
const NOBODY: &str = "02:00:00:00:00:01";
/// What may wait for its turn on a slow link.
const QUEUE: &str = "burst 64kb latency 400ms";

/// Which packets between two hosts get lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Those from the first to the second.
    There,
    /// All.
    Both,
}

impl Ground {
    /// Pulls a host's cable, or plugs it in again.
    pub fn link(&self, host: &str, is_up: bool) -> anyhow::Result<()> {
        let host = self.host(host)?;
        let state = if is_up { "up" } else { "down" };
        self.outside.ip(&format!("link set {} {state}", host.name))
    }

    /// Loses packets between two hosts without a word, tunnels included.
    pub fn cut(&self, from: &str, to: &str, direction: Direction) -> anyhow::Result<()> {
        self.each_way(from, to, direction, &|to| {
            format!("neigh replace {to} lladdr {NOBODY} dev eth0 nud permanent")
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
        from.space.ip(&what(&to.address.to_string()))?;
        match direction {
            Direction::There => Ok(()),
            Direction::Both => to.space.ip(&what(&from.address.to_string())),
        }
    }

    /// Moves a host off the bridge and behind a router that masquerades it with random ports. It keeps its address, which
    /// other hosts no longer reach. Needs `nft`.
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
        // The host takes the others for neighbours, so the router answers for them.
        let proxy = format!("conf/{name}/proxy_arp");
        let delay = format!("neigh/{name}/proxy_delay");
        self.outside.run(|| {
            for (setting, value) in [("ip_forward", "1"), (proxy.as_str(), "1"), (delay.as_str(), "0")] {
                std::fs::write(format!("/proc/sys/net/ipv4/{setting}"), value).context(setting.to_owned())?;
            }
            Ok(())
        })?;
        host.space.ip("neigh flush dev eth0")
    }

    /// Lets a host send and receive so many kilobits a second each; `None` is as fast as the machine.
    pub fn limit(&self, host: &str, kbit_per_s: Option<u32>) -> anyhow::Result<()> {
        let host = self.host(host)?;
        for (space, device) in [(&host.space, "eth0"), (&self.outside, host.name.as_str())] {
            // There is a limit already, or none.
            let _ = space.tc(&format!("qdisc del dev {device} root"));
            if let Some(rate) = kbit_per_s {
                space
                    .tc(&format!("qdisc add dev {device} root tbf rate {rate}kbit {QUEUE}"))
                    .context("limiting the rate of a link")?;
            }
        }
        Ok(())
    }
}
