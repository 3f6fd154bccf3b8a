//! Tests of what Gateway API's conformance suite does not cover: Ingress, shared node ports and other controllers.

use engenho_gateway_config::{Filter, Route};
use serde_json::json;

use super::offline::Offline;
use super::report::Problem;
use super::*;

fn id(kind: Kind, name: &str) -> Id {
    let is_global = matches!(kind, Kind::GatewayClass | Kind::IngressClass);
    Id::new(kind, if is_global { "" } else { "default" }, name)
}

/// Plans for these objects, the oldest first, each with its annotations and spec.
fn plan(objects: &[(Kind, &str, Value, Value)]) -> Plan {
    let other = (
        Kind::GatewayClass,
        "other",
        json!({}),
        json!({"controllerName": "example.org/other"}),
    );
    let mut offline = Offline::default();
    for (second, (kind, name, annotations, spec)) in [&other].into_iter().chain(objects).enumerate() {
        let metadata =
            json!({"annotations": annotations, "creationTimestamp": format!("2026-01-01T00:00:{second:02}Z")});
        let object = json!({"metadata": metadata, "spec": spec}).to_string();
        assert!(offline.translator.apply(&id(*kind, name), Some(object.as_bytes())));
    }
    offline.plan()
}

fn gateway<'a>(name: &'a str, class: &str) -> (Kind, &'a str, Value, Value) {
    let spec = json!({"gatewayClassName": class, "listeners": [{"name": "http", "protocol": "HTTP", "port": 80}]});
    (Kind::Gateway, name, json!({}), spec)
}

fn route<'a>(name: &'a str, parent: &str, regex: &str) -> (Kind, &'a str, Value, Value) {
    let rule = json!({"matches": [{"path": {"type": "RegularExpression", "value": regex}}], "backendRefs": [{"name": "web-1", "port": 80}]});
    (
        Kind::HttpRoute,
        name,
        json!({}),
        json!({"parentRefs": [{"name": parent}], "rules": [rule]}),
    )
}

fn ingress(class: Option<&str>, annotations: &[(&str, &str)]) -> (Kind, &'static str, Value, Value) {
    let annotations = annotations
        .iter()
        .map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), *value));
    let path =
        json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web-1", "port": {"number": 80}}}});
    let spec = json!({"ingressClassName": class, "rules": [{"host": "a.example", "http": {"paths": [path]}}]});
    (Kind::Ingress, "site", annotations.collect(), spec)
}

fn routes(plan: &Plan) -> Vec<&Route> {
    let all = plan.entries.values().filter_map(|entry| match &**entry {
        Entry::Route(route) if !route.rules.is_empty() && !route.attachments.is_empty() => Some(route),
        _ => None,
    });
    all.collect()
}

fn status(plan: &Plan, kind: Kind, name: &str, current: &Value) -> Value {
    plan.reports
        .get(&id(kind, name))
        .map_or_else(|| current.clone(), |report| report.merge(current, "now"))
}

