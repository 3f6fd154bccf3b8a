//! Tests of pod DNS configuration.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::settings::NodeSettings;

fn node() -> NodeSettings {
    let host = "# by hand\nnameserver 192.0.2.1\nnameserver 192.0.2.2\nsearch old.example\nsearch example.com. . b.org\n\
                options ndots:1 rotate\noptions ndots:2\n";
    NodeSettings {
        cluster_dns: vec!["10.96.0.10".parse().unwrap()],
        host_dns: Some(parse_resolv_conf(host)),
        ..NodeSettings::new(engenho_features::Features::V1_34)
    }
}

fn dns(node: &NodeSettings, spec: Value) -> (String, Vec<WarningEvent>) {
    let mut spec = spec;
    spec["containers"] = json!([]);
    let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": spec});
    let pod = serde_json::from_value(pod).unwrap();
    let (config, notices) = pod_dns(&PodContext::new(&pod, node));
    let lines = [config.servers, config.searches, config.options].map(|words| words.join(" "));
    (lines.join("|"), notices)
}

#[test]
fn resolver_of_docker_is_reached_through_the_cluster_dns() {
    let node = NodeSettings {
        host_dns: Some(parse_resolv_conf("nameserver 127.0.0.11\n")),
        ..node()
    };
    for (on_host, expected) in [(false, "10.96.0.10||"), (true, "127.0.0.11||")] {
        let spec = json!({"dnsPolicy": "Default", "hostNetwork": on_host});
        assert_eq!(dns(&node, spec).0, expected);
    }
}

#[test]
fn dns_policy_selects_the_resolver_config() {
    let cluster = "10.96.0.10|ns.svc.cluster.local svc.cluster.local cluster.local example.com b.org|ndots:5";
    let host = "192.0.2.1 192.0.2.2|example.com b.org|ndots:2 rotate";
    let own = json!({"nameservers": ["192.0.2.9"], "searches": ["b.org", "c.org"],
        "options": [{"name": "ndots", "value": "3"}, {"name": "edns0"}]});
    let table = [
        (json!({}), cluster),
        (json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true}), host),
        (
            json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}),
            cluster,
        ),
        (json!({"dnsPolicy": "Default"}), host),
        (
            json!({"dnsPolicy": "None", "dnsConfig": own}),
            "192.0.2.9|b.org c.org|ndots:3 edns0",
        ),
        (
            json!({"dnsPolicy": "Default", "dnsConfig": own}),
            "192.0.2.1 192.0.2.2 192.0.2.9|example.com b.org c.org|ndots:3 rotate edns0",
        ),
    ];
    for (spec, expected) in table {
        assert_eq!(dns(&node(), spec.clone()), (expected.to_owned(), Vec::new()), "{spec}");
    }
}

#[test]
fn missing_cluster_dns_falls_back_to_default_policy() {
    let node = NodeSettings {
        addresses: vec!["192.0.2.5".parse().unwrap(), "fd00::5".parse().unwrap()],
        host_dns: None,
        ..NodeSettings::new(engenho_features::Features::V1_34)
    };
    let (config, notices) = dns(&node, json!({}));
    assert_eq!(config, "127.0.0.1 ::1|.|");
    assert_eq!(notices[0].reason, "MissingClusterDNS");
    assert!(
        notices[0]
            .message
            .starts_with("pod: \"p_ns(u)\". kubelet does not have ClusterDNS IP")
    );
}

#[test]
fn excess_nameservers_and_searches_are_dropped_with_warnings() {
    let servers: Vec<String> = (1..6).map(|n| format!("192.0.2.{n}")).collect();
    let own = json!({"nameservers": servers, "searches": ["a.org", "x".repeat(254), "b.org"]});
    let (config, notices) = dns(&node(), json!({"dnsPolicy": "None", "dnsConfig": own}));
    assert_eq!(config, "192.0.2.1 192.0.2.2 192.0.2.3|a.org b.org|");
    let messages: Vec<_> = notices.iter().map(|notice| notice.message.as_str()).collect();
    assert_eq!(
        messages,
        [
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: \
             192.0.2.1 192.0.2.2 192.0.2.3",
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: a.org \
             b.org"
        ]
    );
}

proptest! {
    #[test]
    fn search_list_of_any_file_fits_the_limit(text in "((nameserver|search|options|#x| )[ a-z0-9.:é]{0,300}\n){0,12}") {
        let mut config = parse_resolv_conf(&text);
        let mut notices = Vec::new();
        config.searches.extend((0..40).map(|n| format!("{n}{}", "a".repeat(200))));
        limit_searches(&mut config.searches, &mut notices);
        prop_assert!(config.searches.join(" ").len() <= SEARCHES_BYTES_MAX);
        prop_assert_eq!(notices.len(), 1);
    }
}
