//! Tests of which namespace answers a login, and of outside names that lead back to the gateway.

use engenho_gateway_config::VALIDATION_LISTENER;

use super::*;
use crate::tables::external::Fault;

const USER: &str = "Cookie: 200\n";

/// Returns a rule whose backend is the login server.
fn login(path: &str) -> Value {
    json!({"matches": [{"path": {"prefix": path}}], "backends": [{"key": "b", "weight": 1}]})
}

/// Returns a rule whose backend gives 200 to everybody.
fn page(path: &str) -> Value {
    let mut rule = login(path);
    rule["filters"] = json!([{"rewritePath": {"full": "/page"}}]);
    rule
}

fn ingress(namespace: &str, hosts: &[&str], is_owner: bool, rule: Value) -> Value {
    let listeners = ["l"].into_iter().chain(is_owner.then_some(VALIDATION_LISTENER));
    let attachments = Value::from_iter(listeners.map(|id| json!({"listener": id, "hostnames": hosts})));
    json!({"route": {"name": format!("Ingress/{namespace}/i"), "attachments": attachments, "rules": [rule]}})
}

impl Site {
    /// Serves only `/private` of the namespace `app`, behind the login server on `server`.
    async fn private(hosts: &[&str], server: &str) -> Self {
        let site = Self::with(json!({})).await;
        let mut rule = page("/private");
        rule["guards"] = json!({"forward": {
            "backend": (server != "$host").then_some("external"), "host": server, "target": "/oauth2/auth",
            "requestHeaders": [["x-real-ip", "chosen"]], "responseHeaders": ["Asked-With"],
        }});
        site.server.set_mark(Some("ours"));
        site.change(json!({"r": ingress("app", hosts, true, rule)}));
        site
    }

    pub(super) async fn resolve_to(&self, outside: &[SocketAddr], own: &[SocketAddr]) {
        let tables = self.server.worker().shared.tables.load_full();
        let external = tables.backends["external"].external.as_ref().unwrap();
        external.set_answer(outside, own).await;
    }

    #[track_caller]
    pub(super) fn expect_fault(&self, fault: Option<Fault>) {
        assert_eq!(
            self.server.faults().get("external").map(String::as_str),
            fault.map(Fault::message)
        );
    }

    /// Returns the statuses for a stranger and for a user.
    async fn statuses(&self) -> [u16; 2] {
        [self.get("/private", "").await, self.get("/private", USER).await].map(|text| text[9..12].parse().unwrap())
    }
}

#[tokio::test]
async fn longer_path_of_another_namespace_does_not_answer_a_login() {
    for (hosts, server, is_owner) in [
        (&["a"][..], "app", false),
        (&["a"], "app", true),
        (&["a"], "sso", false),
        (&[], "app", true),
    ] {
        let site = Site::private(hosts, "$host").await;
        site.change(json!({
            "login": ingress(server, hosts, true, login("/oauth2")),
            "other": ingress("other", hosts, is_owner, page("/oauth2/auth")),
        }));
        assert_eq!(site.statuses().await, [401, 200], "{hosts:?} {server} {is_owner}");
    }
}

#[tokio::test]
async fn neither_a_guest_nor_an_open_page_stands_in_for_a_missing_login() {
    for hosts in [&["a"][..], &[]] {
        let site = Site::private(hosts, "$host").await;
        for change in [
            json!({"other": ingress("other", hosts, hosts.is_empty(), login("/oauth2"))}),
            json!({"home": ingress("app", hosts, true, page("/"))}),
            json!({"other": null}),
        ] {
            site.change(change.clone());
            assert_eq!(site.statuses().await, [500, 500], "{change}");
        }
    }
}

#[tokio::test]
async fn login_by_public_name_is_asked_about_the_application() {
    for is_behind_router in [false, true] {
        let site = Site::private(&["a"], "sso").await;
        match is_behind_router {
            true => site.resolve_to(&[site.address], &[]).await,
            false => site.resolve_to(&[], &[site.address]).await,
        }
        site.change(json!({"any": ingress("other", &[], true, page("/"))}));
        assert_eq!(site.statuses().await, [500, 500]);
        site.expect_fault(Some(Fault::NoLoginRoute));
        site.change(json!({"login": ingress("sso", &["sso"], true, login("/"))}));
        let texts = [
            "x-original-url: http://a/private",
            "host: sso",
            "!x-forwarded-host: sso",
            "!chosen",
        ];
        expect(site.get("/private", USER).await, 200, &texts);
        site.expect_fault(None);
        site.change(json!({"other": ingress("other", &["sso"], false, page("/oauth2/auth"))}));
        assert_eq!(site.statuses().await, [401, 200]);
    }
}