fn warnings(plan: &Plan) -> Vec<&Problem> {
    match &plan.reports[&id(Kind::Ingress, "site")].status {
        report::Status::Ingress { warnings, .. } => warnings.iter().collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn objects_of_other_controllers_open_no_port_and_keep_their_status() {
    let plan = plan(&[
        gateway("theirs", "other"),
        route("r", "theirs", "/"),
        ingress(Some("nginx"), &[]),
    ]);
    assert_eq!(plan.entries, Entries::new());
    let theirs = json!({"parents": [{"controllerName": "example.org/other", "parentRef": {"name": "theirs"}}]});
    for (kind, name) in [
        (Kind::GatewayClass, "other"),
        (Kind::Gateway, "theirs"),
        (Kind::HttpRoute, "r"),
        (Kind::Ingress, "site"),
    ] {
        assert_eq!(status(&plan, kind, name, &theirs), theirs);
    }
    assert_eq!(
        self::plan(&[ingress(None, &[])]).entries,
        Entries::new(),
        "the class is not the default"
    );
}

#[test]
fn gateway_is_programmed_only_if_a_listener_is_served() {
    let http = json!({"name": "http", "protocol": "HTTP", "port": 80});
    let tls = json!({"certificateRefs": [{"name": "missing"}]});
    let https = json!({"name": "https", "protocol": "HTTPS", "port": 443, "tls": tls});
    let defect = "listeners that are not served: https: the listener has no usable certificate";
    for (listeners, wanted) in [
        (json!([http]), ["True", "Programmed", ""]),
        (json!([http, https]), ["True", "Programmed", defect]),
        (json!([https]), ["False", "Invalid", defect]),
    ] {
        let spec = json!({"gatewayClassName": "engenho", "listeners": listeners});
        let plan = plan(&[(Kind::Gateway, "g", json!({}), spec)]);
        let status = status(&plan, Kind::Gateway, "g", &json!({}));
        let mut conditions = status["conditions"].as_array().unwrap().iter();
        let found = conditions.find(|found| found["type"] == "Programmed").unwrap();
        assert_eq!(["status", "reason", "message"].map(|field| &found[field]), wanted);
    }
}

#[test]
fn an_invalid_route_says_why_and_leaves_the_others() {
    let plan = plan(&[
        gateway("g", "engenho"),
        route("bad", "g", "/("),
        route("good", "g", "/a.*"),
    ]);
    assert_eq!(
        Vec::from_iter(routes(&plan).iter().map(|route| &route.name)),
        ["HTTPRoute/default/good"]
    );
    let accepted = &status(&plan, Kind::HttpRoute, "bad", &json!({}))["parents"][0]["conditions"][0];
    assert_eq!(
        [&accepted["type"], &accepted["status"], &accepted["reason"]],
        ["Accepted", "False", "UnsupportedValue"]
    );
    assert!(accepted["message"].as_str().unwrap().contains("/("), "{accepted}");
}

#[test]
fn without_a_pool_the_oldest_gateway_keeps_a_port() {
    let plan = plan(&[gateway("old", "engenho"), gateway("new", "engenho")]);
    let owners = plan.entries.values().filter_map(|entry| match &**entry {
        Entry::Frontend(frontend) => Some(frontend.gateway.as_str()),
        _ => None,
    });
    assert_eq!(Vec::from_iter(owners), ["default/old"]);
    assert!(
        status(&plan, Kind::Gateway, "new", &json!({}))
            .to_string()
            .contains("PortUnavailable")
    );
}

#[test]
fn annotations_become_filters_and_unknown_ones_are_named() {
    let plan = plan(&[ingress(
        Some("engenho"),
        &[
            ("proxy-body-size", "8M"),
            ("whitelist-source-range", "10.0.0.1, 10.1.0.0/16"),
            ("limit-rate", "5"),
        ],
    )]);
    let allowed = Filter::Allow(vec!["10.0.0.1/32".to_owned(), "10.1.0.0/16".to_owned()]);
    assert_eq!(routes(&plan)[0].rules[0].filters, [allowed, Filter::BodyLimit(8 << 20)]);
    let message = "nginx.ingress.kubernetes.io/limit-rate is not supported and has no effect";
    assert_eq!(warnings(&plan), [&Problem::new("UnsupportedAnnotation", message)]);
}

#[test]
fn an_ingress_whose_protection_cannot_be_kept_is_not_served() {
    for annotation in [
        ("configuration-snippet", "deny all;"),
        ("auth-url", "http://$http_x/"),
        ("auth-url", ""),
        ("auth-type", "digest"),
        ("auth-secret", "users"),
        ("auth-snippet", "return 200;"),
        ("auth-tls-secret", "missing"),
        ("auth-uri", "http://auth"),
        ("proxy-ssl-verify", "on"),
        ("allowlist-source-range", "10.0.0.0/33"),
        ("allowlist-source-range", ""),
        ("limit-rps", "10r/s"),
        ("limit-rpm", "-1"),
        ("limit-connections", "many"),
        ("limit-burst-multiplier", "1.5"),
        ("limit-allowlist", "office"),
        ("limit-rsp", "10"),
        ("global-rate-limit", "10"),
        ("auth-tls-verify-depth", "deep"),
        ("upstream-vhost", "a\r\nx: y"),
    ] {
        let plan = plan(&[ingress(Some("engenho"), &[annotation])]);
        let rule = &routes(&plan)[0].rules[0];
        assert_eq!(
            (&rule.filters[..], rule.backends.len()),
            (&[Filter::Respond(503)][..], 0)
        );
        assert!(warnings(&plan)[0].message.contains(annotation.0));
    }
}

#[test]
fn a_listener_that_loses_to_the_gateway_does_not_defeat_its_siblings() {
    let mut parent = gateway("g", "engenho");
    parent.3["allowedListeners"] = json!({"namespaces": {"from": "Same"}});
    let listeners = json!([{"name": "tcp", "protocol": "TCP", "port": 80}, {"name": "web", "protocol": "HTTP", "port": 80, "hostname": "a.example"}]);
    let plan = plan(&[
        parent,
        (
            Kind::ListenerSet,
            "s",
            json!({}),
            json!({"parentRef": {"name": "g"}, "listeners": listeners}),
        ),
    ]);
    let status = status(&plan, Kind::ListenerSet, "s", &json!({}));
    assert_eq!(
        [0, 1].map(|at| status["listeners"][at]["conditions"][0]["reason"].clone()),
        ["ProtocolConflict", "Accepted"]
    );
}
