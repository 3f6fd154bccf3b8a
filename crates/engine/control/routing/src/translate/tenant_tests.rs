//! Tests of what one namespace can do to another: limits, ownership of hosts, and guards that fail closed.

use engenho_gateway_config::{
    Filter, Mode, OWNED_LISTENER, PathMatch, Route, SELF_SIGNED_KEY, VALIDATION_LISTENER, owner_listener,
};
use proptest::prelude::*;
use serde_json::json;

use super::offline::Offline;
use super::*;

const MIB: usize = 1 << 20;
const NGINX: &str = annotations::PREFIX;

/// A cluster whose objects are as old as their first write. A name is `NAMESPACE/NAME`.
#[derive(Default)]
pub(crate) struct World {
    pub offline: Offline,
    created: BTreeMap<String, usize>,
}

impl World {
    pub(crate) fn put(&mut self, plural: &str, name: &str, annotations: Value, spec: Value) {
        let group = if plural == "ingresses" {
            "networking.k8s.io"
        } else {
            crate::api::GROUP
        };
        let (key, next) = (format!("{group}/{plural}/{name}"), self.created.len());
        let second = *self.created.entry(key.clone()).or_insert(next);
        let created = format!("2026-01-01T00:{:02}:{:02}Z", second / 60, second % 60);
        let object = json!({"metadata": {"annotations": annotations, "creationTimestamp": created}, "spec": spec});
        self.offline.apply(&key, Some(object.to_string().as_bytes()));
    }

    /// Writes an Ingress that asks for ACME, and plans. `tls` is a host, with a Secret for that name.
    pub(crate) fn site(
        &mut self,
        name: &str,
        host: &str,
        path: &str,
        tls: Option<&str>,
        mut annotations: Value,
    ) -> Plan {
        let mut spec = spec(host, [path.to_owned()]);
        let item = |host: &str| json!({"hosts": [host], "secretName": format!("tls-{}", host.replace('*', "_"))});
        (spec["tls"], annotations["engenho.io/acme"]) = (tls.into_iter().map(item).collect(), json!("true"));
        self.put("ingresses", name, annotations, spec);
        self.offline.plan()
    }

    /// Sets an annotation of a Namespace.
    pub(crate) fn annotate(&mut self, namespace: &str, key: &str, value: &str) {
        let annotations = self.offline.cluster.annotations.entry(namespace.to_owned());
        annotations.or_default().insert(key.to_owned(), value.to_owned());
        self.offline.translator.invalidate();
    }

    pub(crate) fn gateway(&mut self, name: &str, listeners: Value) {
        let spec = json!({"gatewayClassName": "engenho", "listeners": listeners});
        self.put("gateways", name, json!({"engenho.io/acme": "true"}), spec);
    }
}

pub(crate) fn spec(host: &str, paths: impl IntoIterator<Item = String>) -> Value {
    let path = |path| json!({"path": path, "pathType": "Prefix", "backend": {"service": {"name": "web-1", "port": {"number": 80}}}});
    json!({"ingressClassName": "engenho", "rules": [{"host": host, "http": {"paths": Value::from_iter(paths.into_iter().map(path))}}]})
}

fn numbered(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("/{number}"))
}

fn allowlist(count: usize) -> Value {
    let ranges = Vec::from_iter((0..count).map(|number| format!("10.{}.{}.0/24", number / 256, number % 256)));
    json!({format!("{NGINX}allowlist-source-range"): ranges.join(",")})
}

pub(crate) fn https(host: &str, port: u16) -> Value {
    json!([{
        "name": "https", "protocol": "HTTPS", "port": port, "hostname": host, "tls": {"certificateRefs": [{"name": "tls-a"}]},
        "allowedRoutes": {"namespaces": {"from": "All"}},
    }])
}

pub(crate) fn route<'a>(plan: &'a Plan, key: &str) -> &'a Route {
    match plan.entries.get(key).map(|entry| &**entry) {
        Some(Entry::Route(route)) => route,
        other => panic!("{key}: {other:?}"),
    }
}

