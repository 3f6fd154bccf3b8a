//! Figures of names, Services and network policies.

use engenho_engine::{dns, proxy};

use super::{counter, gauge};

pub fn render(out: &mut String, dns: dns::Figures, proxy: proxy::Figures) {
    for (name, help, value) in [
        ("dns_noerror", "Answers without an error.", dns.no_error),
        ("dns_nxdomain", "Names that don't exist.", dns.no_name),
        ("dns_servfail", "Questions that failed.", dns.server_failure),
        ("dns_refused", "Questions that were refused.", dns.refused),
        ("dns_other", "Answers with any other code.", dns.other),
        ("dns_forwarded", "Questions passed on to resolvers.", dns.forwarded),
        (
            "dns_forward_failures",
            "Those that none answered.",
            dns.forward_failures,
        ),
        ("dns_cache_hits", "Other names from memory.", dns.cache_hits),
        (
            "proxy_forgotten_flows",
            "UDP flows to endpoints that went.",
            proxy.forgotten_flows,
        ),
    ] {
        counter(out, &format!("engenho_{name}_total"), help, value);
    }
    for (name, help, value) in [
        ("services", "Services with an address.", proxy.services),
        ("policies", "Network policies.", proxy.policies),
        ("isolated_pods", "Pods here that they isolate.", proxy.isolated_pods),
    ] {
        gauge(out, &format!("engenho_proxy_{name}"), help, value);
    }
    for (kind, table) in [("service", proxy.service_table), ("policy", proxy.policy_table)] {
        let (name, seconds) = (|what| format!("engenho_proxy_{kind}_{what}"), table.total.as_secs_f64());
        counter(out, &name("syncs_total"), "Changes of rules.", table.transactions);
        counter(out, &name("sync_seconds_total"), "Time that they took.", seconds);
        counter(out, &name("sync_failures_total"), "Refused changes.", table.failures);
        gauge(out, &name("chains"), "Chains of rules.", table.chains);
        gauge(out, &name("elements"), "Elements of sets and maps.", table.elements);
    }
}
