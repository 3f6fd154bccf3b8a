//! Tests of tenants' rules without a host, and of their wildcard certificates.

use engenho_apiserver::grants;
use engenho_controller_testing::World;
use serde_json::{Value, json};

use super::service_addresses::{annotated, cluster, send_as};
use super::{ingress, ingresses};
use crate::acme::wildcards;
use crate::missing_grants::missing_route_grants;
use crate::stored::{StoredSetup, survey};

fn with_path(name: &str, host: Option<&str>, path: &str) -> Value {
    let backend = json!({"service": {"name": name, "port": {"number": 80}}});
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend}]);
    json!({"metadata": {"name": name}, "spec": {"rules": [{"host": host, "http": {"paths": paths}}]}})
}

/// Writes the missing grants, and returns their lines without the reasons.
async fn grant_all(world: &World) -> Vec<String> {
    let missing = missing_route_grants(&world.api, &world.deps(1).pod_cidr).unwrap();
    grants::record(&world.api.loopback(), &missing, 1).await.unwrap();
    let lines = missing.iter().filter_map(|grant| grant.line.split(", ").next());
    lines.map(str::to_owned).collect()
}

#[tokio::test]
async fn tenant_joins_no_site_without_a_host_of_another_namespace() {
    let world = cluster().await;
    let team = ingresses("team");
    let create = async |ingress: Value| send_as(&world, "edit", "POST", &team, ingress).await;
    assert_eq!(create(with_path("first", None, "/own")).await, "");
    world.create(&ingresses("bank"), with_path("bank", None, "/bank")).await;

    let grant = "engenho.io/allow-rules-without-host=true";
    let longer = with_path("longer", None, "/bank/login");
    assert!(create(longer.clone()).await.contains(grant));
    let first = format!("{team}/first");
    let moved = json!({"spec": longer["spec"]});
    assert!(send_as(&world, "edit", "PATCH", &first, moved).await.contains(grant));
    assert_eq!(send_as(&world, "edit", "PATCH", &first, annotated("a", "b")).await, "");
    assert_eq!(
        create(with_path("named", Some("team.example"), "/bank/login")).await,
        ""
    );

    assert_eq!(grant_all(&world).await, [format!("namespace team: {grant}")]);
    assert_eq!(create(longer).await, "");
}

#[tokio::test]
async fn wildcard_over_another_namespace_needs_a_grant_only_with_tenants() {
    let world = cluster().await;
    let class = json!({"metadata": {"name": "engenho"}, "spec": {"controller": crate::names::CONTROLLER}});
    world.create("/apis/networking.k8s.io/v1/ingressclasses", class).await;
    for (namespace, names) in [("bank", "www.a.example\n"), ("team", "www.b.example\n")] {
        let metadata = json!({"name": format!("engenho-hosts.{namespace}")});
        let owned = json!({"metadata": metadata, "data": {"hosts": names}});
        world.create("/api/v1/namespaces/kube-system/configmaps", owned).await;
    }
    for (namespace, name, host) in [
        ("team", "covering", "*.a.example"),
        ("team", "own", "*.c.example"),
        ("bank", "edge", "*.b.example"),
    ] {
        world.create(&ingresses(namespace), ingress(name, host)).await;
    }
    let refusals = || {
        let setup = StoredSetup::new(world.api.clone(), world.deps(1).pod_cidr.to_string());
        let (_, _, orders) = survey(&setup);
        assert_eq!(orders.len(), 3);
        let server = world.api.loopback();
        Vec::from_iter(
            orders
                .iter()
                .filter_map(|order| wildcards::refusal(&server, order).unwrap()),
        )
    };
    let refused = refusals();
    assert!(
        refused.len() == 1 && refused[0].contains("*.a.example covers www.a.example"),
        "{refused:?}"
    );

    let granted = grant_all(&world).await;
    assert_eq!(
        granted,
        ["namespace team: engenho.io/wildcard-certificates=*.a.example"]
    );
    assert_eq!(refusals(), [""; 0]);
    let revoked = annotated("engenho.io/wildcard-certificates", "*.z.example");
    world.patch("/api/v1/namespaces/team", revoked).await;
    assert_eq!(refusals(), refused);
}
