//! Parsing and matching of audit policies.

use engenho_audit::*;
use engenho_authz::{Attributes, Identity};

fn policy(rules: &str) -> Policy {
    Policy::parse(&format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n{rules}")).expect("a policy")
}

fn resource(resource: &str, subresource: &str, name: &str) -> Attributes {
    Attributes {
        identity: Identity {
            user: "u".into(),
            groups: vec!["g".into()],
            ..Identity::default()
        },
        resource_request: true,
        verb: "get".into(),
        resource: resource.into(),
        subresource: subresource.into(),
        name: name.into(),
        namespace: "a".into(),
        ..Attributes::default()
    }
}

fn path(path: &str) -> Attributes {
    Attributes {
        verb: "get".into(),
        path: path.into(),
        ..Attributes::default()
    }
}

#[test]
fn first_matching_rule_sets_the_level() {
    let policy = policy(
        "- {level: None, users: [nobody]}
- {level: None, nonResourceURLs: [/healthz*, /version]}
- {level: Metadata, resources: [{group: '', resources: [secrets, configmaps]}]}
- {level: RequestResponse, resources: [{group: '', resources: [pods]}], namespaces: [a], omitStages: [RequestReceived]}
- {level: Request, userGroups: [g], verbs: [get]}",
    );
    let level = |attributes: Attributes| policy.decide(&attributes).level;
    assert_eq!(level(path("/healthz/ping")), Level::None);
    assert_eq!(level(resource("secrets", "", "x")), Level::Metadata);
    let pods = policy.decide(&resource("pods", "", "x"));
    assert_eq!(pods.level, Level::RequestResponse);
    assert!(!pods.records(Stage::RequestReceived) && pods.records(Stage::ResponseComplete));
    assert_eq!(level(resource("pods", "log", "x")), Level::Request);
    // A request that matches no rule is not audited.
    assert_eq!(level(path("/apis")), Level::None);
}

#[test]
fn resource_wildcards_and_names_match() {
    let matches = |rule: &str, attributes: Attributes| {
        let all = format!("- {{level: Metadata, resources: [{{group: '', resources: [{rule}]}}]}}");
        policy(&all).decide(&attributes).level == Level::Metadata
    };
    assert!(matches("'*'", resource("pods", "log", "")));
    assert!(matches("pods/log", resource("pods", "log", "")));
    assert!(matches("'pods/*'", resource("pods", "", "")));
    assert!(matches("'*/log'", resource("pods", "log", "")));
    assert!(!matches("'*/log'", resource("pods", "exec", "")));
    assert!(!matches("pods", resource("pods", "log", "")));
    let named = policy("- {level: Metadata, resources: [{group: '*', resources: [pods], resourceNames: [x]}]}");
    assert_eq!(named.decide(&resource("pods", "", "x")).level, Level::Metadata);
    assert_eq!(named.decide(&resource("pods", "", "y")).level, Level::None);
}

#[test]
fn rule_overrides_policy_omit_managed_fields() {
    let policy = Policy::parse(
        "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitManagedFields: true\nrules:
- {level: Request, verbs: [get], omitManagedFields: false}\n- {level: Request}",
    )
    .expect("a policy");
    assert!(!policy.decide(&path("/x")).omit_managed_fields);
    let other = Attributes {
        verb: "post".into(),
        ..path("/x")
    };
    assert!(policy.decide(&other).omit_managed_fields);
}

#[test]
fn invalid_policies_are_rejected() {
    for (text, wanted) in [
        (
            "apiVersion: v1\nkind: Policy\nrules: [{level: None}]",
            "unknown group version",
        ),
        ("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: []", "0 rules"),
        (
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: All}]",
            "failed decoding",
        ),
        (
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None, nonResourceURLs: [x]}]",
            "must begin with a '/'",
        ),
        (
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None, nonResourceURLs: ['/a*b']}]",
            "must be the final character",
        ),
        (
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None, nonResourceURLs: [/x], namespaces: [a]}]",
            "cannot apply to both",
        ),
        (
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None, resources: [{resourceNames: [a]}]}]",
            "at least one resource",
        ),
        ("[", "failed decoding"),
    ] {
        let error = Policy::parse(text).expect_err(text).to_string();
        assert!(error.contains(wanted), "{text}: {error}");
    }
}