pub(crate) fn is_blocked(route: &Route) -> bool {
    route
        .rules
        .iter()
        .all(|rule| rule.filters == [Filter::Respond(503)] && rule.backends.is_empty())
}

pub(crate) fn reasons(plan: &Plan, namespace: &str, name: &str) -> Vec<&'static str> {
    reasons_of(plan, Kind::Ingress, namespace, name)
}

pub(crate) fn reasons_of(plan: &Plan, kind: Kind, namespace: &str, name: &str) -> Vec<&'static str> {
    let warnings = plan.reports[&Id::new(kind, namespace, name)].warnings();
    warnings.iter().map(|warning| warning.reason).collect()
}

fn listeners(plan: &Plan) -> &[engenho_gateway_config::Listener] {
    match &*plan.entries["frontend/IngressClass/engenho/Tcp/443"] {
        Entry::Frontend(frontend) => &frontend.listeners,
        other => panic!("{other:?}"),
    }
}

/// Returns the certificates that are listed for a name.
fn certificates<'a>(plan: &'a Plan, host: &str) -> Vec<&'a str> {
    let all = listeners(plan)[0].certificates.iter();
    all.filter(|reference| reference.hosts.iter().any(|own| own == host))
        .map(|reference| &*reference.key)
        .collect()
}

/// Returns the namespaces that order a certificate for a host.
pub(crate) fn ordering<'a>(plan: &'a Plan, host: &str) -> Vec<&'a str> {
    let orders = plan.orders.iter().filter(|order| order.hosts.contains(host));
    orders.map(|order| &*order.secret.namespace).collect()
}

fn json_bytes(plan: &Plan) -> usize {
    serde_json::to_vec(&plan.entries).unwrap().len()
}

#[test]
fn only_the_owner_gets_or_supplies_a_certificate() {
    let (mut world, bank) = (World::default(), "bank.example");
    world.annotate("team", GUEST_HOSTS, bank);
    world.site("team/older", "team.example", "/", Some(bank), json!({}));
    world.site("bank/site", bank, "/", Some(bank), json!({}));
    world.site("team/older", bank, "/", Some(bank), json!({}));
    world.gateway("team/g", https(bank, 8443));
    let plan = world.offline.plan();
    assert_eq!(certificates(&plan, bank), ["certificate/bank/tls-bank.example"]);
    assert_eq!(ordering(&plan, bank), ["bank"]);
    assert!(!plan.entries.contains_key("certificate/team/tls-bank.example"));
    assert_eq!(
        (reasons(&plan, "team", "older"), reasons(&plan, "bank", "site")),
        (vec!["HostNotOwned"], vec![])
    );
    let (owner, guest) = (
        route(&plan, "Ingress/bank/site/bank.example"),
        route(&plan, "Ingress/team/older/bank.example"),
    );
    let validates = |route: &Route| route.attachments.iter().any(|at| *at.listener == *VALIDATION_LISTENER);
    assert!(owner.created < guest.created && validates(owner) && !validates(guest));
}

#[test]
fn foreign_wildcards_get_nothing_of_an_owned_host() {
    let (mut world, bank) = (World::default(), "bank.example");
    world.site("bank/site", bank, "/", None, json!({}));
    world.gateway("shop/g", https("shop.example", 8443));
    world.site(
        "team/all",
        "*.example",
        "/",
        Some("*.example"),
        json!({format!("{NGINX}ssl-passthrough"): "true"}),
    );
    let mut by_names = spec("team.test", numbered(1));
    by_names["tls"] = json!([{"secretName": "tls-bank.example"}, {"secretName": "tls-_bank.example"}]);
    world.put("ingresses", "team/names", json!({}), by_names);
    let plan = world.offline.plan();
    assert_eq!(certificates(&plan, bank), [SELF_SIGNED_KEY]);
    assert!(certificates(&plan, "*bank.example").is_empty());
    assert!(
        route(&plan, "Ingress/bank/site/bank.example").rules[0]
            .filters
            .is_empty()
    );
    let modes = listeners(&plan)
        .iter()
        .map(|listener| (listener.hostname.as_deref(), listener.mode));
    assert_eq!(
        Vec::from_iter(modes)[1..],
        [(Some("*.example"), Mode::Passthrough), (Some(bank), Mode::Https)]
    );
    assert_eq!(
        route(&plan, VALIDATION_LISTENER).attachments[0].hostnames,
        ["shop.example"]
    );
}

