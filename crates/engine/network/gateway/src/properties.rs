//! Tests of route matching and of the parsers, without sockets.

use std::sync::Arc;

use engenho_gateway_config::{Delta, KeyPair, OWNED_LISTENER, VALIDATION_LISTENER, guest_listener, owner_listener};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::testing::{Router, normalize, server_name};
use crate::tls::{BackendVerifier, Certificate, Resolver};

/// Compiles routes for `a.example`, each with its name, listeners and rule.
fn router(routes: &[(&str, &[&str], Value)]) -> Router {
    let entry = |(name, listeners, rule): &(&str, &[&str], Value)| {
        let attachments = listeners
            .iter()
            .map(|id| json!({"listener": id, "hostnames": ["a.example"]}));
        let route = json!({"name": name, "attachments": Value::from_iter(attachments), "rules": [rule]});
        (name.to_string(), json!({"route": route}))
    };
    let delta = json!({"changes": Value::from_iter(routes.iter().map(entry))});
    Router::new(serde_json::from_value::<Delta>(delta).unwrap())
}

fn prefix(path: &str) -> Value {
    json!({"matches": [{"path": {"prefix": path}}], "backends": [{"key": "b", "weight": 1}]})
}

fn client_hello(name: &str) -> Vec<u8> {
    let config = BackendVerifier::unverified().client_config(None, false).unwrap();
    let mut client = rustls::ClientConnection::new(Arc::new(config), name.to_owned().try_into().unwrap()).unwrap();
    let mut bytes = Vec::new();
    client.write_tls(&mut bytes).unwrap();
    bytes
}

#[test]
fn only_the_owner_of_a_host_answers_validation_paths() {
    let router = router(&[
        ("owner", &["l", VALIDATION_LISTENER], prefix("/")),
        ("guest", &["l"], prefix("/.well-known")),
    ]);
    for (target, expected) in [
        ("/.well-known/acme-challenge/t", "owner"),
        ("//.well-known/%61cme-challenge/t", "owner"),
        ("/.well-known/pki-validation/f.txt", "owner"),
        ("/.well-known/matrix", "guest"),
    ] {
        assert_eq!(
            router.route("l", true, "A.example.:80", target).as_deref(),
            Ok(expected),
            "{target}"
        );
    }
}

#[test]
fn on_a_gateway_only_routes_with_the_owners_rights_answer_validation_paths() {
    let route = |namespace: &str, path| {
        let name = format!("HTTPRoute/{namespace}/r");
        let route = json!({"name": name, "attachments": [{"listener": "l"}], "rules": [prefix(path)]});
        (name, json!({"route": route}))
    };
    let attachments = json!([
        {"listener": OWNED_LISTENER, "hostnames": ["bank.example", "*.example", "shop.test"]},
        {"listener": owner_listener("bank"), "hostnames": ["bank.example"]},
        {"listener": owner_listener("team"), "hostnames": ["*.example"]},
        {"listener": owner_listener("kube-system")},
    ]);
    let changes = Value::from_iter([
        route("bank", "/"),
        route("team", "/.well-known"),
        route("kube-system", "/.well-known/pki-validation"),
        ("owners".to_owned(), json!({"route": {"attachments": attachments}})),
    ]);
    let router = Router::new(serde_json::from_value(json!({"changes": changes})).unwrap());
    for (host, path, expected) in [
        ("bank.example", "acme-challenge/t", Ok("bank")),
        ("bank.example", "matrix", Ok("team")),
        ("bank.example", "pki-validation/t", Ok("kube-system")),
        ("new.example", "acme-challenge/t", Ok("team")),
        ("free.test", "acme-challenge/t", Ok("team")),
        ("shop.test", "acme-challenge/t", Err(404)),
    ] {
        let found = router.route("l", false, host, &format!("/.well-known/{path}"));
        assert_eq!(
            found,
            expected.map(|namespace| format!("HTTPRoute/{namespace}/r")),
            "{host} {path}"
        );
    }
}

