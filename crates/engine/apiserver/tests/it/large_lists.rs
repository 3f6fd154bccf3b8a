//! Lists that use the indexes and cached encodings must equal those that decode every object.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engenho_apiserver::{ApiServer, Options};
use engenho_store::StoreClient;
use http_body_util::BodyExt;
use revoada_core::env::Clock;
use serde_json::{Value, json};

use crate::it::harness::{Fixed, World, codec, create, deps, merge_patch, request};

const PODS: &str = "/api/v1/namespaces/default/pods";
const JSON: &str = "application/json";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const METADATA: &str = ";as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";

async fn create_pod(w: &World, path: &str, number: usize) {
    let pod = json!({
        "metadata": {"name": format!("p{number}"), "labels": {"app": format!("a{}", number % 10), "all": "yes"}},
        "spec": {
            "nodeName": format!("n{}", number % 7),
            "initContainers": [{"name": "side", "image": "i", "restartPolicy": "Always"}],
            "containers": [{"name": "c", "image": "i"}],
            "readinessGates": [{"conditionType": "example.com/gate"}],
        },
    });
    create(w, path, pod).await;
}

async fn patch(w: &World, path: &str, patch: Value) {
    let (code, status) = merge_patch(w, &format!("{PODS}/{path}"), patch).await;
    assert_eq!(code, 200, "{status}");
}

async fn get(api: &ApiServer, path: &str, accept: &str) -> Value {
    let mut request = request("GET", path, JSON, None);
    request.headers_mut().insert("accept", accept.parse().unwrap());
    let response = api.handle(request).await;
    assert_eq!(response.status(), 200, "{path}");
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    match accept.starts_with(JSON) {
        true => serde_json::from_slice(&bytes).unwrap(),
        false => codec().decode(&bytes, None).unwrap(),
    }
}

async fn assert_selectors_equal_a_filter(w: &World) {
    type Filter = fn(&Value) -> bool;
    let cases: [(&str, Filter); 6] = [
        ("labelSelector=app%3Da3", |pod| pod["metadata"]["labels"]["app"] == "a3"),
        ("labelSelector=app%3Da3&limit=500", |pod| {
            pod["metadata"]["labels"]["app"] == "a3"
        }),
        ("labelSelector=app%3Dnone", |_| false),
        ("labelSelector=all%3Dyes", |_| true),
        ("fieldSelector=spec.nodeName%3Dn2", |pod| {
            pod["spec"]["nodeName"] == "n2"
        }),
        (
            "labelSelector=app+in+(a1,a3)&fieldSelector=spec.nodeName!%3Dn3",
            |pod| {
                matches!(pod["metadata"]["labels"]["app"].as_str(), Some("a1" | "a3"))
                    && pod["spec"]["nodeName"] != "n3"
            },
        ),
    ];
    for path in [PODS, "/api/v1/pods"] {
        let all = get(&w.api, path, JSON).await;
        for (query, filter) in cases {
            let mut expected = all.clone();
            expected["items"].as_array_mut().unwrap().retain(filter);
            assert_eq!(get(&w.api, &format!("{path}?{query}"), JSON).await, expected, "{query}");
        }
    }
}

#[tokio::test]
async fn indexed_lists_follow_writes_also_after_the_events_left_memory() {
    let w = World::new().await;
    for namespace in ["default", "kube-public"] {
        let account = json!({"metadata": {"name": "default"}});
        let path = format!("/api/v1/namespaces/{namespace}");
        w.call("POST", &format!("{path}/serviceaccounts"), Some(account)).await;
        for number in 0..if namespace == "default" { 70 } else { 4 } {
            create_pod(&w, &format!("{path}/pods"), number).await;
        }
    }
    assert_selectors_equal_a_filter(&w).await;
    for round in 0..2 {
        let relabel = |app: Value| json!({"metadata": {"labels": {"app": app}}});
        patch(&w, &format!("p{}3", round + 1), relabel(Value::Null)).await;
        patch(&w, &format!("p{}4", round + 1), relabel("a3".into())).await;
        let (code, _) = w
            .call("DELETE", &format!("{PODS}/p{}3?gracePeriodSeconds=0", round + 4), None)
            .await;
        assert_eq!(code, 200);
        create_pod(&w, PODS, 103 + 10 * round).await;
        // The second round overflows the 4 MiB of events that the store keeps in memory.
        for fill in 0..round * 20 {
            let note = format!("{fill:02}").repeat(100_000);
            patch(&w, "p0", json!({"metadata": {"annotations": {"note": note}}})).await;
        }
        assert_selectors_equal_a_filter(&w).await;
    }
}

#[tokio::test]
async fn cached_encodings_follow_writes_and_the_clock() {
    struct Later(AtomicU64);
    impl Clock for Later {
        fn unix_ms(&self) -> u64 {
            Fixed.unix_ms() + self.0.load(Ordering::Relaxed)
        }
    }
    let w = World::new().await;
    let clock = Arc::new(Later(AtomicU64::new(0)));
    let mut deps = deps(
        StoreClient::new(w.store.clone(), w.consensus.clone()),
        Options::new(engenho_features::Features::V1_34),
    );
    deps.clock = clock.clone();
    let api = ApiServer::new(deps);
    let account = json!({"metadata": {"name": "default"}});
    w.call("POST", "/api/v1/namespaces/default/serviceaccounts", Some(account))
        .await;
    // A list of this size is encoded in several chunks.
    for number in 0..260 {
        let account = json!({"metadata": {"name": format!("s{number}")}});
        create(&w, "/api/v1/namespaces/default/serviceaccounts", account).await;
    }
    for number in 0..3 {
        create_pod(&w, PODS, number).await;
    }
    let restarted = json!({"status": {"containerStatuses": [{
        "name": "c", "image": "i", "imageID": "", "ready": true, "restartCount": 2, "state": {"running": {}},
        "lastState": {"terminated": {"exitCode": 1, "finishedAt": get(&api, PODS, JSON).await["items"][0]["metadata"]["creationTimestamp"]}},
    }]}});
    let finished = json!({"status": {"phase": "Succeeded", "podIP": "10.0.0.1"}});
    for (round, (path, change)) in [("p0/status", restarted), ("p1/status", finished)]
        .into_iter()
        .enumerate()
    {
        patch(&w, path, change).await;
        clock.0.fetch_add(7_000, Ordering::Relaxed);
        for path in [PODS, "/api/v1/namespaces", "/api/v1/serviceaccounts"] {
            // Indented responses are built from decoded objects.
            for (accept, query) in [
                (JSON, ""),
                (TABLE, ""),
                (TABLE, "includeObject=Object"),
                (TABLE, "includeObject=None&limit=2"),
                (&format!("{JSON}{METADATA}"), ""),
            ] {
                let expected = get(&api, &format!("{path}?{query}&pretty=true"), accept).await;
                assert_eq!(
                    get(&api, &format!("{path}?{query}"), accept).await,
                    expected,
                    "{accept} {query}"
                );
            }
            for shape in ["", METADATA] {
                let expected = codec()
                    .encode(&get(&api, path, &format!("{JSON}{shape}")).await)
                    .unwrap();
                let actual = get(&api, path, &format!("{}{shape}", engenho_protobuf::MEDIA_TYPE)).await;
                assert_eq!(actual, codec().decode(&expected, None).unwrap());
            }
        }
        let (table, age) = (get(&api, PODS, TABLE).await, format!("{}s", 7 * (round + 1)));
        assert_eq!(table["rows"][0]["cells"][3], format!("2 ({age} ago)"));
        assert_eq!(table["rows"][2]["cells"][4], age);
    }
}
