//! Bootstrap token signing and cleanup.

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
