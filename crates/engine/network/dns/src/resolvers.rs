//! Selection of upstream DNS resolvers from the host's `resolv.conf`. Pure.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use hickory_server::resolver::system_conf::parse_resolv_conf;

/// Address of systemd-resolved's stub listener. It may forward to cluster DNS, which would create a loop.
const RESOLVED: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));
/// File that lists systemd-resolved's upstream servers.
pub(crate) const RESOLVED_CONF: &str = "/run/systemd/resolve/resolv.conf";
/// Maximum number of servers, as in the C library (`MAXNS`).
const SERVERS_MAX: usize = 3;

/// Returns the name servers in a resolv.conf(5), except `own` addresses. If the only server is systemd-resolved,
/// returns those in `resolved`, the content of its upstream list.
pub(crate) fn resolvers(resolv_conf: &str, resolved: Option<&str>, own: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut servers = servers(resolv_conf);
    if servers == [RESOLVED]
        && let Some(behind) = resolved.map(self::servers).filter(|behind| !behind.is_empty())
    {
        servers = behind;
    }
    let servers = servers.into_iter().map(|server| SocketAddr::new(server, 53));
    servers
        // Port 53 of this server's IP is redirected to the server's actual port.
        .filter(|server| {
            !own.iter()
                .any(|own| own.ip() == server.ip() && !own.ip().is_loopback() || own == server)
        })
        .take(SERVERS_MAX)
        .collect()
}

fn servers(resolv_conf: &str) -> Vec<IpAddr> {
    let Ok((config, _)) = parse_resolv_conf(resolv_conf) else {
        return Vec::new();
    };
    let servers = config.name_servers().iter().map(|server| server.ip);
    // A link-local address is unusable without its zone index, which parsing drops.
    servers
        .filter(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(resolv_conf: &str, resolved: Option<&str>) -> Vec<String> {
        let own = ["10.96.0.10:53".parse().unwrap()];
        resolvers(resolv_conf, resolved, &own)
            .iter()
            .map(SocketAddr::to_string)
            .collect()
    }

    #[test]
    fn servers_are_read_in_order() {
        let text =
            "# made by hand\nsearch example.com\nnameserver 192.0.2.1\nnameserver 2001:db8::1\noptions ndots:2\n";
        assert_eq!(of(text, None), ["192.0.2.1:53", "[2001:db8::1]:53"]);
        let text = "nameserver 192.0.2.1\nnameserver fe80::1\nnameserver 192.0.2.2\nnameserver 192.0.2.3\nnameserver 192.0.2.4\n";
        assert_eq!(of(text, None), ["192.0.2.1:53", "192.0.2.2:53", "192.0.2.3:53"]);
        assert!(of("", None).is_empty());
        assert!(of("options edns0", None).is_empty());
    }

    #[test]
    fn own_address_is_not_used_as_upstream() {
        assert_eq!(
            of("nameserver 10.96.0.10\nnameserver 192.0.2.1\n", None),
            ["192.0.2.1:53"]
        );
        assert!(of("nameserver 10.96.0.10\n", None).is_empty());
    }

    #[test]
    fn systemd_resolved_stub_is_bypassed() {
        let stub = "nameserver 127.0.0.53\noptions edns0 trust-ad\n";
        assert_eq!(of(stub, Some("nameserver 192.0.2.7\n")), ["192.0.2.7:53"]);
        assert_eq!(of(stub, Some("# no resolvers\n")), ["127.0.0.53:53"]);
        assert_eq!(of(stub, None), ["127.0.0.53:53"]);
        assert_eq!(
            of("nameserver 192.0.2.1\n", Some("nameserver 192.0.2.7\n")),
            ["192.0.2.1:53"]
        );
    }
}
