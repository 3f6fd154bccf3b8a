//! Tests of ingress-nginx's annotations and settings, and the generator of their table in the manual.

use engenho_gateway_config::{Backend, Edge, Filter, Guards, PathMatch, PathRewrite, Redirect, Rule};
use k8s_openapi::ByteString;
use serde_json::json;

use super::annotations::PREFIX;
use super::annotations::catalog::{ANNOTATIONS, Support};
use super::tenant_tests::{World, is_blocked, reasons, route, spec};
use super::*;

const SITE: &str = "Ingress/a/s/a.example";
const CA: &str = "-----BEGIN CERTIFICATE-----";

type Pairs<'a> = &'a [(&'a str, &'a str)];

pub(crate) fn nginx(pairs: Pairs<'_>) -> Value {
    pairs
        .iter()
        .map(|(name, value)| (format!("{PREFIX}{name}"), *value))
        .collect()
}

/// Returns a cluster with these settings, and the Secret `login` in the namespaces `a` and `closed`.
pub(crate) fn world_with(settings: Pairs<'_>) -> World {
    let mut world = World::default();
    let cluster = &mut world.offline.cluster;
    let data = Some(
        settings
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect(),
    );
    let key = Key::new("kube-system", globals::CONFIG_MAP);
    cluster.config_maps.insert(
        key,
        Arc::new(ConfigMap {
            data,
            ..ConfigMap::default()
        }),
    );
    for namespace in ["a", "closed"] {
        let values = [("auth", "ann:{PLAIN}sesame\n"), ("ca.crt", CA)];
        let data = Some(BTreeMap::from(
            values.map(|(key, value)| (key.to_owned(), ByteString(value.into()))),
        ));
        cluster.secrets.insert(
            Key::new(namespace, "login"),
            Arc::new(Secret {
                data,
                ..Secret::default()
            }),
        );
    }
    world
}

fn serve(world: &mut World, path: &str, annotations: Pairs<'_>) -> Plan {
    world.site("a/s", "a.example", path, None, nginx(annotations))
}

fn rule_for(kind: &str, path: &str, annotations: Pairs<'_>) -> Rule {
    let (mut world, mut spec) = (world_with(&[]), spec("a.example", [path.to_owned()]));
    spec["rules"][0]["http"]["paths"][0]["pathType"] = json!(kind);
    world.put("ingresses", "a/s", nginx(annotations), spec);
    route(&world.offline.plan(), SITE).rules[0].clone()
}

fn guards_of(plan: &Plan, key: &str) -> Guards {
    let rule = &route(plan, key).rules[0];
    assert!(rule.filters.contains(&Filter::GUARDED), "{rule:?}");
    rule.guards.as_deref().unwrap().clone()
}

fn backend<'a>(plan: &'a Plan, key: Option<&str>) -> &'a Backend {
    match &*plan.entries[key.unwrap()] {
        Entry::Backend(backend) => backend,
        other => panic!("{other:?}"),
    }
}

