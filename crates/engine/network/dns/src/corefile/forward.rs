//! CoreDNS's plugin `forward`.

use std::net::{IpAddr, SocketAddr};

use hickory_server::proto::rr::Name;

use super::syntax::Directive;
use super::words::{Zones, unsupported};

/// Options that only tune connections.
const TUNING: &str = "expire max_age max_idle_conns max_fails max_concurrent max_connect_attempts health_check \
    prefer_udp failfast_all_unhealthy_upstreams";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    /// The servers in the host's `resolv.conf`.
    Host,
    /// Cluster DNS, which starts again with the name as it is by then.
    Itself,
    Servers(Vec<SocketAddr>),
}

#[derive(Debug, Clone)]
pub(crate) struct Forward {
    pub zone: Name,
    except: Zones,
    pub target: Target,
    /// True if a server is asked only when those before it fail.
    pub is_sequential: bool,
    pub is_tcp_only: bool,
    /// The limit that the server block's `cache` sets, in seconds.
    pub ttl_max: Option<u32>,
}

/// Parses `IP` or `IP:PORT`.
pub(crate) fn server(text: &str) -> Result<SocketAddr, String> {
    let with_port = text.trim().parse::<SocketAddr>();
    let server = with_port.or_else(|_| text.trim().parse().map(|ip| SocketAddr::new(ip, 53)));
    server.map_err(|_| format!("{text:?} is neither IP nor IP:PORT"))
}

impl Forward {
    pub fn new(zone: Name, target: Target) -> Self {
        Self {
            zone,
            except: Zones::default(),
            target,
            is_sequential: false,
            is_tcp_only: false,
            ttl_max: None,
        }
    }

    /// Parses the directive. `own` holds the addresses of cluster DNS.
    pub(super) fn parse(directive: &Directive, own: &[IpAddr]) -> Result<Self, String> {
        let words = directive.words();
        let [_, from, to @ ..] = words.as_slice() else {
            return Err("it needs a zone".to_owned());
        };
        // CoreDNS too uses only the first reverse zone of a CIDR.
        let zone = Zones::parse(&[*from], &Zones::everything())?.0.swap_remove(0);
        let mut forward = Self::new(zone, target(to, own)?);
        for option in directive.options() {
            match option.words().as_slice() {
                ["except", zones @ ..] => forward.except = Zones::parse(zones, &Zones::default())?,
                ["policy", "sequential"] => forward.is_sequential = true,
                ["force_tcp"] => forward.is_tcp_only = true,
                ["policy", "random" | "round_robin"] => {}
                [name, ..] if TUNING.split(' ').any(|known| known == *name) => {}
                other => return Err(unsupported(other)),
            }
        }
        Ok(forward)
    }

    pub(super) fn matches(&self, name: &Name) -> bool {
        self.zone.zone_of(name) && !self.except.has(name)
    }
}

fn target(words: &[&str], own: &[IpAddr]) -> Result<Target, String> {
    match words {
        [] => return Err("it needs a server".to_owned()),
        ["/etc/resolv.conf"] => return Ok(Target::Host),
        _ => {}
    }
    let mut servers = Vec::new();
    for word in words {
        let address = word.strip_prefix("dns://").unwrap_or(word);
        if address.contains('/') {
            return Err(format!(
                "{word} is not supported, so these names go unencrypted to other servers: give addresses of plain DNS servers"
            ));
        }
        let server = server(address)?;
        // Loopback is that of CoreDNS's pod.
        match (server.ip().is_loopback() || own.contains(&server.ip()), server.port()) {
            (false, _) => servers.push(server),
            (true, 53) => {}
            (true, _) => return Err(format!("{word} would be a server in CoreDNS's pod")),
        }
    }
    Ok(if servers.is_empty() {
        Target::Itself
    } else {
        Target::Servers(servers)
    })
}
