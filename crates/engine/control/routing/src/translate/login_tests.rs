//! Tests of the hosts that logins depend on.

use serde_json::json;

use super::grants::HOSTS;
use super::ingress_tests::{nginx, world_with};
use super::sharing_tests::wide_users;
use super::tenant_tests::{World, reasons};
use super::*;
use crate::names::CLASS;

const APP: &str = "app.home.example";
const SSO: &str = "sso.home.example";
const BY_NAME: (&str, &str) = ("auth-url", "https://SSO.home.example./verify");
const BY_HOST: (&str, &str) = ("auth-url", "https://$host/oauth2/auth");
const BY_SERVICE: (&str, &str) = ("auth-url", "http://web-1.sso.svc/verify");
const SIGNIN: (&str, &str) = ("auth-signin", "https://sso.home.example");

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
fn only_the_namespace_of_the_owners_login_service_may_add_paths() {
    for (url, is_server_first, expected) in [
        (BY_SERVICE, false, &["a", "sso"][..]),
        (BY_HOST, false, &["a"]),
        (BY_SERVICE, true, &["sso"]),
        (BY_HOST, true, &["sso"]),
    ] {
        let mut world = world_with(&[]);
        if is_server_first {
            open(&mut world, "sso", APP);
        }
        application(&mut world, &[url]);
        open(&mut world, "sso", APP);
        let plan = world.site("guest/s", APP, "/x", None, nginx(&[("auth-url", "http://web-1")]));
        assert_eq!(serving(&plan, APP), expected, "{url:?} {is_server_first}");
    }
}

#[test]
fn name_of_a_login_server_stays_with_its_owner() {
    let signin = [BY_SERVICE, SIGNIN];
    for (settings, login, held_as) in [
        (&[][..], &[BY_NAME][..], SSO),
        (&[], &[BY_NAME], "*.home.example"),
        (&[], &signin, SSO),
        (&[("global-auth-url", BY_NAME.1)], &[], SSO),
    ] {
        let mut world = world_with(settings);
        open(&mut world, "sso", held_as);
        world.site("a/s", "a.example", "/", None, nginx(login));
        assert!(!serving(&open(&mut world, "guest", SSO), SSO).contains(&"guest"));
        let records = delete(&mut world, "sso").owners;

        let mut next = world_with(settings);
        next.offline.translator.restore(|| Records::clone(&records));
        next.site("a/s", "a.example", "/", None, nginx(login));
        assert!(serving(&open(&mut next, "guest", SSO), SSO).is_empty(), "{login:?}");
        assert_eq!(serving(&open(&mut next, "sso", SSO), SSO), ["sso"]);
    }
}

#[test]
fn free_name_of_a_login_needs_a_grant_also_while_the_login_is_recreated() {
    for is_listed in [false, true] {
        let mut world = world_with(&[]);
        application(&mut world, &[BY_NAME]);
        world.site("guest/user", "guest.example", "/", None, nginx(&[BY_NAME]));
        open(&mut world, "guest", SSO);
        let plan = open(&mut world, "sso", SSO);
        assert!(serving(&plan, SSO).is_empty());
        let warning = &plan.reports[&Id::new(Kind::Ingress, "sso", "s")].warnings()[0];
        assert!(warning.message.contains(&format!("namespace sso {HOSTS}={SSO}")));
        assert!(serving(&delete(&mut world, "a"), SSO).is_empty());
        match is_listed {
            true => drop(list_login_namespaces(&mut world, "sso")),
            false => world.annotate("sso", HOSTS, SSO),
        }
        assert_eq!(serving(&application(&mut world, &[BY_NAME]), SSO), ["sso"]);
    }
}

#[test]
fn free_name_goes_to_the_namespace_of_its_login_or_of_that_logins_service() {
    for (namespace, login) in [("a", &[BY_NAME][..]), ("sso", &[BY_SERVICE, SIGNIN])] {
        let mut world = world_with(&[]);
        application(&mut world, login);
        assert!(serving(&open(&mut world, "guest", SSO), SSO).is_empty());
        let plan = world.site(&format!("{namespace}/portal"), SSO, "/", None, json!({}));
        assert_eq!(plan.owners[SSO], records::Record::new(&namespace.into()));
    }
}

#[test]
fn wildcard_that_follows_a_login_does_not_hold_its_name() {
    let mut world = world_with(&[]);
    world.site("a/s", "a.example", "/", None, nginx(&[BY_NAME]));
    let plan = open(&mut world, "guest", "*.home.example");
    assert_eq!(wide_users(&plan, SSO), Some(vec!["a"]));
}

#[test]
fn rules_without_a_host_keep_an_address_and_an_upgraded_clusters_login_name() {
    for (signin, host, expected) in [
        ("https://192.0.2.1/in", "192.0.2.1", None),
        (SIGNIN.1, SSO, Some(vec!["a", "other"])),
    ] {
        let mut world = world_with(&[]);
        world.offline.cluster.awaits_grants = true;
        world.site("a/s", "", "/", None, nginx(&[BY_SERVICE, ("auth-signin", signin)]));
        assert_eq!(wide_users(&open(&mut world, "other", ""), host), expected);
    }
}

#[test]
fn listed_namespace_takes_over_a_name_that_its_owner_has_left() {
    let mut world = world_with(&[]);
    list_login_namespaces(&mut world, "sso, next");
    application(&mut world, &[BY_NAME]);
    assert!(serving(&open(&mut world, "guest", SSO), SSO).is_empty());
    open(&mut world, "sso", SSO);
    assert_eq!(serving(&open(&mut world, "next", SSO), SSO), ["sso"]);
    assert_eq!(serving(&delete(&mut world, "sso"), SSO), ["next"]);
    assert!(serving(&delete(&mut world, "next"), SSO).is_empty());
}

#[test]
fn upgrade_grants_nothing_to_an_ingress_that_a_login_kept_out() {
    let mut world = world_with(&[]);
    world.offline.cluster.awaits_grants = true;
    open(&mut world, "infra", "*.home.example");
    open(&mut world, "sso", SSO);
    application(&mut world, &[BY_SERVICE, SIGNIN]);
    let own_server = nginx(&[("auth-url", "http://web-1"), SIGNIN]);
    world.site("guest/user", "guest.example", "/", None, own_server);
    let plan = open(&mut world, "guest", SSO);
    assert_eq!([serving(&plan, SSO), serving(&plan, APP)], [["sso"], ["a"]]);
    let granted = plan.missing.lists.items(GUEST_HOSTS);
    let granted = Vec::from_iter(granted.map(|(namespace, host)| (&**namespace, host)));
    assert_eq!(granted, [("a", APP), ("sso", SSO)]);
}