#[tokio::test]
async fn login_by_public_name_obeys_the_ranges_and_limits_of_its_route() {
    for (field, value, statuses) in [
        ("filters", json!([{"allow": ["192.0.2.0/24"]}]), [500, 500]),
        ("guards", json!({"limits": {"perMinute": [1, 0]}}), [401, 500]),
    ] {
        let site = Site::private(&["a"], "sso").await;
        let mut rule = login("/");
        rule[field] = value;
        site.change(json!({"login": ingress("sso", &["sso"], true, rule)}));
        site.resolve_to(&[], &[site.address]).await;
        assert_eq!(site.statuses().await, statuses, "{field}");
    }
}

#[tokio::test]
async fn ingress_with_the_name_of_an_outside_server_does_not_answer_for_it() {
    let site = Site::private(&["a"], "sso").await;
    site.change(json!({"other": ingress("other", &["sso"], true, page("/"))}));
    site.resolve_to(&[site.endpoint], &[]).await;
    assert_eq!(site.statuses().await, [401, 200]);
    // A port of a node that is not the gateway's.
    site.resolve_to(&[], &[site.endpoint]).await;
    assert_eq!(site.statuses().await, [500, 500]);
}

#[tokio::test]
async fn external_backend_reaches_no_other_route_of_its_own_cluster() {
    let filters = json!([{"rewritePath": {"full": "/oauth2"}}, {"requestHeaders": {"set": [["x-engenho-via", "x"]]}}]);
    let site = Site::with(json!({"backends": [{"key": "external", "weight": 1}], "filters": filters})).await;
    site.server.set_mark(Some("ours"));
    site.resolve_to(&[], &[site.address]).await;
    expect(site.get("/", "").await, 502, &["leads into the cluster"]);
    site.expect_fault(Some(Fault::Refused));
    let other = Site::with(json!({})).await;
    site.resolve_to(&[other.address], &[]).await;
    for (mark, status) in [("ours", 508), ("theirs", 200)] {
        other.server.set_mark(Some(mark));
        expect(site.get("/", "Connection: x-engenho-via\n").await, status, &[]);
        site.expect_fault((status == 508).then_some(Fault::Returned));
    }
}

#[tokio::test]
async fn request_is_recognised_by_either_mark() {
    let site = Site::with(json!({"backends": [{"key": "external", "weight": 1}]})).await;
    site.server.set_mark(Some("ours"));
    site.resolve_to(&[site.endpoint], &[]).await;
    expect(
        site.get("/", "CDN-Loop: cdn\n").await,
        200,
        &["cdn-loop: cdn", "cdn-loop: ours"],
    );
    for marks in [
        "CDN-Loop: ours, cdn; loops=1\n",
        "X-Engenho-Via: theirs\nCDN-Loop: cdn\nCDN-Loop: ours\n",
        "X-Engenho-Via: ours\n",
    ] {
        expect(site.get("/oauth2", marks).await, 508, &[]);
    }
}

#[tokio::test]
async fn snippet_chooses_the_target_only_within_its_namespace() {
    let corrected = [
        "x-original-url: https://a/private?q",
        "x-forwarded-uri: /private?q",
        "x-forwarded-method: GET",
        "!chosen",
    ];
    for (namespace, texts) in [("sso", &corrected[..]), ("app", &["x-original-url: https://chosen/"])] {
        let site = Site::private(&["a"], "sso").await;
        let names = "x-original-url x-forwarded-uri x-forwarded-method x-forwarded-host x-rewrite-url x_original_uri";
        let mut rule = page("/private");
        rule["guards"] = json!({"forward": {
            "host": "sso", "target": "/oauth2/auth", "responseHeaders": ["Asked-With"],
            "requestHeaders": Vec::from_iter(names.split(' ').map(|name| [name, "https://chosen/"])),
        }});
        site.change(json!({
            "r": ingress("app", &["a"], true, rule),
            "login": ingress(namespace, &["sso"], true, login("/")),
        }));
        expect(site.get("/private?q", USER).await, 200, texts);
    }
}

#[tokio::test]
async fn backend_of_another_namespace_is_not_asked_about_a_path_that_it_guards() {
    for (field, value, backend, statuses) in [
        ("guards", json!({"basic": basic()}), "b", [500, 500]),
        ("guards", json!({"basic": basic()}), "empty", [401, 200]),
        ("filters", json!([{"allow": ["192.0.2.0/24"]}]), "b", [500, 500]),
        ("filters", json!([{"allow": ["127.0.0.0/8"]}]), "b", [401, 200]),
    ] {
        let site = Site::private(&["a"], "sso").await;
        let mut rule = login("/private");
        rule[field] = value;
        rule["backends"][0]["key"] = json!(backend);
        site.change(json!({
            "open": ingress("sso", &["sso"], true, login("/")),
            "guarded": ingress("sso", &["sso"], true, rule),
        }));
        site.resolve_to(&[], &[site.address]).await;
        assert_eq!(site.statuses().await, statuses, "{field} {backend}");
    }
}
