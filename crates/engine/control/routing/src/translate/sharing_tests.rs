//! Tests of the sharing of host names: by Ingresses, listeners and each kind of route, and across an upgrade.

use engenho_gateway_config::{EVERY_NAMESPACE, OWNED_LISTENER, Route};
use serde_json::json;

use super::grants::{HOSTS, TCP_ROUTE_PORTS};
use super::tenant_tests::{World, https, ordering, reasons, reasons_of, route};
use super::*;

const BANK: &str = "www.bank.example";
const WILDCARD: &str = "*.bank.example";

fn listener(protocol: &str, port: u16, hostname: Option<&str>) -> Value {
    json!([{
        "name": "l", "protocol": protocol, "port": port, "hostname": hostname, "tls": {"mode": "Passthrough"},
        "allowedRoutes": {"namespaces": {"from": "All"}},
    }])
}

/// Attaches the route `r` of a namespace to the Gateway `infra/g`, and plans.
fn attach(world: &mut World, kind: Kind, namespace: &str, hosts: &[&str]) -> Plan {
    let rules = json!([{"backendRefs": [{"name": "web-1", "port": 80}]}]);
    let spec = json!({"parentRefs": [{"name": "g", "namespace": "infra"}], "hostnames": hosts, "rules": rules});
    world.put(kind.plural(), &format!("{namespace}/r"), json!({}), spec);
    world.offline.plan()
}

fn delete(world: &mut World, kind: Kind, namespace: &str, name: &str) -> Plan {
    world.offline.translator.apply(&Id::new(kind, namespace, name), None);
    world.offline.plan()
}

fn status(plan: &Plan, kind: Kind, namespace: &str, name: &str) -> Value {
    plan.reports[&Id::new(kind, namespace, name)].merge(&json!({}), "now")
}

fn is_served(plan: &Plan, kind: Kind, namespace: &str) -> bool {
    let is_accepted = status(plan, kind, namespace, "r")["parents"][0]["conditions"][0]["status"] == "True";
    let key = Id::new(kind, namespace, "r").to_string();
    assert_eq!(plan.entries.contains_key(key.as_str()), is_accepted, "{key}");
    is_accepted
}

fn has_ingress(plan: &Plan, namespace: &str, host: &str) -> bool {
    let key = format!("Ingress/{namespace}/s/{host}");
    plan.entries.contains_key(key.as_str())
}

/// Returns the namespaces whose wide routes the data plane gives a host to, or `None` if it has no owner there.
pub(crate) fn wide_users<'a>(plan: &'a Plan, host: &str) -> Option<Vec<&'a str>> {
    let lists = plan.entries.values().filter_map(|entry| match &**entry {
        Entry::Route(route) => Some((route.name.strip_prefix("owned/")?, route)),
        _ => None,
    });
    let has_host = |route: &Route, prefix: &str| {
        let mut attachments = route.attachments.iter().filter(|at| at.listener.starts_with(prefix));
        attachments.any(|at| at.hostnames.iter().any(|name| name == host))
    };
    let users = Vec::from_iter(lists.filter(|(_, route)| has_host(route, "")));
    let is_owned = users.iter().any(|(_, route)| has_host(route, OWNED_LISTENER));
    is_owned.then(|| users.into_iter().map(|(namespace, _)| namespace).collect())
}

#[test]
fn host_and_its_list_outlive_the_owners_ingress_and_the_leader() {
    for held in [BANK, WILDCARD] {
        let mut world = World::default();
        world.site("bank/s", held, "/", None, json!({SHARE: "friend"}));
        let plan = world.site("team/s", BANK, "/x", None, json!({}));
        assert_eq!(reasons(&plan, "team", "s"), ["HostNotShared"]);
        let records = delete(&mut world, Kind::Ingress, "bank", "s").owners;

        let mut next = World::default();
        next.offline.translator.restore(|| Records::clone(&records));
        let plan = next.site("team/s", BANK, "/x", Some(BANK), json!({}));
        assert!(!has_ingress(&plan, "team", BANK) && ordering(&plan, BANK).is_empty());
        let plan = next.site("friend/s", BANK, "/f", None, json!({}));
        assert!(has_ingress(&plan, "friend", BANK));
        let plan = next.site("bank/s", held, "/", None, json!({}));
        assert!(has_ingress(&plan, "bank", held) && !has_ingress(&plan, "friend", BANK));
    }
}