#[test]
fn wildcard_holds_new_names_until_its_owner_shares_them() {
    let (mut world, all, app) = (World::default(), "*.corp.example", "app.corp.example");
    world.site("infra/all", all, "/", None, json!({}));
    assert!(ordering(&world.site("app/site", app, "/", Some(app), json!({})), app).is_empty());
    let plan = world.site("infra/all", all, "/", None, json!({SHARE: ""}));
    assert!(!plan.entries.contains_key("Ingress/app/site/app.corp.example"));
    assert!(reasons(&plan, "app", "site").contains(&"HostNotShared"));
    world.site("infra/all", all, "/", None, json!({SHARE: "*"}));
    assert_eq!(
        ordering(&world.site("team/site", app, "/x", Some(app), json!({})), app),
        ["app"]
    );
    let (plan, new) = (world.site("infra/all", all, "/", None, json!({})), "new.corp.example");
    assert_eq!(ordering(&plan, app), ["app"]);
    assert!(ordering(&world.site("app/new", new, "/", Some(new), json!({})), new).is_empty());
}

#[test]
fn wildcard_holds_no_names_in_a_domain_that_another_namespace_used_first_or_a_top_level_domain() {
    for (first, wildcard, later) in [
        ("www.bank.example", "*.bank.example", "pay.bank.example"),
        ("bank.example", "*.bank.example", "www.bank.example"),
        ("other.test", "*.example", "bank.example"),
    ] {
        let mut world = World::default();
        world.site("bank/first", first, "/", None, json!({}));
        let records = world.site("team/all", wildcard, "/", None, json!({})).owners;
        // The next leader knows only the records, and the first name is gone.
        let mut world = World::default();
        world.offline.translator.restore(|| (*records).clone());
        world.site("team/all", wildcard, "/", None, json!({}));
        let plan = world.site("bank/later", later, "/", Some(later), json!({}));
        assert_eq!(ordering(&plan, later), ["bank"], "{wildcard}");
        let plan = world.site("bank/all", wildcard, "/", None, json!({}));
        assert_eq!(
            reasons(&plan, "bank", "all"),
            ["HostNotShared"],
            "the wildcard itself keeps its owner"
        );
        world.offline.apply("networking.k8s.io/ingresses/team/all", None);
        world.offline.cluster.deleted_namespaces.insert("team".to_owned());
        assert!(
            world
                .offline
                .plan()
                .owners
                .values()
                .all(|owner| &*owner.namespace == "bank")
        );
    }
}

#[test]
fn wildcard_certificate_that_another_namespace_lacks_is_reported() {
    let mut world = World::default();
    world.site("infra/site", "infra.example", "/", Some("*.example"), json!({}));
    let plan = world.site("app/site", "app.example", "/", None, json!({}));
    assert_eq!(reasons(&plan, "infra", "site"), ["HostNotOwned"]);
    let plan = world.site("app/site", "app.example", "/", None, json!({SHARE: "infra"}));
    assert!(reasons(&plan, "infra", "site").is_empty());
}

