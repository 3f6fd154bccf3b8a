//! Garbage collection of API server identity Leases.

use serde_json::json;

use crate::it::world;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

#[tokio::test]
async fn only_expired_api_server_leases_are_deleted() {
    let (world, term) = world().await;
    for (name, component, year) in [
        ("other", "other", 2003),
        ("held", "kube-apiserver", 2043),
        ("left", "kube-apiserver", 2003),
    ] {
        let lease = json!({
            "metadata": {"name": name, "labels": {"apiserver.kubernetes.io/identity": component}},
            "spec": {"renewTime": format!("{year}-11-14T22:13:20.000000Z"), "leaseDurationSeconds": 3600},
        });
        world.create(LEASES, lease).await;
    }
    world.gone(&format!("{LEASES}/left")).await;
    for name in ["other", "held"] {
        assert_eq!(world.send("GET", &format!("{LEASES}/{name}"), json!(null)).await.0, 200);
    }
    term.stop().await;
}
