//! Discovery, permissions and lists.

use std::collections::HashMap;

use proptest::prelude::*;
use serde_json::{Value, json};

use crate::it::server::{Server, assert_fails, page};

async fn secret_names(server: Server) -> anyhow::Result<Vec<String>> {
    let reader = server.reader().await;
    let (mut list, mut names) = (reader.list(&reader.discover().await?.resources[0], None), Vec::new());
    while let Some(object) = list.next().await? {
        names.push(object["metadata"]["name"].as_str().unwrap().to_owned());
    }
    Ok(names)
}

fn query(path: &str) -> Option<HashMap<String, String>> {
    Some(
        form_urlencoded::parse(path.strip_prefix("/api/v1/secrets?")?.as_bytes())
            .into_owned()
            .collect(),
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    #[test]
    fn list_has_each_object_once_despite_throttling_and_expired_tokens(
        pages in prop::collection::vec((prop::collection::vec(".{1,5}", 0..4), 0..10, any::<bool>()), 1..6),
        salt in "[+/=& é]{1,4}",
    ) {
        let expected = Vec::from_iter(pages.iter().flat_map(|(names, ..)| names.clone()));
        let (mut pages, mut token) = (pages, String::new());
        let script = move |path: &str| {
            assert_eq!(query(path)?.remove("continue").unwrap_or_default(), token);
            let (_, throttled, expires) = &mut pages[0];
            if *throttled > 0 {
                *throttled -= 1;
                return Some((429, Value::Null));
            }
            token += &salt;
            if std::mem::take(expires) {
                return Some((410, json!({"metadata": {"continue": token}})));
            }
            Some((200, page(&pages.remove(0).0, if pages.is_empty() { "" } else { &token })))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let names = runtime.block_on(async { secret_names(Server::start(Box::new(script)).await).await });
        prop_assert_eq!(names.unwrap(), expected);
    }
}

#[tokio::test]
async fn list_outlasts_a_server_error_and_shrinks_an_oversized_page() {
    let mut is_down = true;
    let script = move |path: &str| match query(path)?["limit"].parse::<usize>().unwrap() {
        _ if std::mem::take(&mut is_down) => Some((503, Value::Null)),
        17.. => Some((200, "x".repeat(17 << 20).into())),
        _ => None,
    };
    assert_eq!(
        secret_names(Server::start(Box::new(script)).await).await.unwrap(),
        ["a"]
    );
}

#[tokio::test]
async fn broken_list_is_an_error_and_never_a_short_list() {
    for (status, body, message) in [
        (200, json!({"metadata": {}}), "invalid list"),
        (200, json!({"metadata": {}, "items": "s3cret"}), "invalid list"),
        (200, json!({"metadata": {}, "items": [1]}), "no name"),
        (200, page(&[], "same"), "repeats a page"),
        (404, Value::Null, "HTTP 404"),
        (410, Value::Null, "HTTP 410"),
        (410, page(&[], "fresh"), "HTTP 410"),
        (429, Value::Null, "HTTP 429"),
    ] {
        let server = Server::start(Box::new(move |path| query(path).map(|_| (status, body.clone())))).await;
        assert_fails(secret_names(server).await, message);
    }
}

#[tokio::test]
async fn only_an_aggregated_api_may_fail_discovery() {
    let discover = async |status, service: Value| {
        let script = move |path: &str| match path {
            "/apis" => Some((
                200,
                json!({"groups": [{"name": "a.io", "versions": [{"version": "v1"}]}]}),
            )),
            "/apis/a.io/v1" => Some((status, Value::Null)),
            _ => path.ends_with("/apiservices/v1.a.io").then(|| {
                (
                    if service == "hidden" { 403 } else { 200 },
                    json!({"spec": {"service": service}}),
                )
            }),
        };
        Server::start(Box::new(script)).await.reader().await.discover().await
    };
    assert_eq!(
        discover(503, json!({"name": "a"})).await.unwrap().unavailable,
        ["a.io/v1"]
    );
    assert_fails(discover(503, "hidden".into()).await, "forbidden to read apiservices");
    assert_fails(discover(404, Value::Null).await, "/apis/a.io/v1");
}

#[tokio::test]
async fn forbidden_resources_are_named_together() {
    let server = Server::start(Box::new(|path| path.contains('?').then_some((403, Value::Null)))).await;
    let reader = server.reader().await;
    let resources = reader.discover().await.unwrap().resources;
    assert_fails(reader.check_access(&resources).await, "read secrets, configmaps at");
}

#[tokio::test]
async fn domain_of_an_engenho_source_is_reported_if_it_can_be_read() {
    for (status, expected) in [(200, "--cluster-domain home.test"), (403, "domain could not be read")] {
        let script = move |path: &str| match path {
            "/version" => Some((200, json!({"gitVersion": "v1.36.3+engenho0.2.0"}))),
            "/engenho/v1/import" => Some((status, json!({"domain": "home.test"}))),
            "/api/v1/namespaces/kube-system" => Some((200, json!({"metadata": {"uid": "u"}}))),
            _ => None,
        };
        let server = Server::start(Box::new(script)).await;
        let options = Default::default();
        let import = engenho_import::Import::prepare(&server.context, None, &options, &|_| ()).await;
        let report = import.unwrap().report().to_string();
        assert!(report.contains(expected), "{report}");
    }
}

#[tokio::test]
async fn kubelet_settings_are_read_through_the_nodes_proxy() {
    let script = |path: &str| match path.split('?').next()? {
        "/api/v1" => Some((
            200,
            json!({"resources": [{"name": "nodes", "kind": "Node", "verbs": ["list"]}]}),
        )),
        "/api/v1/nodes" => Some((200, page(&["on".to_owned(), "off".to_owned()], ""))),
        "/api/v1/nodes/on/proxy/configz" => Some((200, json!({"kubeletconfig": {"maxPods": 250}}))),
        "/api/v1/nodes/off/proxy/configz" => Some((503, Value::Null)),
        "/api/v1/namespaces/kube-system" => Some((200, json!({"metadata": {"uid": "u"}}))),
        _ => None,
    };
    let server = Server::start(Box::new(script)).await;
    let options = Default::default();
    let import = engenho_import::Import::prepare(&server.context, None, &options, &|_| ()).await;
    let report = import.unwrap().report().to_string();
    for part in [
        "maxPods: 250\n  affects: Node on\n",
        "missing here\n  affects: Node off\n",
    ] {
        assert!(report.contains(part), "{report}");
    }
}
