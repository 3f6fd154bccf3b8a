//! Tests of the controllers against an API server in this process, and of the ACME client.

mod acme;
mod addresses;
mod outside;
mod service_addresses;
mod stored;
mod tenants;

use std::time::Duration;

use engenho_apiserver::grants;
use engenho_controller_testing::{Term, World, until};
use proptest::prelude::*;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::controllers::Options;
use crate::host::Host;
use crate::missing_grants::missing_route_grants;
use crate::stored::{StoredRoutes, StoredSetup};
use crate::testing::{ACME_RESPONSES, acme_order};

pub(crate) fn ingresses(namespace: &str) -> String {
    format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses")
}

pub(crate) fn ingress(name: &str, host: &str) -> Value {
    json!({
        "metadata": {"name": name, "annotations": {"engenho.io/acme": "true"}},
        "spec": {"ingressClassName": "engenho", "rules": [{"host": host}], "tls": [{"hosts": [host], "secretName": name}]},
    })
}

pub(crate) async fn world(namespaces: &[&str]) -> World {
    let world = World::new(Vec::new());
    for name in ["kube-system"].iter().chain(namespaces) {
        world
            .create("/api/v1/namespaces", json!({"metadata": {"name": name}}))
            .await;
    }
    world
}

/// Runs the controllers for a term. The channel of members must outlive it.
pub(crate) fn lead(world: &World, hosts: &watch::Sender<Vec<Host>>, term: u64) -> Term {
    let options = Options {
        gateway: true,
        load_balancer: false,
    };
    world.run(term, |manager| {
        drop(crate::controllers::add(
            manager,
            hosts.subscribe(),
            watch::Sender::default().subscribe(),
            options,
            false,
        ))
    })
}

pub(crate) fn one_member() -> watch::Sender<Vec<Host>> {
    watch::Sender::new(vec![Host {
        addresses: vec![[192, 0, 2, 1].into()],
        serves_gateways: true,
        ..Host::default()
    }])
}

async fn recorded(world: &World, namespace: &str, hosts: &str) {
    let path = format!("/api/v1/namespaces/kube-system/configmaps/engenho-hosts.{namespace}");
    until(hosts, || async {
        world.get(&path).await.filter(|map| map["data"]["hosts"] == hosts)
    })
    .await;
}

#[tokio::test]
async fn name_outlives_its_ingress_and_the_leader_until_it_is_released_or_moved() {
    let (world, hosts) = (world(&["a", "bank"]).await, one_member());
    let first = lead(&world, &hosts, 1);
    world.create(&ingresses("a"), ingress("older", "a.example")).await;
    world.create(&ingresses("bank"), ingress("bank", "bank.example")).await;
    recorded(&world, "bank", "bank.example\n").await;
    first.stop().await;

    let mut edited = ingress("older", "bank.example");
    edited["spec"]["rules"] = json!([{"host": "bank.example"}, {"host": "new.example"}]);
    assert_eq!(
        world.send("PUT", &format!("{}/older", ingresses("a")), edited).await.0,
        200
    );
    let second = lead(&world, &hosts, 1);
    recorded(&world, "a", "a.example\nnew.example\n").await;

    assert_eq!(
        world
            .send("DELETE", &format!("{}/bank", ingresses("bank")), Value::Null)
            .await
            .0,
        200
    );
    second.stop().await;

    let third = lead(&world, &hosts, 1);
    world.create(&ingresses("a"), ingress("other", "other.example")).await;
    recorded(&world, "a", "a.example\nnew.example\nother.example\n").await;
    let record = "/api/v1/namespaces/kube-system/configmaps/engenho-hosts.bank";
    assert_eq!(world.send("DELETE", record, Value::Null).await.0, 200);
    recorded(&world, "a", "a.example\nbank.example\nnew.example\nother.example\n").await;

    let mut bank = world.get("/api/v1/namespaces/bank").await.unwrap();
    bank["metadata"]["annotations"] = json!({"engenho.io/hosts": "bank.example"});
    assert_eq!(world.send("PUT", "/api/v1/namespaces/bank", bank).await.0, 200);
    recorded(&world, "bank", "bank.example\n").await;
    recorded(&world, "a", "a.example\nnew.example\nother.example\n").await;
    third.stop().await;
}