#[test]
fn routes_of_a_shared_gateway_may_answer_a_ca_only_with_the_owners_rights() {
    let mut world = World::default();
    world.site("shop/site", "shop.example", "/", None, json!({SHARE: "team"}));
    let listener =
        json!({"name": "http", "protocol": "HTTP", "port": 81, "allowedRoutes": {"namespaces": {"from": "All"}}});
    world.gateway("infra/g", json!([listener]));
    for (name, hosts) in [
        ("bank/r", &["bank.example"][..]),
        ("team/r", &["bank.example", "shop.example", "team.example"]),
        ("infra/r", &[]),
        ("other/r", &[]),
    ] {
        let spec = json!({"parentRefs": [{"name": "g", "namespace": "infra"}], "hostnames": hosts, "rules": [{}]});
        world.put("httproutes", name, json!({}), spec);
    }
    let plan = world.offline.plan();
    let names = |listener: &str| {
        let routes = plan.entries.values().filter_map(|entry| match &**entry {
            Entry::Route(route) => Some(route),
            _ => None,
        });
        let attached = routes
            .flat_map(|route| &route.attachments)
            .filter(|at| *at.listener == *listener);
        Vec::from_iter(attached.map(|at| at.hostnames.join(" ")))
    };
    assert_eq!(names(OWNED_LISTENER), ["bank.example", "shop.example", "team.example"]);
    assert_eq!(names(&owner_listener("bank")), ["bank.example"]);
    assert_eq!(names(&owner_listener("team")), ["shop.example team.example"]);
    assert_eq!(names(&owner_listener("infra")), ["bank.example team.example"]);
    assert!(names(&owner_listener("other")).is_empty());
}

#[test]
fn new_host_among_many_changes_one_small_entry_of_owners() {
    let mut world = World::default();
    world.gateway("bank/g", json!([{"name": "http", "protocol": "HTTP", "port": 81}]));
    let mut add = |numbers: std::ops::Range<usize>| {
        for number in numbers {
            let spec =
                json!({"parentRefs": [{"name": "g"}], "hostnames": [format!("r{number:03}.example")], "rules": [{}]});
            world.put("httproutes", &format!("bank/r{number}"), json!({}), spec);
        }
        let mut entries = world.offline.plan().entries;
        entries.retain(|key, _| key.starts_with(OWNED_LISTENER));
        entries
    };
    let (before, after) = (add(0..300), add(300..301));
    let changed = after.iter().filter(|(key, entry)| before.get(*key) != Some(entry));
    assert_eq!((after.len(), changed.count()), (8, 1));
    for listener in [OWNED_LISTENER, &owner_listener("bank")] {
        let attached = after.values().flat_map(|entry| match &**entry {
            Entry::Route(route) => &route.attachments[..],
            _ => &[],
        });
        let attached = attached.filter(|at| *at.listener == *listener);
        let mut hosts = Vec::from_iter(attached.flat_map(|at| at.hostnames.clone()));
        hosts.sort();
        assert_eq!(
            hosts,
            Vec::from_iter((0..301).map(|number| format!("r{number:03}.example")))
        );
    }
}

#[test]
fn copies_of_a_wildcard_certificate_serve_their_own_namespaces() {
    let mut world = World::default();
    world.site("a/site", "a.example", "/", Some("*.example"), json!({}));
    let plan = world.site("b/site", "b.example", "/", Some("*.example"), json!({}));
    assert_eq!(
        certificates(&plan, "b.example"),
        ["certificate/b/tls-_.example", SELF_SIGNED_KEY]
    );
    assert!(reasons(&plan, "b", "site").is_empty());
}

#[test]
fn shared_host_of_an_upgraded_cluster_keeps_its_certificate() {
    let (mut world, host) = (World::default(), "www.example");
    world.offline.cluster.awaits_grants = true;
    world.put("ingresses", "api/older", json!({}), spec(host, ["/api".to_owned()]));
    let plan = world.site("web/site", host, "/", Some(host), json!({}));
    assert_eq!(certificates(&plan, host), ["certificate/web/tls-www.example"]);
    assert_eq!(
        route(&plan, "Ingress/api/older/www.example").rules[0].filters,
        [Filter::RequireTls]
    );
}

