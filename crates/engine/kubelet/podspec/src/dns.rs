//! Pod DNS configuration (`resolv.conf`) from `dnsPolicy`, `dnsConfig` and the host's `resolv.conf`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engenho_cri::v1::DnsConfig;
use k8s_openapi::api::core::v1::{PodDNSConfig, PodDNSConfigOption};

use crate::context::{PodContext, WarningEvent};
use crate::pods;

const SERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const SEARCH_BYTES_MAX: usize = 253;
const SEARCHES_BYTES_MAX: usize = 2048;
/// Content beyond this size is ignored.
const FILE_BYTES_MAX: usize = 10 << 20;
/// Names with fewer than five dots are tried in the cluster's search domains first.
const CLUSTER_OPTION: &str = "ndots:5";
/// Docker's resolver, which exists only in the network namespace of the node's container.
const DOCKER_RESOLVER: &str = "127.0.0.11";

/// Parses a `resolv.conf`. Unknown lines are skipped. The last `search` line wins, as does the last value of an option.
/// Only the first 10 MiB are read.
pub fn parse_resolv_conf(text: &str) -> DnsConfig {
    let mut config = DnsConfig::default();
    for line in text[..text.floor_char_boundary(FILE_BYTES_MAX)].lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => config.servers.extend(words.next().map(str::to_owned)),
            Some("search") => {
                let names = words.filter(|name| *name != ".");
                config.searches = names
                    .map(|name| name.strip_suffix('.').unwrap_or(name).to_owned())
                    .collect();
            }
            Some("options") => config.options.extend(words.map(str::to_owned)),
            _ => {}
        }
    }
    config.options = last_of_each(config.options);
    config
}

/// Keeps the last value of each option, at the position of its first.
fn last_of_each(options: Vec<String>) -> Vec<String> {
    let (mut kept, mut places) = (Vec::new(), BTreeMap::new());
    for option in options {
        let name = option.split(':').next().unwrap_or_default().to_owned();
        let place = *places.entry(name).or_insert(kept.len());
        match kept.get_mut(place) {
            Some(earlier) => *earlier = option,
            None => kept.push(option),
        }
    }
    kept
}

/// Returns the pod's DNS config, with warnings for anything that had to be omitted.
pub(crate) fn pod_dns(context: &PodContext<'_>) -> (DnsConfig, Vec<WarningEvent>) {
    let spec = pods::spec(context.pod);
    let policy = spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    let on_host = pods::has_host_network(context.pod);
    let mut notices = Vec::new();
    let mut config = match policy {
        "None" => DnsConfig::default(),
        "Default" if on_host => of_host(context),
        "Default" => reachable_from_pod(of_host(context), &context.node.cluster_dns),
        "ClusterFirst" if on_host => of_host(context),
        _ if context.node.cluster_dns.is_empty() => {
            let pod = pods::described(context.pod);
            notices.push(WarningEvent {
                reason: "MissingClusterDNS",
                message: format!(
                    "pod: \"{pod}\". kubelet does not have ClusterDNS IP configured and cannot create Pod using \
                     \"ClusterFirst\" policy. Falling back to \"Default\" policy."
                ),
            });
            of_host(context)
        }
        _ => of_cluster(context),
    };
    if let Some(own) = &spec.dns_config {
        merge(&mut config, own);
    }
    limit_servers(&mut config.servers, &mut notices);
    limit_searches(&mut config.searches, &mut notices);
    (config, notices)
}

fn of_host(context: &PodContext<'_>) -> DnsConfig {
    if let Some(config) = &context.node.host_dns {
        return config.clone();
    }
    let loopback = |address: &IpAddr| if address.is_ipv6() { "::1" } else { "127.0.0.1" }.to_owned();
    let mut servers: Vec<String> = context.node.addresses.iter().map(loopback).collect();
    if servers.is_empty() {
        servers.push("127.0.0.1".to_owned());
    }
    DnsConfig {
        servers,
        searches: vec![".".to_owned()],
        options: Vec::new(),
    }
}

/// Replaces Docker's resolver with the cluster DNS, which forwards to it.
fn reachable_from_pod(mut config: DnsConfig, cluster_dns: &[IpAddr]) -> DnsConfig {
    if config.servers == [DOCKER_RESOLVER] && !cluster_dns.is_empty() {
        config.servers = cluster_dns.iter().map(IpAddr::to_string).collect();
    }
    config
}

fn of_cluster(context: &PodContext<'_>) -> DnsConfig {
    let node = context.node;
    let host = node.host_dns.iter().flat_map(|host| host.searches.iter().cloned());
    let domain = &node.cluster_domain;
    let namespace = pods::namespace(context.pod);
    let own = match domain.is_empty() {
        true => Vec::new(),
        false => vec![
            format!("{namespace}.svc.{domain}"),
            format!("svc.{domain}"),
            domain.clone(),
        ],
    };
    DnsConfig {
        servers: node.cluster_dns.iter().map(IpAddr::to_string).collect(),
        searches: once_each(own.into_iter().chain(host)),
        options: vec![CLUSTER_OPTION.to_owned()],
    }
}

fn once_each(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.filter(|name| seen.insert(name.clone())).collect()
}

/// Merges in the pod's `dnsConfig`.
fn merge(config: &mut DnsConfig, own: &PodDNSConfig) {
    let joined = |had: &mut Vec<String>, more: &Option<Vec<String>>| {
        let had = std::mem::take(had).into_iter();
        once_each(had.chain(more.iter().flatten().cloned()))
    };
    config.servers = joined(&mut config.servers, &own.nameservers);
    config.searches = joined(&mut config.searches, &own.searches);
    for PodDNSConfigOption { name, value } in own.options.iter().flatten() {
        let name = name.as_deref().unwrap_or_default();
        let option = match value.as_deref() {
            None | Some("") => name.to_owned(),
            Some(value) => format!("{name}:{value}"),
        };
        config.options.push(option);
    }
    config.options = last_of_each(std::mem::take(&mut config.options));
}

fn limit_servers(servers: &mut Vec<String>, notices: &mut Vec<WarningEvent>) {
    if servers.len() <= SERVERS_MAX {
        return;
    }
    servers.truncate(SERVERS_MAX);
    notices.push(WarningEvent {
        reason: "DNSConfigForming",
        message: format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            servers.join(" ")
        ),
    });
}

/// Drops search domains beyond the resolver's limits. glibc aborts on a domain longer than 255 characters.
fn limit_searches(searches: &mut Vec<String>, notices: &mut Vec<WarningEvent>) {
    let before = searches.len();
    searches.truncate(SEARCHES_MAX);
    searches.retain(|name| name.len() <= SEARCH_BYTES_MAX);
    let mut bytes = 0;
    let fits = |name: &String| {
        bytes += name.len() + usize::from(bytes > 0);
        bytes <= SEARCHES_BYTES_MAX
    };
    let fitting = searches.iter().map(fits).take_while(|fits| *fits).count();
    searches.truncate(fitting);
    if searches.len() < before {
        notices.push(WarningEvent {
            reason: "DNSConfigForming",
            message: format!(
                "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
                searches.join(" ")
            ),
        });
    }
}

#[cfg(test)]
#[path = "dns_tests.rs"]
mod tests;