#[tokio::test]
async fn grants_of_an_upgrade_are_complete_and_keep_the_configuration() {
    let (world, hosts) = (world(&["api", "web"]).await, one_member());
    let class = json!({"metadata": {"name": "engenho"}, "spec": {"controller": crate::names::CONTROLLER}});
    world.create("/apis/networking.k8s.io/v1/ingressclasses", class).await;
    let maps = "/api/v1/namespaces/kube-system/configmaps";
    for (name, data) in [
        ("engenho-hosts.web", json!({"hosts": "www.example\n"})),
        ("engenho-gateway", json!({"use-forwarded-headers": "true"})),
    ] {
        let map = json!({"metadata": {"name": name}, "data": data});
        world.create(maps, map).await;
    }
    let mut guest = ingress("api", "www.example");
    guest["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/auth-url": "https://sso.example/"});
    guest["spec"]["defaultBackend"] = json!({"service": {"name": "api", "port": {"number": 80}}});
    world.create(&ingresses("api"), guest).await;
    world.create(&ingresses("web"), ingress("web", "www.example")).await;
    let pod_cidr = world.deps(1).pod_cidr.to_string();
    let mut setup = StoredSetup::new(world.api.clone(), pod_cidr.clone());
    setup.hosts = hosts.borrow().clone();
    let before = StoredRoutes::read(&setup);
    assert!(before.entries.contains_key("Ingress/api/api/www.example"));

    let missing = missing_route_grants(&world.api, &pod_cidr).unwrap();
    let lines = Vec::from_iter(missing.iter().map(|grant| grant.line.split(", ").next().unwrap()));
    let expected = [
        "namespace api: engenho.io/guest-hosts=www.example",
        "namespace api: engenho.io/unverified-servers=sso.example",
        "ConfigMap kube-system/engenho-gateway: proxy-real-ip-cidr=0.0.0.0/0,::/0",
    ];
    assert_eq!(lines, expected);
    let server = world.api.loopback();
    grants::record(&server, &missing, 1).await.unwrap();
    assert!(grants::are_recorded(&server).unwrap());
    assert_eq!(StoredRoutes::read(&setup), before);
}

#[tokio::test]
async fn hanging_orders_of_one_namespace_leave_room_for_another() {
    let (world, hosts) = (world(&["a", "b"]).await, one_member());
    // The server accepts connections and never answers, so each order in progress holds one.
    let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let directory = format!("https://{}/directory", server.local_addr().unwrap());
    let settings = json!({"metadata": {"name": "engenho-acme"}, "data": {"directory": directory}});
    world
        .create("/api/v1/namespaces/kube-system/configmaps", settings)
        .await;
    let key = rcgen::KeyPair::generate().unwrap().serialize_der();
    let key = json!(k8s_openapi::ByteString(key))
        .as_str()
        .unwrap()
        .replace('+', "-")
        .replace('/', "_")
        .replace('=', "");
    let account = json!({
        "metadata": {"name": format!("engenho-acme-account-{}", &blake3::hash(directory.as_bytes()).to_hex()[..10])},
        "stringData": {"account.json": json!({"id": "i", "key_pkcs8": key, "directory": directory}).to_string()},
    });
    world.create("/api/v1/namespaces/kube-system/secrets", account).await;
    for name in ["a1", "a2", "a3", "a4"] {
        world
            .create(&ingresses("a"), ingress(name, &format!("{name}.example")))
            .await;
    }
    let term = lead(&world, &hosts, 1);
    let mut held = vec![server.accept().await.unwrap(), server.accept().await.unwrap()];
    world.settled(&term).await;
    assert!(
        futures_util::FutureExt::now_or_never(server.accept()).is_none(),
        "a third order of one namespace runs"
    );

    world.create(&ingresses("b"), ingress("b", "b.example")).await;
    held.push(server.accept().await.unwrap());
    let events = world.get("/api/v1/namespaces/a/events").await.unwrap().to_string();
    assert!(
        !events.contains("CertificateFailed"),
        "the order waited for another to fail: {events}"
    );
    term.stop().await;
}

fn order(responses: Vec<Vec<u8>>) -> Option<(String, Duration)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.unwrap().block_on(acme_order(responses))
}

#[test]
fn unreadable_certificate_is_due_at_once() {
    let issued = order(ACME_RESPONSES.map(Vec::from).into());
    assert_eq!(issued, Some((ACME_RESPONSES[9].to_owned(), Duration::ZERO)));
}

#[test]
fn directory_with_a_malformed_url_fails_the_order() {
    let responses = ACME_RESPONSES.map(|response| response.replace("https://a/n", "?< n").into_bytes());
    assert_eq!(order(responses.into()), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn damaged_acme_response_ends_the_order_in_bounded_memory(
        which in 0..ACME_RESPONSES.len(),
        at in any::<usize>(),
        inserted in r#"("https://a/z",|[a-z0-9",:{}\[\]])"#,
        times in 1..500_usize,
    ) {
        let mut responses: Vec<Vec<u8>> = ACME_RESPONSES.map(Vec::from).into();
        let at = at % responses[which].len();
        responses[which].splice(at..at, inserted.repeat(times).bytes());
        let (bytes, chain) = (responses.concat().len() as u64, responses[9].clone());
        let mut issued = None;
        let peak = allocation_counter::measure(|| issued = order(responses)).bytes_max;
        prop_assert!(peak < 256 * 1024 + 64 * bytes, "{peak}");
        prop_assert!(issued.is_none_or(|(issued, _)| issued.as_bytes() == chain));
    }
}