#[test]
fn wider_route_gets_an_owned_host_only_if_that_is_shared_with_it() {
    let owned = json!([
        {"listener": OWNED_LISTENER, "hostnames": ["bank.example", "*.bank.test", "team.test", "all.test"]},
        {"listener": guest_listener("team"), "hostnames": ["team.test"]},
        {"listener": guest_listener("*"), "hostnames": ["all.test"]},
    ]);
    let hosts = ["bank.example", "www.bank.test", "team.test", "all.test", "free.test"];
    for (namespace, owners, expected) in [
        ("bank", "owned/bank", [true; 5]),
        ("team", "owned/bank", [false, false, true, true, true]),
        ("other", "owned/bank", [false, false, false, true, true]),
        // A leader of 0.4.0 names no owner.
        ("other", "owned", [true; 5]),
    ] {
        let name = format!("HTTPRoute/{namespace}/r");
        let changes = json!({
            "r": {"route": {"name": name, "attachments": [{"listener": "l"}], "rules": [prefix("/")]}},
            "owners": {"route": {"name": owners, "attachments": owned}},
        });
        let delta: Delta = serde_json::from_value(json!({"changes": changes})).unwrap();
        let tables = crate::tables::Compiler::default().apply(delta.clone());
        let relayed = hosts.map(|host| crate::connection::select(&tables, &"l".into(), host).is_some());
        assert_eq!(relayed, expected, "TLS of {namespace}");
        let router = Router::new(delta);
        for is_ingress in [false, true] {
            let served = hosts.map(|host| router.route("l", is_ingress, host, "/").is_ok());
            assert_eq!(served, expected, "{namespace}");
        }
    }
}

#[test]
fn other_spellings_of_a_guarded_path_do_not_reach_a_wider_rule() {
    let mut guarded = prefix("/admin");
    guarded["filters"] = json!([{"allow": ["10.0.0.0/8"]}]);
    let router = router(&[("open", &["l"], prefix("/")), ("guarded", &["l"], guarded)]);
    let route = |target| router.route("l", true, "a.example", target);
    for target in [
        "/admin%2fusers",
        "/admin;x/users",
        "/admin%5Cusers",
        "/;/admin",
        "/%2Fadmin",
    ] {
        assert_eq!(route(target), Err(400), "{target}");
    }
    assert_eq!(route("/files/a%2Fb;c").as_deref(), Ok("open"));
    assert_eq!(route("/admin/a%2Fb").as_deref(), Ok("guarded"));
}

#[test]
fn request_that_is_too_costly_to_match_is_refused_and_does_not_fall_through() {
    let costly = json!({"matches": [{"path": {"regex": {"pattern": "/.*a[ab]{3000}", "rank": 9}}}]});
    let router = router(&[("open", &["l"], prefix("/")), ("costly", &["l"], costly)]);
    let route = |length| router.route("l", true, "a.example", &format!("/{}", "a".repeat(length)));
    assert_eq!((route(10), route(60_000)), (Ok("open".to_owned()), Err(414)));
}

#[test]
fn reserved_host_gets_no_wildcard_certificate() {
    let made = rcgen::generate_simple_self_signed(["*.example".to_owned()]).unwrap();
    let (chain_pem, key_pem) = (made.cert.pem(), made.signing_key.serialize_pem());
    let mut resolver = Resolver::default();
    resolver.add(&Certificate::parse(&KeyPair { chain_pem, key_pem }).unwrap(), &[]);
    resolver.reserve(&["a.example".to_owned()]);
    let counts = ["a.example", "a.example.", "b.example"].map(|name| resolver.candidates(name).count());
    assert_eq!(counts, [0, 0, 1]);
}

proptest! {
    #[test]
    fn normalising_is_idempotent_and_in_proportion(path in r"/([/.a;%\\é]|%2[eEfF5]|%61){0,40}") {
        let mut once = String::new();
        let peak = allocation_counter::measure(|| once = normalize(&path)).bytes_max;
        prop_assert!(peak <= 64 * path.len() as u64 + 256, "{peak}");
        prop_assert!(!once.contains("//") && !once.split('/').any(|segment| matches!(segment, "." | "..")));
        prop_assert_eq!(normalize(&once), once);
    }

    #[test]
    fn longest_prefix_of_whole_segments_wins(
        prefixes in prop::collection::btree_set("(/[ab]{1,2}){1,3}", 0..12),
        path in "(/[ab]{1,2}){1,4}",
    ) {
        let routes = Vec::from_iter(prefixes.iter().map(|name| (name.as_str(), &["l"][..], prefix(name))));
        let covering = prefixes.iter().filter(|name| format!("{path}/").starts_with(&format!("{name}/")));
        let expected = covering.max_by_key(|name| name.len()).cloned().ok_or(404);
        prop_assert_eq!(router(&routes).route("l", false, "a.example", &path), expected);
    }

    #[test]
    fn damaged_client_hello_is_read_in_bounded_memory(damage in prop::collection::vec(any::<(usize, u8)>(), 0..4)) {
        let mut hello = client_hello("A.example");
        prop_assert_eq!(server_name(&hello), Some("a.example".to_owned()));
        prop_assert_eq!(server_name(&hello[..hello.len() - 1]), None);
        for (at, byte) in damage {
            let at = at % hello.len();
            hello[at] = byte;
        }
        let peak = allocation_counter::measure(|| drop(server_name(&hello))).bytes_max;
        prop_assert!(peak < 128 * 1024, "{peak}");
    }
}
