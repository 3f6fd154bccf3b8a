//! Signing with bootstrap tokens, and the cleanup of those and of legacy service account tokens.

use std::sync::atomic::Ordering;

use serde_json::json;

use crate::it::world;

const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

#[tokio::test]
async fn bootstrap_tokens_sign_cluster_info_until_they_expire() {
    let (world, term) = world().await;
    let secret = |id: &str, expiration: &str| {
        json!({
            "metadata": {"name": format!("bootstrap-token-{id}")},
            "type": "bootstrap.kubernetes.io/token",
            "stringData": {
                "token-id": id, "token-secret": "0123456789abcdef",
                "usage-bootstrap-signing": "true", "expiration": expiration,
            },
        })
    };
    world.create(SECRETS, secret("abcdef", "2033-11-14T22:13:20Z")).await;
    let info = json!({"metadata": {"name": "cluster-info"}, "data": {"kubeconfig": "k"}});
    world.create("/api/v1/namespaces/kube-public/configmaps", info).await;
    let path = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
    world
        .wait_for(path, "a signature", |info| {
            info["data"]["jws-kubeconfig-abcdef"].is_string()
        })
        .await;
    world.create(SECRETS, secret("ghijkl", "2003-11-14T22:13:20Z")).await;
    world.gone(&format!("{SECRETS}/bootstrap-token-ghijkl")).await;
    let (code, _) = world
        .send("DELETE", &format!("{SECRETS}/bootstrap-token-abcdef"), json!(null))
        .await;
    assert_eq!(code, 200);
    world
        .wait_for(path, "no signature", |info| {
            info["data"]["jws-kubeconfig-abcdef"].is_null()
        })
        .await;
    term.stop().await;
}

#[tokio::test]
async fn unused_auto_generated_token_is_invalidated_and_then_deleted() {
    let (world, mut term) = world().await;
    let ns = "/api/v1/namespaces/ns";
    let account = json!({"metadata": {"name": "bot"}, "secrets": [{"name": "unused"}, {"name": "mounted"}]});
    world.create(&format!("{ns}/serviceaccounts"), account).await;
    for name in ["manual", "mounted", "unused"] {
        let annotations = json!({"kubernetes.io/service-account.name": "bot"});
        let secret = json!({"metadata": {"name": name, "annotations": annotations},
            "type": "kubernetes.io/service-account-token"});
        world.create(&format!("{ns}/secrets"), secret).await;
    }
    let spec = json!({"containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "secret": {"secretName": "mounted"}}]});
    world
        .create(&format!("{ns}/pods"), json!({"metadata": {"name": "p"}, "spec": spec}))
        .await;
    let unused = format!("{ns}/secrets/unused");
    for year in [1, 2] {
        term.stop().await;
        world.clock.0.fetch_add(367 * 24 * 3_600_000, Ordering::SeqCst);
        term = world.run(1, |manager| engenho_lifecycle::add(manager, None));
        if year == 1 {
            let label = "kubernetes.io/legacy-token-invalid-since";
            world
                .wait_for(&unused, label, |secret| secret["metadata"]["labels"][label].is_string())
                .await;
        }
    }
    world.gone(&unused).await;
    world.settled(&term).await;
    for name in ["manual", "mounted"] {
        let kept = world.get(&format!("{ns}/secrets/{name}")).await.expect(name);
        assert!(kept["metadata"]["labels"].is_null(), "{kept}");
    }
    term.stop().await;
}
