//! Tests of the hosts that logins depend on.

use serde_json::json;

use super::ingress_tests::{nginx, world_with};
use super::sites::VACANT_LOGINS;
use super::tenant_tests::{World, reasons, route};
use super::*;
use crate::names::CLASS;

const APP: &str = "app.home.example";
const SSO: &str = "sso.home.example";
const BY_NAME: (&str, &str) = ("auth-url", "https://SSO.home.example./verify");
const BY_HOST: (&str, &str) = ("auth-url", "https://$host/oauth2/auth");
const BY_SERVICE: (&str, &str) = ("auth-url", "http://web-1.sso.svc/verify");

/// Writes the Ingress `s` of a namespace.
fn open(world: &mut World, namespace: &str, host: &str) -> Plan {
    world.site(&format!("{namespace}/s"), host, "/oauth2", None, json!({}))
}

fn application(world: &mut World, annotations: &[(&str, &str)]) -> Plan {
    world.site("a/s", APP, "/", None, nginx(annotations))
}

fn delete(world: &mut World, namespace: &str) -> Plan {
    world
        .offline
        .translator
        .apply(&Id::new(Kind::Ingress, namespace, "s"), None);
    world.offline.plan()
}

fn list_login_namespaces(world: &mut World, list: &str) -> Plan {
    let class = json!({"metadata": {"annotations": {LOGIN_NAMESPACES: list}}, "spec": {"controller": CONTROLLER}});
    let id = Id::new(Kind::IngressClass, "", CLASS);
    world.offline.translator.apply(&id, Some(class.to_string().as_bytes()));
    world.offline.plan()
}

/// Returns the namespaces that serve a host.
fn serving<'a>(plan: &'a Plan, host: &str) -> Vec<&'a str> {
    let suffix = format!("/s/{host}");
    plan.entries
        .keys()
        .filter_map(|key| key.strip_prefix("Ingress/")?.strip_suffix(&suffix))
        .collect()
}

#[test]
fn host_with_a_login_has_no_guests_until_its_owner_lists_them() {
    let basic = [("auth-type", "basic"), ("auth-secret", "login")];
    for login in [&[BY_HOST][..], &[BY_NAME], &basic, &[("auth-url", "invalid")]] {
        for host in [APP, "*.home.example"] {
            let mut world = world_with(&[]);
            let mut annotations = nginx(login);
            world.site("a/s", host, "/", None, annotations.clone());
            let plan = open(&mut world, "guest", APP);
            assert!(!serving(&plan, APP).contains(&"guest"), "{login:?} {host}");
            assert_eq!(reasons(&plan, "guest", "s"), ["HostNotShared"]);
            annotations[SHARE] = json!("guest");
            assert!(serving(&world.site("a/s", host, "/", None, annotations), APP).contains(&"guest"));
        }
    }
}

#[test]
fn server_of_another_namespace_shares_the_host_with_only_its_application() {
    for (url, is_server_first) in [(BY_SERVICE, false), (BY_SERVICE, true), (BY_HOST, true)] {
        let mut world = world_with(&[]);
        if is_server_first {
            open(&mut world, "sso", APP);
        }
        application(
            &mut world,
            &[url, ("auth-signin", "https://app.home.example/oauth2/start")],
        );
        open(&mut world, "sso", APP);
        let plan = world.site("guest/s", APP, "/oauth2/start", None, nginx(&[url]));
        assert_eq!(serving(&plan, APP), ["a", "sso"], "{url:?} {is_server_first}");
        assert_eq!(reasons(&plan, "a", "s").contains(&"LoginHostShared"), is_server_first);
    }
}

#[test]
fn name_of_a_login_server_stays_with_its_last_owner_while_it_is_used() {
    let signin = [BY_SERVICE, ("auth-signin", "https://sso.home.example")];
    for (settings, login, held_as) in [
        (&[][..], &[BY_NAME][..], SSO),
        (&[], &[BY_NAME], "*.home.example"),
        (&[], &signin, SSO),
        (&[("global-auth-url", BY_NAME.1)], &[], SSO),
    ] {
        let mut world = world_with(settings);
        open(&mut world, "sso", held_as);
        application(&mut world, login);
        assert!(!serving(&open(&mut world, "guest", SSO), SSO).contains(&"guest"));
        let records = delete(&mut world, "sso").owners;

        let mut next = world_with(settings);
        next.offline.translator.restore(|| Records::clone(&records));
        application(&mut next, login);
        assert!(serving(&open(&mut next, "guest", SSO), SSO).is_empty(), "{login:?}");
        assert_eq!(serving(&open(&mut next, "sso", SSO), SSO), ["sso"]);
        delete(&mut next, "sso");
        assert_eq!(serving(&delete(&mut next, "a"), SSO), ["guest"]);
    }
}

#[test]
fn wider_rule_of_another_namespace_does_not_replace_a_login_server() {
    for host in ["*.home.example", ""] {
        let mut world = world_with(&[]);
        open(&mut world, "sso", SSO);
        application(&mut world, &[BY_NAME]);
        assert!(!open(&mut world, "guest", host).entries.contains_key(VACANT_LOGINS));
        let plan = delete(&mut world, "sso");
        let vacant = route(&plan, VACANT_LOGINS);
        assert!(vacant.rules.is_empty());
        assert_eq!(
            Vec::from_iter(vacant.attachments.iter().flat_map(|at| &at.hostnames)),
            [SSO, SSO]
        );
    }
}

#[test]
fn first_claim_after_the_login_is_served_with_a_warning() {
    let mut world = world_with(&[]);
    assert!(reasons(&application(&mut world, &[BY_NAME]), "a", "s").is_empty());
    let plan = open(&mut world, "sso", SSO);
    assert_eq!(serving(&plan, SSO), ["sso"]);
    assert_eq!(reasons(&plan, "a", "s"), ["LoginHostClaimed"]);
    assert!(reasons(&list_login_namespaces(&mut world, "sso"), "a", "s").is_empty());
}

#[test]
fn only_a_listed_namespace_or_the_only_user_takes_a_reserved_name() {
    let mut world = world_with(&[]);
    list_login_namespaces(&mut world, "sso, next");
    application(&mut world, &[BY_NAME]);
    assert!(serving(&open(&mut world, "guest", SSO), SSO).is_empty());
    open(&mut world, "sso", SSO);
    assert_eq!(serving(&open(&mut world, "next", SSO), SSO), ["sso"]);
    assert_eq!(serving(&delete(&mut world, "sso"), SSO), ["next"]);
    world.site("guest/user", "guest.example", "/", None, nginx(&[BY_NAME]));
    assert!(serving(&delete(&mut world, "next"), SSO).is_empty());
    assert_eq!(serving(&delete(&mut world, "a"), SSO), ["guest"]);
}

#[test]
fn portal_below_another_namespaces_wildcard_is_served_by_its_server_alone() {
    let mut world = world_with(&[]);
    let signin = ("auth-signin", "https://sso.home.example");
    open(&mut world, "infra", "*.home.example");
    open(&mut world, "sso", SSO);
    application(&mut world, &[BY_SERVICE, signin]);
    world.site(
        "guest/user",
        "guest.example",
        "/",
        None,
        nginx(&[("auth-url", "http://web-1"), signin]),
    );
    let plan = open(&mut world, "guest", SSO);
    assert_eq!([serving(&plan, SSO), serving(&plan, APP)], [["sso"], ["a"]]);
}
