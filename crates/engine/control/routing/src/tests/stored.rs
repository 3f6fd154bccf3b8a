//! Tests of the translation without a leader.

use engenho_controller_testing::until;
use engenho_gateway_config::{Entries, Entry};
use serde_json::json;

use crate::controllers::{Options, add};
use crate::feed::Poll;
use crate::stored::{StoredRoutes, StoredSetup};

#[tokio::test]
async fn replica_translates_the_same_routes_as_the_leader() {
    let (world, hosts) = (super::world(&["a"]).await, super::one_member());
    engenho_apiserver::bootstrap(&world.api, None).await.unwrap();
    hosts.send_modify(|hosts| {
        hosts[0].is_control = true;
        hosts[0].pool = Some("192.0.2.200".to_owned());
    });
    let pair = rcgen::generate_simple_self_signed(["web.example".to_owned()]).unwrap();
    let data = json!({"tls.crt": pair.cert.pem(), "tls.key": pair.signing_key.serialize_pem()});
    let secret = json!({"metadata": {"name": "web"}, "stringData": data});
    world.create("/api/v1/namespaces/a/secrets", secret).await;
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
    world.create("/api/v1/namespaces/a/services", service).await;
    let slice = json!({
        "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": [{"addresses": ["10.244.0.2"]}],
    });
    let slices = "/apis/discovery.k8s.io/v1/namespaces/a/endpointslices";
    world.create(slices, slice).await;
    let mut ingress = super::ingress("web", "web.example");
    ingress["metadata"]["annotations"] = json!({});
    ingress["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
    world.create(&super::ingresses("a"), ingress).await;

    let (gateway, load_balancer, mut feed) = (true, false, None);
    let options = Options { gateway, load_balancer };
    let term = world.run(1, |manager| {
        feed = Some(add(
            manager,
            hosts.subscribe(),
            tokio::sync::watch::Sender::default().subscribe(),
            options,
            false,
        ))
    });
    let poll = Poll {
        wants_config: true,
        ..Poll::default()
    };
    let mut setup = StoredSetup::new(world.api.clone(), world.deps(1).pod_cidr.to_string());
    setup.hosts = hosts.borrow().clone();
    let routes = until("the leader's entries, with a frontend", || async {
        let mut entries = Entries::new();
        feed.as_ref()?.reply("", &poll)?.delta.apply(&mut entries);
        let is_served = entries.values().any(|entry| matches!(**entry, Entry::Frontend(_)));
        Some(StoredRoutes::read(&setup)).filter(|routes| is_served && routes.entries == entries)
    })
    .await;
    term.stop().await;
    assert_eq!(routes.virtual_ips, [[192, 0, 2, 200].into()].into());
    assert!(
        routes
            .entries
            .values()
            .any(|entry| matches!(**entry, Entry::Certificate(_)))
    );

    let has_endpoints = |routes: &StoredRoutes| {
        let mut entries = routes.entries.values();
        entries.any(|entry| matches!(&**entry, Entry::Backend(backend) if !backend.endpoints.is_empty()))
    };
    assert!(has_endpoints(&routes));
    setup.slice_amendment = Some(std::sync::Arc::new(|slice| slice.endpoints = None));
    assert!(!has_endpoints(&StoredRoutes::read(&setup)));
}