#[test]
fn host_passes_on_only_by_an_administrators_act() {
    let acts: [fn(&mut World, Records); 3] = [
        |world, _| world.annotate("team", HOSTS, BANK),
        |world, records| world.offline.translator.release(records),
        |world, _| _ = world.offline.cluster.deleted_namespaces.insert("bank".to_owned()),
    ];
    for (number, act) in acts.into_iter().enumerate() {
        for is_in_use in [false, true] {
            let mut world = World::default();
            world.site("bank/s", BANK, "/", None, json!({}));
            let records = world.site("team/s", BANK, "/", None, json!({})).owners;
            if !is_in_use {
                assert!(!has_ingress(
                    &delete(&mut world, Kind::Ingress, "bank", "s"),
                    "team",
                    BANK
                ));
            }
            act(&mut world, Records::clone(&records));
            let plan = world.offline.plan();
            let has_moved = number == 0 || !is_in_use;
            let served = ["team", "bank"].map(|namespace| has_ingress(&plan, namespace, BANK));
            assert_eq!(served, [has_moved, !has_moved], "{number} {is_in_use}");
        }
    }
}

#[test]
fn route_shares_a_host_only_through_a_listener_that_names_it() {
    for (kind, protocol) in [
        (Kind::HttpRoute, "HTTP"),
        (Kind::GrpcRoute, "HTTP"),
        (Kind::TlsRoute, "TLS"),
    ] {
        for hostname in [None, Some(WILDCARD), Some(BANK)] {
            let mut world = World::default();
            world.gateway("infra/g", listener(protocol, 443, hostname));
            assert!(is_served(&attach(&mut world, kind, "bank", &[BANK]), kind, "bank"));
            let is_shared = hostname == Some(BANK);
            let plan = attach(&mut world, kind, "team", &[BANK]);
            assert_eq!(is_served(&plan, kind, "team"), is_shared, "{kind:?} {hostname:?}");
            let attached = &status(&plan, Kind::Gateway, "infra", "g")["listeners"][0]["attachedRoutes"];
            assert_eq!(*attached, 1 + u64::from(is_shared));
            assert_eq!(
                is_served(&delete(&mut world, kind, "bank", "r"), kind, "team"),
                is_shared
            );

            let plan = attach(&mut world, kind, "team", &[]);
            assert!(is_served(&plan, kind, "team"));
            assert_eq!(wide_users(&plan, BANK).unwrap().contains(&"team"), is_shared);
        }
    }
}

#[test]
fn route_keeps_its_own_hosts_beside_a_refused_one() {
    let mut world = World::default();
    world.gateway("infra/g", listener("HTTP", 81, None));
    attach(&mut world, Kind::HttpRoute, "bank", &[WILDCARD]);
    let plan = attach(&mut world, Kind::HttpRoute, "team", &[BANK, "team.example"]);
    assert_eq!(
        route(&plan, "HTTPRoute/team/r").attachments[0].hostnames,
        ["team.example"]
    );
    assert_eq!(reasons_of(&plan, Kind::HttpRoute, "team", "r"), ["HostNotShared"]);
}

#[test]
fn wide_rule_of_an_ingress_gets_a_host_only_if_that_is_shared() {
    for (list, expected) in [
        ("friend", &["bank"][..]),
        ("team", &["bank", "team"]),
        ("*", &[EVERY_NAMESPACE, "bank"]),
    ] {
        for host in ["", WILDCARD] {
            let mut world = World::default();
            world.site("bank/s", BANK, "/", None, json!({SHARE: list}));
            world.site("team/s", host, "/", None, json!({}));
            let plan = delete(&mut world, Kind::Ingress, "bank", "s");
            assert_eq!(wide_users(&plan, BANK).unwrap(), expected, "{host}");
        }
    }
}

