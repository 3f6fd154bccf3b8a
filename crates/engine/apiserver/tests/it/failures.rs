//! Error responses: loss of quorum, unknown outcomes, timeouts and invalid requests.

use bytes::Bytes;
use http_body_util::BodyExt;
use revoada_core::MemberId;
use revoada_core::consensus::ProposeError;
use serde_json::{Value, json};

use crate::it::harness::{World, config_map, create, request};

const CMS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn without_quorum_writes_name_missing_voters_and_reads_are_stale() {
    let w = World::new().await;
    w.call("POST", CMS, Some(config_map("a"))).await;
    let missing = vec![MemberId([7; 32])];
    w.consensus
        .fail_with(Some(ProposeError::NoQuorum { missing, voters: 3 }));

    let response = w
        .send(request("POST", CMS, "application/json", Some(config_map("b"))))
        .await;
    assert_eq!(response.status(), 503);
    assert!(response.headers().contains_key("retry-after"));
    let bytes = response.into_body().collect().await.expect("a body").to_bytes();
    let status: Value = serde_json::from_slice(&bytes).expect("JSON");
    assert!(
        status["message"].as_str().expect("a string").contains("web-2"),
        "{status}"
    );
    assert_eq!(status["details"]["causes"][0]["field"], "web-2");

    for path in ["/a", "/absent", "", "?limit=1", "?watch=true"] {
        let read = request("GET", &format!("{CMS}{path}"), "application/json", None);
        let response = w.send(read).await;
        assert_eq!(response.status(), 503, "{path}");
        assert!(!response.headers().contains_key("retry-after"), "{path}");
    }
    let any = format!("{CMS}/a?resourceVersion=0");
    let response = w.send(request("GET", &any, "application/json", None)).await;
    assert_eq!(response.status(), 200);
    let warning = response.headers()["warning"].to_str().expect("text");
    assert!(warning.starts_with("299 engenho \"stale read:"), "{warning}");
    assert_eq!(w.call("GET", "/readyz", None).await.0, 500);

    w.consensus.fail_with(None);
    create(&w, CMS, config_map("b")).await;
    let response = w
        .send(request("GET", &format!("{CMS}/a"), "application/json", None))
        .await;
    assert!(!response.headers().contains_key("warning"));
}

#[tokio::test]
async fn only_logs_reach_a_pod_without_quorum() {
    let w = World::new().await;
    let base = "/api/v1/namespaces/default";
    w.call(
        "POST",
        &format!("{base}/serviceaccounts"),
        Some(json!({"metadata": {"name": "default"}})),
    )
    .await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    create(&w, &format!("{base}/pods"), pod).await;
    let missing = vec![MemberId([7; 32])];
    w.consensus
        .fail_with(Some(ProposeError::NoQuorum { missing, voters: 3 }));
    let response = w
        .send(request("GET", &format!("{base}/pods/p/log"), "application/json", None))
        .await;
    assert_eq!(response.status(), 204);
    assert!(response.headers()["warning"].to_str().unwrap().contains("stale read"));
    for method in ["GET", "POST"] {
        for subresource in [
            "exec?command=ls&stdout=true",
            "attach?stdout=true",
            "portforward",
            "proxy/",
        ] {
            let (code, status) = w.call(method, &format!("{base}/pods/p/{subresource}"), None).await;
            assert_eq!(code, 503, "{method} {subresource}: {status}");
            assert_eq!(status["details"]["causes"][0]["reason"], "VoterMissing");
        }
    }
}

#[tokio::test]
async fn unknown_outcome_has_no_retry_after() {
    let w = World::new().await;
    w.consensus.fail_with(Some(ProposeError::Unknown { waited_ms: 9 }));
    let response = w
        .send(request("POST", CMS, "application/json", Some(config_map("b"))))
        .await;
    assert_eq!(response.status(), 504);
    assert!(!response.headers().contains_key("retry-after"));
}

#[tokio::test]
async fn oversized_body_gets_413() {
    let w = World::new().await;
    let mut large = request("POST", CMS, "application/json", None);
    *large.body_mut() = engenho_apiserver::body::full(Bytes::from(vec![b' '; (3 << 20) + 1]));
    assert_eq!(w.send(large).await.status(), 413);
}

#[tokio::test]
async fn timed_out_request_gets_504() {
    let w = World::new().await;
    let mut slow = request("POST", &format!("{CMS}?timeout=200ms"), "application/json", None);
    *slow.body_mut() = crate::it::flowcontrol::endless();
    let response = w.send(slow).await;
    assert_eq!(response.status(), 504);
    assert!(!response.headers().contains_key("retry-after"));
    let bytes = response.into_body().collect().await.expect("a body").to_bytes();
    let status: Value = serde_json::from_slice(&bytes).expect("JSON");
    let message = "Timeout: request did not complete within the allotted timeout";
    assert_eq!(
        status,
        json!({"metadata": {}, "status": "Failure", "message": message, "reason": "Timeout", "details": {}, "code": 504})
    );
    assert_eq!(w.call("GET", &format!("{CMS}?timeout=x"), None).await.0, 400);
}

#[tokio::test]
async fn invalid_requests_get_client_errors() {
    let w = World::new().await;
    for (method, path, code) in [
        ("GET", "/api/v1/nothings", 404),
        ("GET", "/apis/nope/v1/x", 404),
        ("PUT", CMS, 405),
        ("POST", "/api/v1/configmaps", 405),
        ("PATCH", "/api/v1/namespaces/default/configmaps/x", 415),
        ("GET", "/api/v1/namespaces/default/configmaps?limit=x", 400),
        ("GET", "/nothing/here", 404),
    ] {
        assert_eq!(w.call(method, path, None).await.0, code, "{method} {path}");
    }
    let mut broken = request("POST", CMS, "application/json", None);
    *broken.body_mut() = engenho_apiserver::body::full("{");
    assert_eq!(w.send(broken).await.status(), 400);
}

#[tokio::test]
async fn write_fenced_by_an_old_term_is_rejected() {
    let w = World::new().await;
    w.consensus.set_term(5);
    for (term, code) in [(4, 503), (5, 201)] {
        let mut fenced = request("POST", CMS, "application/json", Some(config_map("f")));
        fenced.extensions_mut().insert(engenho_apiserver::Fence(term));
        assert_eq!(w.send(fenced).await.status(), code);
    }
}