#[test]
fn gateway_gets_the_certificate_for_a_host_whose_owner_attaches_a_route() {
    let (mut world, host) = (World::default(), "www.example");
    world.site("app/site", host, "/", None, json!({}));
    world.gateway("infra/g", https(host, 8443));
    assert!(ordering(&world.offline.plan(), host).is_empty());
    let spec = json!({"parentRefs": [{"name": "g", "namespace": "infra"}], "hostnames": [host], "rules": [{}]});
    world.put("httproutes", "app/r", json!({}), spec);
    assert_eq!(ordering(&world.offline.plan(), host), ["infra"]);
}

#[test]
fn redirect_follows_the_certificate_of_the_host() {
    let (mut world, host) = (World::default(), "www.example");
    world.site("a/login", host, "/login", None, json!({}));
    world.site(
        "a/plain",
        host,
        "/plain",
        None,
        json!({format!("{NGINX}ssl-redirect"): "false"}),
    );
    world.site("a/solver", host, "/.well-known/acme-challenge/t", None, json!({}));
    for (tls, expected) in [(Some(host), [true, false, false]), (None, [false; 3])] {
        let plan = world.site("a/web", host, "/", tls, json!({}));
        let redirects =
            |name| route(&plan, &format!("Ingress/a/{name}/{host}")).rules[0].filters == [Filter::RequireTls];
        assert_eq!(["login", "plain", "solver"].map(redirects), expected);
    }
}

#[test]
fn guarded_paths_are_blocked_instead_of_left_to_a_wider_rule() {
    let (mut world, middlewares) = (World::default(), "traefik.ingress.kubernetes.io/router.middlewares");
    let plan = world.site("a/s", "a.example", "/admin", None, json!({middlewares: "login"}));
    assert!(is_blocked(route(&plan, "Ingress/a/s/a.example")));
    assert_eq!(reasons(&plan, "a", "s"), ["RefusedAnnotation"]);
    let plan = world.site(
        "a/s",
        "a.example",
        "/admin",
        None,
        json!({middlewares: "gzip", guards::IGNORE: middlewares}),
    );
    assert!(!is_blocked(route(&plan, "Ingress/a/s/a.example")));

    let mut annotations = allowlist(1);
    annotations[format!("{NGINX}use-regex")] = json!("true");
    let plan = world.site("a/s", "a.example", "/admin(?!/public)", None, annotations);
    let widened = PathMatch::Regex {
        pattern: "(?i:/admin).*".to_owned(),
        rank: 17,
    };
    let blocked = route(&plan, "Ingress/a/s/a.example");
    assert!(
        is_blocked(blocked) && blocked.rules[0].matches[0].path == widened,
        "{blocked:?}"
    );

    world.gateway("a/g", https("b.example", 8443));
    for (annotations, filter) in [
        (json!({}), "ExternalAuth"),
        (json!({"konghq.com/plugins": "login"}), ""),
    ] {
        let filters = Value::from_iter((!filter.is_empty()).then(|| json!({"type": filter})));
        let rule = json!({"filters": filters, "backendRefs": [{"name": "web-1", "port": 80}]});
        world.put(
            "httproutes",
            "a/r",
            annotations,
            json!({"parentRefs": [{"name": "g"}], "rules": [rule]}),
        );
        let plan = world.offline.plan();
        let rule = &route(&plan, "HTTPRoute/a/r").rules[0];
        assert!(rule.matches.len() == 1 && rule.backends.is_empty());
        let status = plan.reports[&Id::new(Kind::HttpRoute, "a", "r")].merge(&json!({}), "now");
        assert_eq!(status["parents"][0]["conditions"][0]["status"], "False");
    }
}