fn edge(plan: &Plan) -> &Edge {
    match &*plan.entries["frontend/IngressClass/engenho/Tcp/443"] {
        Entry::Frontend(frontend) => frontend.edge.as_deref().unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn manual_lists_every_annotation() {
    const START: &str = "<!-- Generated from annotations/catalog.rs; do not edit. -->";
    const END: &str = "<!-- End of the generated table. -->";
    let row = |(names, support, note): &(&str, Support, &str)| {
        let support = match support {
            Support::Only(value) => format!("Only `{value}`"),
            other => format!("{other:?}"),
        };
        format!("| `{}` | {support} | {note} |\n", names.replace(' ', "`, `"))
    };
    let rows = String::from_iter(ANNOTATIONS.iter().map(row));
    let table = format!("\n\n| Annotations | Supported | Note |\n|---|---|---|\n{rows}\n");
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../docs/reference/GATEWAY.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (before, rest) = page.split_once(START).unwrap();
    let (current, after) = rest.split_once(END).unwrap();
    if std::env::var_os("ENGENHO_UPDATE_REFERENCE").is_some_and(|value| value == "1") {
        std::fs::write(path, [before, START, table.as_str(), END, after].concat()).unwrap();
    } else {
        assert_eq!(
            current, table,
            "run: ENGENHO_UPDATE_REFERENCE=1 cargo test -p engenho-routing manual"
        );
    }
}

#[test]
fn catalog_agrees_with_the_translation() {
    for (names, support, _) in ANNOTATIONS {
        for name in names.split(' ') {
            let plan = serve(&mut world_with(&[]), "/", &[(name, "1")]);
            let (reasons, is_blocked) = (
                reasons(&plan, "a", "s"),
                !plan.entries.contains_key("backend/a/web-1/p80"),
            );
            let is_right = match support {
                Support::Yes => !reasons.contains(&"RefusedAnnotation") && !reasons.contains(&"UnsupportedAnnotation"),
                Support::Refused => is_blocked && reasons == ["RefusedAnnotation"],
                Support::Only(_) | Support::Ignored => !is_blocked && reasons == ["UnsupportedAnnotation"],
            };
            assert!(is_right, "{name}: {reasons:?}");
        }
    }
}

#[test]
fn paths_and_rewrites_follow_ingress_nginx() {
    let regex = |pattern: &str, rank| PathMatch::Regex {
        pattern: pattern.to_owned(),
        rank,
    };
    let prefix = |path: &str| PathMatch::Prefix(path.to_owned());
    for (kind, path, target, paths, rewritten) in [
        ("Prefix", "/", "/", vec![prefix("/")], None),
        ("Prefix", "/a", "", vec![prefix("/a")], None),
        ("Prefix", "/a", "/", vec![regex("(?i:/a).*", 2)], Some("/")),
        ("Exact", "/a", "/$1", vec![PathMatch::Exact("/a".to_owned())], Some("/")),
        ("Exact", "/(a)", "/$1", vec![regex("(?i:/(a)).*", 4)], Some("/$1")),
        ("ImplementationSpecific", "/a.b", "", vec![prefix("/a.b")], None),
    ] {
        let rule = rule_for(kind, path, &[("rewrite-target", target)]);
        assert_eq!(rule.matches[0].is_partial, kind == "ImplementationSpecific");
        let filter = rewritten.map(|path: &str| Filter::RewritePath(PathRewrite::Template(path.to_owned())));
        assert_eq!(rule.filters, Vec::from_iter(filter), "{kind} {path}");
        assert_eq!(
            Vec::from_iter(rule.matches.into_iter().map(|matched| matched.path)),
            paths
        );
    }
}

#[test]
fn many_implementation_specific_paths_fit_into_one_ingress() {
    let mut world = world_with(&[]);
    let mut spec = spec("a.example", (0..2_000).map(|number| format!("/{number}")));
    for path in spec["rules"][0]["http"]["paths"].as_array_mut().unwrap() {
        path["pathType"] = json!("ImplementationSpecific");
    }
    world.put("ingresses", "a/s", nginx(&[]), spec);
    assert_eq!(route(&world.offline.plan(), SITE).rules.len(), 2_000);
}

#[test]
fn redirects_take_groups_or_variables() {
    let expected = Filter::Redirect(Redirect {
        status: 302,
        scheme: Some("https".to_owned()),
        hostname: Some("b.example".to_owned()),
        path: Some(PathRewrite::Template("/$1".to_owned())),
        ..Redirect::default()
    });
    assert_eq!(
        rule_for("Prefix", "/(.*)", &[("rewrite-target", "https://b.example/$1")]).filters,
        [expected]
    );
    let rule = rule_for(
        "Prefix",
        "/",
        &[("permanent-redirect", "https://$namespace.example$request_uri")],
    );
    assert!(rule.backends.is_empty());
    assert_eq!(
        rule.options.unwrap().redirect,
        Some((301, "https://a.example$request_uri".into()))
    );
}

#[test]
fn cookie_follows_the_path_and_an_invalid_size_is_ignored() {
    let annotations = [
        ("affinity", "cookie"),
        ("session-cookie-samesite", "lax"),
        ("proxy-send-timeout", "600"),
        ("proxy-body-size", "15r"),
    ];
    let rule = rule_for("Prefix", "/shop", &annotations);
    assert!(rule.filters.is_empty());
    assert_eq!(rule.affinity.unwrap().path, "/shop");
    let options = rule.options.unwrap();
    assert_eq!(options.affinity_attributes, ["SameSite=Lax"]);
    assert_eq!((options.send_ms, options.read_ms), (Some(600_000), None));
}

#[test]
fn next_upstream_takes_annotations_then_settings_and_is_off_if_invalid() {
    let read = |settings: Pairs<'_>, annotations: Pairs<'_>| {
        let plan = serve(&mut world_with(settings), "/", annotations);
        let options = route(&plan, SITE).rules[0].options.clone().unwrap_or_default();
        (options.next_upstream, reasons(&plan, "a", "s").len())
    };
    let (name, tries) = ("proxy-next-upstream", "proxy-next-upstream-tries");
    let (next, _) = read(
        &[(name, "off"), (tries, "5"), ("retry-non-idempotent", "true")],
        &[(name, "timeout  http_503"), ("proxy-next-upstream-timeout", "2")],
    );
    let expected = json!({
        "onError": false, "onTimeout": true, "onInvalidHeader": false, "codes": [503], "nonIdempotent": true,
        "tries": 5, "timeoutMs": 2_000,
    });
    assert_eq!(json!(next), expected);
    for (annotations, expected) in [
        (&[][..], (3, 0)),
        (&[(name, "error off"), (tries, "5")][..], (1, 0)),
        (&[(name, "of")][..], (1, 1)),
        (&[(tries, "once")][..], (1, 1)),
    ] {
        let (next, warnings) = read(&[], annotations);
        assert_eq!((next.tries, warnings), expected, "{annotations:?}");
    }
    assert_eq!(read(&[(name, "off")], &[]).0.tries, 1);
}

#[test]
fn rate_limit_also_guards_passthrough_and_invalid_paths() {
    let mut world = world_with(&[]);
    let limited = [("limit-rps", "5"), ("ssl-passthrough", "true"), ("use-regex", "true")];
    let plan = serve(&mut world, "/", &limited);
    assert_eq!(&*route(&plan, SITE).attachments[1].listener, ingress::HTTPS_LISTENER);
    assert!(is_blocked(route(&serve(&mut world, "/a(?!b)", &limited), SITE)));
}

#[test]
fn basic_auth_also_guards_canaries_passthrough_and_invalid_paths() {
    let mut world = world_with(&[]);
    let login = [
        ("auth-type", "basic"),
        ("auth-secret", "login"),
        ("ssl-passthrough", "true"),
        ("use-regex", "true"),
    ];
    serve(&mut world, "/", &login);
    let plan = world.site(
        "a/c",
        "a.example",
        "/",
        None,
        nginx(&[("canary", "true"), ("canary-weight", "5")]),
    );
    for key in [SITE, "Ingress/a/c/a.example"] {
        assert_eq!(
            guards_of(&plan, key).basic.unwrap().users,
            [("ann".to_owned(), "{PLAIN}sesame".to_owned())]
        );
        assert_eq!(&*route(&plan, key).attachments[1].listener, ingress::HTTPS_LISTENER);
    }
    assert!(is_blocked(route(&serve(&mut world, "/a(?!b)", &login), SITE)));
}

#[test]
fn forward_auth_finds_its_server() {
    for (url, key, target) in [
        ("https://$host/oauth2/auth", None, "/oauth2/auth"),
        (
            "http://web-1.sso.svc.cluster.local:81/v?a=b",
            Some("backend/sso/web-1/p81"),
            "/v?a=b",
        ),
        ("http://web-1", Some("backend/a/web-1/p80"), "/"),
        ("http://web-1.a", Some("backend/a/web-1/p80"), "/"),
        ("http://web-1.test", Some("backend/a///web-1.test:80"), "/"),
        ("https://sso.example/v", Some("backend/a///sso.example:443"), "/v"),
    ] {
        let annotations = [
            ("auth-url", url),
            ("auth-signin", "https://sso.example?rm=$request_method"),
        ];
        let mut world = world_with(&[]);
        // The key of a verified server ends in a digest.
        world.annotate("a", grants::UNVERIFIED_SERVERS, "sso.example");
        let plan = serve(&mut world, "/", &annotations);
        let auth = guards_of(&plan, SITE).forward.unwrap();
        assert_eq!((auth.backend.as_deref(), auth.target.0.as_str()), (key, target));
        assert!(key.is_none_or(|key| plan.entries.contains_key(key)));
        assert_eq!(
            auth.signin.unwrap().0,
            "https://sso.example?rm=$request_method&rd=$scheme://$http_host$escaped_request_uri"
        );
    }
}

#[test]
fn secrets_and_protected_services_of_another_namespace_need_a_grant() {
    for (kind, annotations) in [
        ("Secret", &[("auth-type", "basic"), ("auth-secret", "closed/login")][..]),
        ("Service", &[("auth-url", "http://web-1.closed.svc/")][..]),
    ] {
        let mut world = world_with(&[]);
        assert!(is_blocked(route(&serve(&mut world, "/", annotations), SITE)));
        let from = json!([{"group": "networking.k8s.io", "kind": "Ingress", "namespace": "a"}]);
        world.put(
            "referencegrants",
            "closed/g",
            json!({}),
            json!({"from": from, "to": [{"group": "", "kind": kind}]}),
        );
        assert_ne!(guards_of(&world.offline.plan(), SITE), Guards::default());
    }
}

#[test]
fn external_name_leads_outside_but_not_past_a_network_policy() {
    let plan_for = |name: &str, ports: Value, is_disabled: &str| {
        let mut world = world_with(&[("disable-svc-external-name", is_disabled)]);
        let service = json!({"metadata": {}, "spec": {"type": "ExternalName", "externalName": name, "ports": ports}});
        let service = Arc::new(serde_json::from_value::<Service>(service).unwrap());
        world.offline.cluster.services.insert(Key::new("a", "nas"), service);
        let mut spec = spec("a.example", ["/".to_owned()]);
        spec["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"] = json!("nas");
        world.put("ingresses", "a/s", json!({}), spec);
        world.offline.plan()
    };
    for (ports, port) in [(json!([]), 80), (json!([{"port": 80, "targetPort": 5000}]), 5000)] {
        let plan = plan_for("nas.example", ports, "false");
        let key = route(&plan, SITE).rules[0].backends[0].key.as_deref();
        let external = backend(&plan, key).external.as_ref().unwrap();
        assert_eq!((external.host.as_str(), external.port), ("nas.example", port));
        assert_eq!(external.denied, ["10.244.0.0/16"]);
    }
    assert!(
        plan_for("web-1.b.svc.cluster.local.", json!([]), "false")
            .entries
            .contains_key("backend/b/web-1/p80")
    );
    for (name, key) in [
        ("web-1", "backend/a/web-1/p80"),
        ("web-1.b", "backend/b/web-1/p80"),
        ("nas", "backend/a/nas//nas:80"),
    ] {
        assert!(plan_for(name, json!([]), "false").entries.contains_key(key), "{name}");
    }
    for (name, is_disabled) in [("web-1.closed.svc.cluster.local", "false"), ("nas.example", "true")] {
        assert!(is_blocked(route(&plan_for(name, json!([]), is_disabled), SITE)));
    }
}

#[test]
fn hardened_profile_refuses_outside_servers_unless_the_setting_allows_them() {
    for (is_hardened, setting, is_refused) in [(false, None, false), (true, None, true), (true, Some("false"), false)] {
        let mut world = world_with(setting.map(|value| ("disable-svc-external-name", value)).as_slice());
        world.offline.cluster.is_hardened = is_hardened;
        let plan = serve(&mut world, "/", &[("auth-url", "https://sso.example/")]);
        assert_eq!(is_blocked(route(&plan, SITE)), is_refused);
    }
}

#[test]
fn outside_server_brings_the_clusters_addresses_and_a_warning_if_it_has_one() {
    for (host, is_refused) in [
        ("192.0.2.1", true),
        ("10.244.0.9", true),
        ("[::1]", true),
        ("192.0.2.2", false),
    ] {
        let plan = serve(
            &mut world_with(&[]),
            "/",
            &[("auth-url", &format!("http://{host}:30080/"))],
        );
        assert_eq!(
            reasons(&plan, "a", "s"),
            is_refused.then_some("RefNotPermitted").as_slice(),
            "{host}"
        );
        let list = backend(&plan, Some(engenho_gateway_config::outside::CLUSTER_ADDRESSES));
        assert_eq!(list.endpoints, [([192, 0, 2, 1], 0).into()]);
    }
}

#[test]
fn listed_router_counts_as_part_of_the_cluster() {
    let mut world = world_with(&[("cluster-addresses", "192.0.2.8, 192.0.2.9")]);
    let plan = serve(&mut world, "/", &[("auth-url", "http://192.0.2.9:8080/")]);
    assert_eq!(reasons(&plan, "a", "s"), ["RefNotPermitted"]);
    let list = backend(&plan, Some(engenho_gateway_config::outside::CLUSTER_ADDRESSES));
    assert_eq!(list.endpoints, [1, 8, 9].map(|host| ([192, 0, 2, host], 0).into()));
}

#[test]
fn verified_backend_has_an_entry_of_its_own() {
    let annotations = [
        ("backend-protocol", "HTTPS"),
        ("proxy-ssl-verify", "on"),
        ("proxy-ssl-secret", "a/login"),
        ("proxy-ssl-name", "web"),
    ];
    let mut world = world_with(&[]);
    world.site("a/plain", "b.example", "/", None, json!({}));
    let plan = serve(&mut world, "/", &annotations);
    let key = route(&plan, SITE).rules[0].backends[0].key.as_deref();
    assert_eq!(backend(&plan, key).tls.as_ref().unwrap().ca_pem, CA);
    assert_eq!(backend(&plan, Some("backend/a/web-1/p80")).tls, None);
}

/// Returns the name, the CAs and the use of the host's CAs with which the outside server of a plan is verified.
fn outside_check(plan: &Plan) -> Option<(&str, &str, bool)> {
    let outside = plan.entries.values().find_map(|entry| match &**entry {
        Entry::Backend(backend) if backend.external.is_some() => Some(backend),
        _ => None,
    });
    let tls = outside.unwrap().tls.as_ref()?;
    Some((&tls.hostname, &tls.ca_pem, tls.system_roots))
}

#[test]
fn outside_login_server_is_verified_unless_the_namespace_has_a_grant() {
    let url = ("auth-url", "https://SSO.example./v");
    let global = ("global-auth-url", url.1);
    let secret = ("proxy-ssl-secret", "login");
    let public = Some(("sso.example", "", true));
    let cases: [(Pairs<'_>, Pairs<'_>, &str, _); 9] = [
        (&[], &[url], "b", public),
        (&[], &[url, ("proxy-ssl-verify", "off")], "b", public),
        (&[], &[url, secret], "b", Some(("sso.example", CA, true))),
        (
            &[("trusted-ca", "ca-2")],
            &[url],
            "b",
            Some(("sso.example", "aa", true)),
        ),
        (
            &[],
            &[("auth-url", "https://[2001:db8::1]/")],
            "b",
            Some(("2001:db8::1", "", true)),
        ),
        (&[], &[("auth-url", "http://sso.example/")], "b", None),
        (&[], &[url], "a", None),
        (&[global], &[secret], "a", public),
        (&[global], &[], "kube-system", None),
    ];
    for (settings, annotations, granted, expected) in cases {
        let mut world = world_with(settings);
        world.annotate(granted, grants::UNVERIFIED_SERVERS, "sso.example");
        let plan = serve(&mut world, "/", annotations);
        assert_eq!(outside_check(&plan), expected, "{settings:?} {annotations:?} {granted}");
    }
}

#[test]
fn outside_backend_is_verified_unless_the_ingress_turns_that_off() {
    let https = ("backend-protocol", "HTTPS");
    let cases: [(Pairs<'_>, _); 5] = [
        (&[], None),
        (&[https], Some(("nas.example", "", true))),
        (
            &[("backend-protocol", "GRPCS"), ("proxy-ssl-name", "nas")],
            Some(("nas", "", true)),
        ),
        (&[https, ("proxy-ssl-secret", "login")], Some(("nas.example", CA, true))),
        (&[https, ("proxy-ssl-verify", "off")], None),
    ];
    for (annotations, expected) in cases {
        let mut world = world_with(&[]);
        let service = json!({"metadata": {}, "spec": {"type": "ExternalName", "externalName": "nas.example"}});
        let service = Arc::new(serde_json::from_value::<Service>(service).unwrap());
        world.offline.cluster.services.insert(Key::new("a", "nas"), service);
        let mut spec = spec("a.example", ["/".to_owned()]);
        spec["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"] = json!("nas");
        world.put("ingresses", "a/s", nginx(annotations), spec);
        assert_eq!(outside_check(&world.offline.plan()), expected, "{annotations:?}");
    }
}

#[test]
fn no_proxy_is_trusted_until_it_is_named() {
    for method in ["use-forwarded-headers", "enable-real-ip", "use-proxy-protocol"] {
        let mut world = world_with(&[(method, "true")]);
        let plan = serve(&mut world, "/", &[]);
        assert!(edge(&plan).trusted_proxies.is_empty(), "{method}");
        let warnings = plan.reports[&Id::new(Kind::IngressClass, "", "engenho")].warnings();
        assert!(warnings[0].message.contains(globals::PROXIES));
    }
}

#[test]
fn upgrade_keeps_proxies_and_unverified_servers_and_asks_for_their_grants() {
    let mut world = world_with(&[("use-forwarded-headers", "true")]);
    world.offline.cluster.awaits_grants = true;
    let plan = serve(&mut world, "/", &[("auth-url", "https://sso.example/")]);
    assert_eq!((edge(&plan).trusted_proxies.len(), outside_check(&plan)), (2, None));
    assert!(plan.missing.proxies && plan.missing.lists.has(grants::UNVERIFIED_SERVERS, "a", "sso.example"));
}

#[test]
fn aliases_and_client_certificates_concern_the_whole_host() {
    let mut world = world_with(&[]);
    world.site("bank/s", "bank.example", "/", None, json!({}));
    world.site("a/admin", "a.example", "/admin", None, json!({}));
    let annotations = [
        ("server-alias", "b.example, bank.example"),
        ("auth-tls-secret", "a/login"),
        ("from-to-www-redirect", "true"),
    ];
    let plan = serve(&mut world, "/", &annotations);
    let admin = route(&plan, "Ingress/a/admin/a.example");
    assert!(is_blocked(admin) && guards_of(&plan, SITE).client_certificate.is_some());
    assert_eq!(admin.attachments[0].hostnames, ["a.example", "b.example"]);
    assert_eq!(edge(&plan).client_certificate_hosts, ["a.example", "b.example"]);
    assert_eq!(reasons(&plan, "a", "s"), ["AliasNotServed"]);
    assert!(plan.entries.contains_key("Ingress/a/s/www.a.example"));
    let plan = world.site("a/www", "www.a.example", "/", None, json!({}));
    assert!(!plan.entries.contains_key("Ingress/a/s/www.a.example"));
}

#[test]
fn settings_give_defaults_trusted_proxies_and_a_login() {
    let mut world = world_with(&[
        ("use-forwarded-headers", "true"),
        ("proxy-real-ip-cidr", "192.0.2.9"),
        ("default-ssl-certificate", "tls-any"),
        ("whitelist-source-range", "10.0.0.0/8"),
        ("global-auth-url", "http://web-1.closed.svc/"),
    ]);
    let allow = |range: &str| [Filter::Allow(vec![range.to_owned()]), Filter::GUARDED];
    let plan = serve(&mut world, "/", &[]);
    assert_eq!(edge(&plan).trusted_proxies, ["192.0.2.9/32"]);
    assert!(
        plan.entries
            .contains_key(edge(&plan).default_certificate.as_ref().unwrap())
    );
    assert_eq!(route(&plan, SITE).rules[0].filters, allow("10.0.0.0/8"));
    assert!(guards_of(&plan, SITE).forward.is_some());

    let plan = serve(&mut world, "/.well-known/acme-challenge/t", &[("satisfy", "any")]);
    assert_eq!(route(&plan, SITE).rules[0].filters, allow("10.0.0.0/8"));
    assert_eq!(guards_of(&plan, SITE), Guards::default());

    let plan = serve(
        &mut world,
        "/",
        &[("allowlist-source-range", "::/0"), ("enable-global-auth", "false")],
    );
    assert_eq!(route(&plan, SITE).rules[0].filters, allow("::/0"));
    assert_eq!(guards_of(&plan, SITE), Guards::default());
}

#[test]
fn settings_that_restrict_access_fail_closed() {
    for setting in [
        ("block-cidrs", "10.0.0.0/33"),
        ("proxy-real-ip-cidr", "proxy"),
        ("cluster-addresses", "router"),
        ("global-auth-url", "login"),
        ("server-snippet", "deny all;"),
    ] {
        let mut world = world_with(&[setting]);
        let plan = serve(&mut world, "/", &[("allowlist-source-range", "10.0.0.0/8")]);
        assert!(is_blocked(route(&plan, SITE)), "{setting:?}");
        assert_eq!(reasons(&plan, "a", "s"), ["InvalidSetting"]);
    }
}

#[test]
fn ingress_without_an_ingress_class_is_warned_and_keeps_its_status() {
    for class in [None, Some("nginx")] {
        let (mut world, id) = (World::default(), Id::new(Kind::Ingress, "a", "s"));
        world.put("ingresses", "a/s", json!({}), json!({"ingressClassName": class}));
        let (plan, status) = (
            world.offline.plan(),
            json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}}),
        );
        assert_eq!(reasons(&plan, "a", "s"), ["NoIngressClass"]);
        assert_eq!(plan.reports[&id].merge(&status, "now"), status);
        let other = json!({"metadata": {"annotations": {(crate::names::DEFAULT_CLASS): "true"}}}).to_string();
        world
            .offline
            .translator
            .apply(&Id::new(Kind::IngressClass, "", "nginx"), Some(other.as_bytes()));
        assert!(!world.offline.plan().reports.contains_key(&id));
    }
}

