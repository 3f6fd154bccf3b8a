//! Tests of the controller of virtual IPs against an API server in this process.

use engenho_controller_testing::{World, until};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::controllers::{Options, add};
use crate::host::Host;

const SERVICES: &str = "/api/v1/namespaces/a/services";
const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/engenho-address-192-0-2-205";

async fn becomes(world: &World, path: &str, pointer: &str, expected: &str) {
    until(expected, || async {
        let object = world.get(path).await?;
        (object.pointer(pointer).and_then(Value::as_str) == Some(expected)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn shared_address_leaves_an_excluded_node_and_outlives_its_first_service() {
    let world = super::world(&["a"]).await;
    engenho_apiserver::bootstrap(&world.api, None).await.unwrap();
    let host = |number: u8| Host {
        name: format!("n{number}"),
        networks: vec![format!("192.0.2.{number}/24").parse().unwrap()],
        is_control: true,
        serves_services: true,
        pool: Some("192.0.2.200-192.0.2.210".to_owned()),
        ..Host::default()
    };
    let hosts = watch::Sender::new(vec![host(1), host(2)]);
    let options = Options {
        gateway: false,
        load_balancer: true,
    };
    let term = world.run(1, |manager| {
        drop(add(
            manager,
            hosts.subscribe(),
            watch::Sender::default().subscribe(),
            options,
            false,
        ))
    });
    for name in ["tcp", "udp"] {
        let service = json!({
            "metadata": {"name": name, "annotations": {
                "metallb.universe.tf/allow-shared-ip": "dns", "metallb.universe.tf/loadBalancerIPs": "192.0.2.205",
            }},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 53, "protocol": name.to_uppercase()}]},
        });
        world.create(SERVICES, service).await;
        becomes(
            &world,
            &format!("{SERVICES}/{name}"),
            "/status/loadBalancer/ingress/0/ip",
            "192.0.2.205",
        )
        .await;
    }
    becomes(&world, LEASE, "/spec/holderIdentity", "n1").await;

    let labels = json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""});
    let node = json!({"metadata": {"name": "n1", "labels": labels}});
    world.create("/api/v1/nodes", node).await;
    becomes(&world, LEASE, "/spec/holderIdentity", "n2").await;

    world.send("DELETE", &format!("{SERVICES}/tcp"), Value::Null).await;
    becomes(
        &world,
        LEASE,
        "/metadata/annotations/engenho.io~1owner",
        "Service/a/udp",
    )
    .await;
    term.stop().await;
}