#[test]
fn paths_times_annotations_is_refused_in_little_memory() {
    let mut world = World::default();
    world.put(
        "ingresses",
        "a/wide",
        allowlist(12_000),
        spec("a.example", numbered(5_000)),
    );
    let mut plan = Plan::default();
    let peak = allocation_counter::measure(|| plan = world.offline.plan()).bytes_max;
    assert!(peak < 8 * MIB as u64, "{peak}");
    assert_eq!(reasons(&plan, "a", "wide"), ["TooLarge"]);
    let blocked = route(&plan, "Ingress/a/wide/a.example");
    assert!(is_blocked(blocked) && blocked.rules[0].matches.len() == 5_000);

    world.put("ingresses", "a/wide", json!({}), spec("a.example", numbered(5_000)));
    assert!(reasons(&world.offline.plan(), "a", "wide").is_empty());
}

#[test]
fn full_namespace_displaces_no_other_and_recovers() {
    let mut world = World::default();
    for number in 0..8 {
        world.put(
            "ingresses",
            &format!("a/{number}"),
            allowlist(1_000),
            spec("a.example", numbered(90)),
        );
    }
    world.site("b/site", "b.example", "/", None, json!({}));
    world.annotate("a", GUEST_HOSTS, "b.example");
    world.put(
        "ingresses",
        "a/guest",
        allowlist(1_000),
        spec("b.example", numbered(90)),
    );
    let plan = world.offline.plan();
    assert!(!plan.entries.contains_key("Ingress/a/guest/b.example"));
    assert!(reasons(&plan, "b", "site").is_empty() && json_bytes(&plan) < 16 * MIB);
    assert_eq!(
        [3, 4].map(|number| reasons(&plan, "a", &number.to_string())),
        [vec![], vec!["TooLarge"]]
    );
    world.offline.apply("networking.k8s.io/ingresses/a/0", None);
    assert!(reasons(&world.offline.plan(), "a", "4").is_empty());
}

#[test]
fn host_is_closed_when_not_even_blocking_rules_fit() {
    let mut world = World::default();
    world.site("a/open", "a.example", "/", None, json!({}));
    world.site("a/other", "other.example", "/", None, json!({}));
    world.annotate("b", GUEST_HOSTS, "a.example");
    world.site("b/guest", "a.example", "/b", None, json!({}));
    let mut annotations = allowlist(1_000);
    annotations[format!("{NGINX}use-regex")] = json!("true");
    world.put("ingresses", "a/wide", annotations, spec("a.example", numbered(600)));
    let plan = world.offline.plan();
    assert_eq!(reasons(&plan, "a", "wide"), ["TooLarge"]);
    let keys = ["a/open/a.example", "a/other/other.example", "b/guest/a.example"];
    assert_eq!(
        keys.map(|key| is_blocked(route(&plan, &format!("Ingress/{key}")))),
        [true, false, false]
    );
}