#[test]
fn tenant_cannot_supply_the_global_login() {
    let plan = serve(&mut world_with(&[("global-auth-url", "http://web-1.a/")]), "/", &[]);
    let auth = guards_of(&plan, SITE).forward.unwrap();
    assert!(backend(&plan, auth.backend.as_deref()).external.is_some());
}

#[test]
fn host_without_paths_redirects() {
    for name in ["rewrite-target", "permanent-redirect"] {
        let mut world = World::default();
        let spec = json!({"ingressClassName": "engenho", "rules": [{"host": "a.example"}]});
        world.put("ingresses", "a/s", nginx(&[(name, "https://b.example/")]), spec);
        let plan = world.offline.plan();
        let rule = &route(&plan, SITE).rules[0];
        assert!(rule.matches[0].is_fallback);
        assert!(matches!(rule.filters[..], [Filter::Redirect(_)]), "{rule:?}");
    }
}

#[test]
fn details_of_hsts_turn_it_on() {
    for (switch, expected) in [("", Some("max-age=60; includeSubDomains")), ("false", None)] {
        let world = world_with(&[("hsts", switch), ("hsts-max-age", "60")]);
        let headers = globals::Globals::read(&world.offline.cluster, true)
            .response_headers
            .set;
        assert_eq!(headers.first().map(|(_, value)| value.as_str()), expected);
    }
}

#[test]
fn default_certificate_replaces_one_for_other_hosts() {
    for (default, secret, is_served) in [
        ("tls-any", "tls-b.example", false),
        ("tls-any", "tls-a.example", true),
        ("", "tls-b.example", true),
    ] {
        let mut world = world_with(&[("default-ssl-certificate", default)]);
        let mut spec = spec("a.example", ["/".to_owned()]);
        spec["tls"] = json!([{"hosts": ["a.example"], "secretName": secret}]);
        world.put("ingresses", "a/s", json!({}), spec);
        let key = format!("certificate/a/{secret}");
        assert_eq!(world.offline.plan().entries.contains_key(key.as_str()), is_served);
    }
}
