//! Settings of the kernel that the network needs, and what does not work without each.

use ipnet::IpNet;

use crate::kernel::Machine;
use crate::kernel::sysctl::{self, Setting};

/// What pods need to get anywhere.
pub(crate) fn of_pods(bridge: &str, machine: &Machine, ranges: &[IpNet]) -> Vec<Setting> {
    let mut settings = vec![
        Setting::new("ipv4/ip_forward", "1", "pods reach this machine only"),
        // The kernel sends redirects if either of the two says so.
        Setting::new("ipv4/conf/all/send_redirects", "0", REDIRECTS),
        Setting::new(format!("ipv4/conf/{bridge}/send_redirects"), "0", REDIRECTS),
        Setting::new(
            format!("ipv4/conf/{bridge}/rp_filter"),
            "1",
            "pods can send with the addresses of others",
        ),
        // What pods send to 127.0.0.0/8 is dropped by a rule of this program.
        Setting::new(
            format!("ipv4/conf/{bridge}/route_localnet"),
            "1",
            "host ports cannot be reached at 127.0.0.1",
        ),
    ];
    settings.extend(conntrack());
    if ranges.iter().any(|range| matches!(range, IpNet::V6(_))) {
        let forwards = sysctl::read("ipv6/conf/all/forwarding").is_some_and(|value| value != "0");
        for interface in machine.interfaces.iter().filter(|_| !forwards) {
            // A router listens to no other router unless it is told to, and would lose its own way out.
            let path = format!("ipv6/conf/{}/accept_ra", interface.name);
            if sysctl::read(&path).is_some_and(|value| value == "1") {
                settings.push(Setting::new(path, "2", "this machine may lose its IPv6 routes"));
            }
        }
        let otherwise = "pods reach this machine only with IPv6";
        settings.push(Setting::new("ipv6/conf/all/forwarding", "1", otherwise));
    }
    settings
}

/// Returns kube-proxy's conntrack settings. Larger limits, and a timeout that somebody has chosen, stay.
fn conntrack() -> Vec<Setting> {
    const KERNEL_ESTABLISHED_S: u64 = 432_000;
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let entries = (32_768 * cores).max(131_072);
    let setting = |name: &str, value: u64, is_wrong: fn(u64, u64) -> bool, otherwise| {
        let path = format!("netfilter/nf_conntrack_{name}");
        let current = sysctl::read(&path)?.parse().ok()?;
        // Limits are read-only outside of the host's network namespace.
        (is_wrong(current, value) && sysctl::is_writable(&path)).then(|| Setting::new(path, value, otherwise))
    };
    let is_lower = |current, wanted| current < wanted;
    let is_default = |current, _| current == KERNEL_ESTABLISHED_S;
    [
        setting("max", entries, is_lower, "new connections are dropped under load"),
        setting(
            "buckets",
            entries / 4,
            is_lower,
            "conntrack lookups are slow under load",
        ),
        setting(
            "tcp_timeout_established",
            86_400,
            is_default,
            "dead connections fill the conntrack table",
        ),
        setting(
            "tcp_timeout_close_wait",
            3600,
            is_lower,
            "half-closed connections break after a minute",
        ),
    ]
    .into_iter()
    .flatten()
    .collect()
}

const REDIRECTS: &str = "pods are told of ways that they cannot take";

/// What the tunnel needs.
pub(crate) fn of_tunnel(tunnel: &str) -> Vec<Setting> {
    // Other machines may send through the tunnel what they would send directly.
    let path = format!("ipv4/conf/{tunnel}/rp_filter");
    vec![Setting::new(path, "2", "some packets of other nodes are dropped")]
}
