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
    // Where bridges show their packets to the rules for IP, what a Service leads from one pod to another is put on the
    // bridge again instead of passing the machine, and ends at the isolation of its ports.
    for path in ["bridge/bridge-nf-call-iptables", "bridge/bridge-nf-call-ip6tables"] {
        // Without the module `br_netfilter` there is no such setting.
        if sysctl::read(path).is_some() {
            settings.push(Setting::new(
                path,
                "0",
                "pods do not reach pods of the same node through Services",
            ));
        }
    }
    // As kube-proxy sets it. The kernel's default of a minute drops the NAT state of half-closed connections.
    let close_wait = "netfilter/nf_conntrack_tcp_timeout_close_wait";
    let seconds = sysctl::read(close_wait).and_then(|seconds| seconds.parse::<u64>().ok());
    if seconds.is_some_and(|seconds| seconds < 3600) && sysctl::is_writable(close_wait) {
        settings.push(Setting::new(
            close_wait,
            "3600",
            "half-closed connections break after a minute",
        ));
    }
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

const REDIRECTS: &str = "pods are told of ways that they cannot take";

/// What the tunnel needs.
pub(crate) fn of_tunnel(tunnel: &str) -> Vec<Setting> {
    // Other machines may send through the tunnel what they would send directly.
    let path = format!("ipv4/conf/{tunnel}/rp_filter");
    vec![Setting::new(path, "2", "some packets of other nodes are dropped")]
}
