//! CoreDNS's plugin `forward`.

use std::net::{IpAddr, SocketAddr};

use hickory_server::proto::rr::Name;

use super::syntax::Directive;
use super::tls::{Files, Tls};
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
    /// Without any, every query fails.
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
    /// Set if the servers are asked over TLS, and in no other way.
    pub tls: Option<Tls>,
    /// The limit that the server block's `cache` sets, in seconds.
    pub ttl_max: Option<u32>,
}

/// Parses `IP` or `IP:PORT`.
pub(crate) fn server(text: &str) -> Result<SocketAddr, String> {
    address(text, 53)
}

pub(super) fn address(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    let with_port = text.trim().parse::<SocketAddr>();
    let server = with_port.or_else(|_| text.trim().parse().map(|ip| SocketAddr::new(ip, default_port)));
    server.map_err(|_| format!("{text:?} is neither IP nor IP:PORT"))
}

impl Forward {
    pub(crate) fn new(zone: Name, target: Target) -> Self {
        Self {
            zone,
            except: Zones::default(),
            target,
            is_sequential: false,
            is_tcp_only: false,
            tls: None,
            ttl_max: None,
        }
    }

    /// Returns a forward that takes the names of the directive, as far as they can be read, and fails them.
    pub(super) fn failing(directive: &Directive) -> Self {
        let from = directive.words.get(1).map(|from| zone(from));
        let zone = from.and_then(Result::ok).unwrap_or_else(Name::root);
        Self {
            except: except(directive).unwrap_or_default(),
            ..Self::new(zone, Target::Servers(Vec::new()))
        }
    }

    /// Parses the directive. `own` holds the addresses of cluster DNS.
    pub(super) fn parse(directive: &Directive, own: &[IpAddr], files: Files<'_>) -> Result<Self, String> {
        let words = directive.words();
        let [_, from, to @ ..] = words.as_slice() else {
            return Err("it needs a zone".to_owned());
        };
        let tls = Tls::parse(to, directive, files)?;
        let target = match &tls {
            Some(tls) => {
                let servers = Vec::from_iter(tls.servers.iter().map(|(server, _)| *server));
                if let Some(server) = servers.iter().find(|server| is_local(server, own)) {
                    return Err(format!("{server} would be a server in CoreDNS's pod"));
                }
                Target::Servers(servers)
            }
            None => target(to, own)?,
        };
        let mut forward = Self {
            except: except(directive)?,
            tls,
            ..Self::new(zone(from)?, target)
        };
        for option in directive.options() {
            match option.words().as_slice() {
                ["policy", "sequential"] => forward.is_sequential = true,
                ["force_tcp"] => forward.is_tcp_only = true,
                ["policy", "random" | "round_robin"] | ["except" | "tls" | "tls_servername", ..] => {}
                [name, ..] if TUNING.split(' ').any(|known| known == *name) => {}
                other => return Err(unsupported(other)),
            }
        }
        Ok(forward)
    }

    /// Returns whether its names must not go to other servers, because it encrypts or fails them.
    pub(super) fn is_exclusive(&self) -> bool {
        self.tls.is_some() || self.target == Target::Servers(Vec::new())
    }

    pub(super) fn matches(&self, name: &Name) -> bool {
        self.zone.zone_of(name) && !self.except.has(name)
    }
}

/// CoreDNS too uses only the first reverse zone of a CIDR.
fn zone(from: &str) -> Result<Name, String> {
    Ok(Zones::parse(&[from], &Zones::everything())?.0.swap_remove(0))
}

fn except(directive: &Directive) -> Result<Zones, String> {
    let options = directive.options().iter().filter(|option| option.words[0] == "except");
    let zones = Vec::from_iter(options.flat_map(|option| option.words().split_off(1)));
    Zones::parse(&zones, &Zones::default())
}

/// Loopback is that of CoreDNS's pod.
fn is_local(server: &SocketAddr, own: &[IpAddr]) -> bool {
    server.ip().is_loopback() || own.contains(&server.ip())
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
            return Err(format!("{word} is not supported: give IP, IP:PORT or tls://IP"));
        }
        let server = server(address)?;
        match (is_local(&server, own), server.port()) {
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