#[test]
fn ports_times_endpoints_and_compiled_expressions_are_charged() {
    let mut world = World::default();
    let mut ports = spec("a.example", numbered(16));
    for (at, path) in ports["rules"][0]["http"]["paths"]
        .as_array_mut()
        .unwrap()
        .iter_mut()
        .enumerate()
    {
        path["backend"]["service"] = json!({"name": "web-20000", "port": {"number": 80 + at}});
    }
    world.put("ingresses", "a/ports", json!({}), ports);
    let expressions = (0..100).map(|number| format!("/{number}[ab]{{3000}}"));
    world.put(
        "ingresses",
        "a/regex",
        json!({format!("{NGINX}use-regex"): "true"}),
        spec("b.example", expressions),
    );
    let plan = world.offline.plan();
    assert_eq!(
        ["ports", "regex"].map(|name| reasons(&plan, "a", name)),
        [["TooLarge"]; 2]
    );
    assert!(!plan.entries.keys().any(|key| key.starts_with("backend/")));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn ingress_costs_at_most_its_limit(paths in 1..400_usize, ranges in 1..3_000_usize, hosts in 1..200_usize, is_canary: bool) {
        let (mut world, mut spec) = (World::default(), spec("a.example", numbered(paths)));
        spec["defaultBackend"] = spec["rules"][0]["http"]["paths"][0]["backend"].clone();
        spec["rules"].as_array_mut().unwrap().extend((0..hosts).map(|host| json!({"host": format!("h{host}.example")})));
        let mut annotations = allowlist(ranges);
        annotations[format!("{NGINX}app-root")] = json!("/a".repeat(ranges));
        world.put("ingresses", "a/main", annotations, spec.clone());
        let canary = json!({format!("{NGINX}canary"): is_canary.to_string(), format!("{NGINX}canary-weight"): "5"});
        world.put("ingresses", "a/canary", canary, spec);
        let mut plan = Plan::default();
        let peak = allocation_counter::measure(|| plan = world.offline.plan()).bytes_max;
        prop_assert!(peak < 16 * MIB as u64 && json_bytes(&plan) < 8 * MIB, "{peak}");
    }

    #[test]
    fn gateway_and_route_cost_at_most_their_limits(
        ports in 1..=64_u16,
        ca_bytes in prop_oneof![1..2_000_usize, 1..512 * 1024_usize],
        hosts in 1..=1_024_usize,
        matches in 1..=128_usize,
    ) {
        let mut world = World::default();
        let listener = |port| {
            let mut listener = https("*.example", 1_000 + port)[0].take();
            listener["name"] = json!(format!("p{port}"));
            listener
        };
        let validation = json!({"caCertificateRefs": vec![json!({"name": format!("ca-{ca_bytes}")}); 4]});
        let spec = json!({
            "gatewayClassName": "engenho", "listeners": Value::from_iter((0..ports).map(listener)),
            "tls": {"frontend": {"default": {"validation": validation}}},
        });
        world.put("gateways", "a/g", json!({}), spec);
        let hostnames = Value::from_iter((0..hosts).map(|host| format!("h{host}.example")));
        let rules = json!([{"matches": vec![json!({}); matches]}]);
        world.put("httproutes", "a/r", json!({}), json!({"parentRefs": [{"name": "g"}], "hostnames": hostnames, "rules": rules}));
        let mut plan = Plan::default();
        let peak = allocation_counter::measure(|| plan = world.offline.plan()).bytes_max;
        prop_assert!(peak < 16 * MIB as u64 && json_bytes(&plan) < 8 * MIB, "{peak}");
        if plan.entries.contains_key("HTTPRoute/a/r") {
            let indexes: usize = route(&plan, "HTTPRoute/a/r").attachments.iter().map(|at| at.hostnames.len()).sum();
            prop_assert!(indexes * matches * budget::INDEX_BYTES <= budget::OBJECT_BYTES_MAX);
        }
    }
}

proptest! {
    #[test]
    fn any_annotation_is_read_in_proportion(
        name in "(rewrite-target|allowlist-source-range|cors-allow-origin|proxy-body-size|proxy-read-timeout|app-root|\
            auth-url|auth-snippet|server-alias|proxy-cookie-path|upstream-hash-by|\
            permanent-redirect|canary-by-cookie|canary-weight|session-cookie-name|backend-protocol|[a-z-]{1,9})",
        value in r"([,/$.é\x00 ]|[0-9]{1,20}|[a-m]|10\.0\.0\.1)",
        times in 0..2_000_usize,
    ) {
        let annotations = BTreeMap::from([(format!("{NGINX}{name}"), value.repeat(times))]);
        let meter = Budget::new(budget::SERVED, 1).meter("a");
        let (cluster, context) = (offline::Named::default(), Context::default());
        let from = Id::new(Kind::Ingress, "a", "a");
        let references = references::References { from: &from, cluster: &cluster, context: &context, meter: &meter, is_privileged: false };
        let mut problems = 0;
        let peak = allocation_counter::measure(|| {
            let settings = annotations::read(&annotations, &reader::Constants::default(), &references);
            problems = settings.refusals.len() + settings.ignored.len();
        });
        prop_assert!(peak.bytes_max < (16 * 1024 + 64 * value.len() * times) as u64 && problems <= 1, "{peak:?}");
    }
}
