//! Metrics of cluster DNS, the Service proxy and NetworkPolicies.

use engenho_dns as dns;
use engenho_proxy as proxy;

use super::Families;

pub(super) fn collect_dns(out: &mut Families, dns: dns::DnsStats) {
    out.counter(
        "engenho_dns_noerror_total",
        "Number of DNS responses with the code NOERROR.",
        dns.no_error as f64,
    );
    out.counter(
        "engenho_dns_nxdomain_total",
        "Number of DNS responses with the code NXDOMAIN.",
        dns.no_name as f64,
    );
    out.counter(
        "engenho_dns_servfail_total",
        "Number of DNS responses with the code SERVFAIL.",
        dns.server_failure as f64,
    );
    out.counter(
        "engenho_dns_refused_total",
        "Number of DNS responses with the code REFUSED.",
        dns.refused as f64,
    );
    out.counter(
        "engenho_dns_other_total",
        "Number of DNS responses with any other code.",
        dns.other as f64,
    );
    out.counter(
        "engenho_dns_forwarded_total",
        "Number of DNS queries forwarded to upstream resolvers.",
        dns.forwarded as f64,
    );
    out.counter(
        "engenho_dns_forward_failures_total",
        "Number of forwarded DNS queries that no upstream resolver answered.",
        dns.forward_failures as f64,
    );
    out.counter(
        "engenho_dns_cache_hits_total",
        "Number of DNS queries for external names that were answered from the cache.",
        dns.cache_hits as f64,
    );
}

pub(super) fn collect_proxy(out: &mut Families, proxy: proxy::ProxyStats) {
    out.counter(
        "engenho_proxy_forgotten_flows_total",
        "Number of UDP conntrack entries deleted because their endpoint was removed.",
        proxy.forgotten_flows as f64,
    );
    out.gauge(
        "engenho_proxy_services",
        "Number of Services with a cluster IP.",
        proxy.services as f64,
    );
    out.gauge(
        "engenho_proxy_policies",
        "Number of NetworkPolicies in the cluster.",
        proxy.policies as f64,
    );
    out.gauge(
        "engenho_proxy_isolated_pods",
        "Number of pods on this node that a NetworkPolicy isolates.",
        proxy.isolated_pods as f64,
    );

    let table = &proxy.service_table;
    out.counter(
        "engenho_proxy_service_syncs_total",
        "Number of nftables transactions that changed the Service table.",
        table.transactions as f64,
    );
    out.counter(
        "engenho_proxy_service_sync_seconds_total",
        "Total time spent in nftables transactions on the Service table, in seconds.",
        table.total.as_secs_f64(),
    );
    out.counter(
        "engenho_proxy_service_sync_failures_total",
        "Number of nftables transactions on the Service table that the kernel rejected.",
        table.failures as f64,
    );
    out.gauge(
        "engenho_proxy_service_chains",
        "Number of chains in the nftables Service table.",
        table.chains as f64,
    );
    out.gauge(
        "engenho_proxy_service_elements",
        "Number of set and map elements in the nftables Service table.",
        table.elements as f64,
    );

    let table = &proxy.policy_table;
    out.counter(
        "engenho_proxy_policy_syncs_total",
        "Number of nftables transactions that changed the NetworkPolicy table.",
        table.transactions as f64,
    );
    out.counter(
        "engenho_proxy_policy_sync_seconds_total",
        "Total time spent in nftables transactions on the NetworkPolicy table, in seconds.",
        table.total.as_secs_f64(),
    );
    out.counter(
        "engenho_proxy_policy_sync_failures_total",
        "Number of nftables transactions on the NetworkPolicy table that the kernel rejected.",
        table.failures as f64,
    );
    out.gauge(
        "engenho_proxy_policy_chains",
        "Number of chains in the nftables NetworkPolicy table.",
        table.chains as f64,
    );
    out.gauge(
        "engenho_proxy_policy_elements",
        "Number of set and map elements in the nftables NetworkPolicy table.",
        table.elements as f64,
    );
}