#[test]
fn listener_with_another_namespaces_host_is_refused_and_displaces_none() {
    let mut world = World::default();
    let spec = json!({
        "gatewayClassName": "engenho", "listeners": listener("HTTP", 81, None),
        "allowedListeners": {"namespaces": {"from": "All"}},
    });
    world.put("gateways", "infra/g", json!({}), spec);
    let add_set = |world: &mut World, namespace: &str| {
        let spec = json!({"parentRef": {"name": "g", "namespace": "infra"}, "listeners": https(BANK, 443)});
        world.put("listenersets", &format!("{namespace}/s"), json!({}), spec);
        world.offline.plan()
    };
    world.annotate("bank", HOSTS, BANK);
    add_set(&mut world, "team");
    let plan = add_set(&mut world, "bank");
    let reason = |namespace: &str| {
        status(&plan, Kind::ListenerSet, namespace, "s")["listeners"][0]["conditions"][0]["reason"].clone()
    };
    assert_eq!(["team", "bank"].map(reason), ["HostNotShared", "Accepted"]);
    let Entry::Frontend(frontend) = &*plan.entries["frontend/Gateway/infra/g/Tcp/443"] else {
        panic!("no frontend")
    };
    let ids = Vec::from_iter(frontend.listeners.iter().map(|listener| &*listener.id));
    assert_eq!(ids, ["ListenerSet/bank/s/https"]);
}

#[test]
fn tcp_route_on_a_web_port_needs_a_grant() {
    for (namespace, port, granted, expected) in [
        ("team", 80, "", false),
        ("team", 443, "80", false),
        ("infra", 443, "", false),
        ("team", 443, "80, 443", true),
        ("team", 9300, "", true),
        ("kube-system", 80, "", true),
    ] {
        let mut world = World::default();
        world.annotate(namespace, TCP_ROUTE_PORTS, granted);
        world.gateway("infra/g", listener("TCP", port, None));
        let plan = attach(&mut world, Kind::TcpRoute, namespace, &[]);
        assert_eq!(
            is_served(&plan, Kind::TcpRoute, namespace),
            expected,
            "{namespace} {port}"
        );
    }
}

#[test]
fn upgrade_grants_exactly_what_was_served() {
    let mut world = World::default();
    world.offline.cluster.awaits_grants = true;
    world.site("bank/s", BANK, "/", None, json!({}));
    world.site("guest/s", BANK, "/x", None, json!({}));
    world.site("shop/s", "shop.example", "/", None, json!({SHARE: ""}));
    world.site("refused/s", "shop.example", "/x", None, json!({}));
    world.gateway("edge/g", https(BANK, 8443));
    let mut listeners = listener("TCP", 80, None);
    listeners[0]["name"] = json!("tcp");
    let listeners = json!([listeners[0], listener("HTTP", 81, None)[0]]);
    world.gateway("infra/g", listeners);
    attach(&mut world, Kind::TcpRoute, "raw", &[]);
    attach(&mut world, Kind::HttpRoute, "app", &["app.example"]);
    attach(&mut world, Kind::HttpRoute, "api", &["app.example"]);
    let before = attach(&mut world, Kind::HttpRoute, "fallback", &[]);
    let mut lines = Vec::new();
    for (annotation, namespace, items) in before.missing.lists.all() {
        let value = Vec::from_iter(items.iter().map(String::as_str)).join(",");
        world.annotate(namespace, annotation, &value);
        lines.push(format!("{namespace} {value}"));
    }
    let expected = [
        "api app.example",
        "edge www.bank.example",
        "fallback app.example",
        "guest www.bank.example",
        "raw 80",
    ];
    assert_eq!(lines, expected);
    assert!(has_ingress(&before, "guest", BANK) && is_served(&before, Kind::HttpRoute, "api"));
    assert_eq!(world.offline.plan().missing, Missing::default());
    world.offline.cluster.awaits_grants = false;
    world.offline.translator.invalidate();
    assert_eq!(world.offline.plan().entries, before.entries);
    assert!(!has_ingress(
        &world.site("late/s", BANK, "/y", None, json!({})),
        "late",
        BANK
    ));
}
