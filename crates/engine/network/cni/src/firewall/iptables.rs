//! Accept rules for pods in iptables' `INPUT` and `FORWARD` chains.
//!
//! They are added with the `iptables` program, which knows whether the host uses the legacy or the nftables backend.

use std::io;

use ipnet::IpNet;

use crate::options::Options;

/// The programs for IPv4 and IPv6.
const PROGRAMS: [&str; 2] = ["iptables", "ip6tables"];
const CHAINS: [&str; 2] = ["FORWARD", "INPUT"];

/// Returns the rules of a chain, as `iptables -S` prints them.
///
/// On the host, pods may reach the DNAT targets of Services and of the DNS redirect, and the kubelet, which
/// authenticates its clients. The host's other ports stay closed to them.
fn rules(chain: &str, options: &Options, ipv6: bool) -> Vec<String> {
    let bridge = &options.bridge;
    let matches: Vec<String> = if chain == "FORWARD" {
        let interfaces = options.forwarding_interfaces().into_iter();
        interfaces
            .flat_map(|name| [format!("-i {name}"), format!("-o {name}")])
            .collect()
    } else {
        let kinds = ["-m conntrack --ctstate DNAT", "-p tcp -m tcp --dport 10250"];
        let kinds = kinds.into_iter().chain(ipv6.then_some("-p ipv6-icmp"));
        kinds.map(|kind| format!("-i {bridge} {kind}")).collect()
    };
    matches
        .iter()
        .map(|matches| format!("{chain} {matches} -j ACCEPT"))
        .collect()
}

/// Adds the rules to each chain that filters. Returns the problems.
pub(crate) async fn open(options: &Options, ranges: &[IpNet]) -> Vec<String> {
    let mut problems = Vec::new();
    for (program, ipv6) in PROGRAMS.into_iter().zip([false, true]) {
        if !ranges.iter().any(|range| range.addr().is_ipv6() == ipv6) {
            continue;
        }
        for chain in CHAINS {
            // If the program or its kernel support is missing, there are no iptables rules.
            let listed = run(program, &format!("-S {chain}")).await.unwrap_or_default();
            for rule in missing(&listed, rules(chain, options, ipv6)) {
                if let Err(error) = run(program, &format!("-I {rule}")).await {
                    problems.push(format!("the host's firewall may drop pod traffic: {error}"));
                }
            }
        }
    }
    problems
}

/// Removes the rules.
pub(crate) async fn close(options: &Options) {
    for (program, ipv6) in PROGRAMS.into_iter().zip([false, true]) {
        for chain in CHAINS {
            let listed = run(program, &format!("-S {chain}")).await.unwrap_or_default();
            for rule in rules(chain, options, ipv6).iter().filter(|rule| has(&listed, rule)) {
                if let Err(error) = run(program, &format!("-D {rule}")).await {
                    tracing::warn!(%error, "failed to remove a firewall rule for pods");
                }
            }
        }
    }
}

fn has(listed: &str, rule: &str) -> bool {
    listed.lines().any(|line| line.trim().strip_prefix("-A ") == Some(rule))
}

/// Returns the rules that a chain lacks. A chain that accepts everything needs none.
fn missing(listed: &str, mut rules: Vec<String>) -> Vec<String> {
    let is_open = listed
        .lines()
        .all(|line| line.starts_with("-P ") && line.trim_end().ends_with(" ACCEPT"));
    rules.retain(|rule| !is_open && !has(listed, rule));
    rules
}

pub(super) async fn run(program: &str, arguments: &str) -> io::Result<String> {
    let arguments: Vec<&str> = ["-w", "5"].into_iter().chain(arguments.split(' ')).collect();
    super::run(program, &arguments).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_chain_that_filters_gets_the_rules_it_lacks() {
        let all = rules("FORWARD", &Options::default(), false);
        let lacking = |listed| missing(listed, all.clone());
        assert_eq!(lacking("-P FORWARD ACCEPT\n"), [""; 0]);
        assert_eq!(lacking(""), [""; 0]);
        assert_eq!(lacking("-P FORWARD DROP\n"), all);
        assert_eq!(lacking("-P FORWARD ACCEPT\n-A FORWARD -j REJECT\n"), all);
        assert_eq!(lacking("-P FORWARD DROP\n-A FORWARD -i engenho0 -j ACCEPT\n"), all[1..]);
    }
}
