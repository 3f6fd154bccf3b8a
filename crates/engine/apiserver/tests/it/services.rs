//! Allocation of cluster IPs, node ports and ResourceQuota, and admission of pods.

use std::collections::BTreeSet;

use engenho_apiserver::{ApiServer, Options};
use engenho_features::Features;
use serde_json::{Value, json};

use crate::it::harness::{World, assert_refused, create, deps, merge_patch};

const SERVICES: &str = "/api/v1/namespaces/default/services";

fn service(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

fn message(body: &Value) -> &str {
    body["message"].as_str().unwrap_or_default()
}

#[tokio::test]
async fn concurrent_services_get_distinct_ips_and_node_ports() {
    let w = World::new().await;
    let spec = json!({"type": "NodePort", "ports": [{"port": 80}]});
    let requests = (0..40).map(|i| {
        let body = service(&format!("s{i}"), spec.clone());
        let w = &w;
        async move { w.call("POST", SERVICES, Some(body)).await }
    });
    let (mut addresses, mut ports) = (BTreeSet::new(), BTreeSet::new());
    for (code, made) in futures_util::future::join_all(requests).await {
        assert_eq!(code, 201, "{made}");
        assert!(addresses.insert(made["spec"]["clusterIP"].to_string()), "{made}");
        assert!(ports.insert(made["spec"]["ports"][0]["nodePort"].to_string()), "{made}");
    }
}

#[tokio::test]
async fn service_can_take_and_release_the_whole_node_port_range() {
    let w = World::new().await;
    let with_ports = |name, count: u16| {
        let port = |number| json!({"name": format!("p{number}"), "port": number});
        let ports: Vec<Value> = (1..=count).map(port).collect();
        Some(service(name, json!({"type": "NodePort", "ports": ports})))
    };
    let (code, made) = w.call("POST", SERVICES, with_ports("all", 2_768)).await;
    assert_eq!(code, 201, "{}", message(&made));
    let ports = made["spec"]["ports"].as_array().unwrap().iter();
    let ports: BTreeSet<u64> = ports.map(|port| port["nodePort"].as_u64().unwrap()).collect();
    assert_eq!(ports, (30_000..=32_767).collect());

    let (code, refused) = w.call("POST", SERVICES, with_ports("one", 1)).await;
    assert!(code == 500 && message(&refused).contains("range is full"), "{refused}");
    assert_eq!(w.call("DELETE", &format!("{SERVICES}/all"), None).await.0, 200);
    assert_eq!(w.call("POST", SERVICES, with_ports("one", 1)).await.0, 201);
}

#[tokio::test]
async fn changed_node_port_range_spares_existing_services_and_member_ports() {
    let mut w = World::new().await;
    let with_node_port = |port: u16| json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]});
    create(&w, SERVICES, service("old", with_node_port(30_077))).await;
    let mut options = Options::new(Features::V1_34);
    options.node_ports = 6_442..=6_444;
    options.member_ports = vec![6_443];
    let client = engenho_store::StoreClient::new(w.store.clone(), w.consensus.clone());
    w.api = ApiServer::new(deps(client, options));

    let old = format!("{SERVICES}/old");
    let (code, kept) = merge_patch(&w, &old, json!({"spec": {"selector": {"a": "b"}}})).await;
    assert_eq!((code, &kept["spec"]["ports"][0]["nodePort"]), (200, &json!(30_077)));
    let outside = Some(service("new", with_node_port(30_078)));
    assert_refused(w.call("POST", SERVICES, outside).await, 422, "6442-6444");
    for name in ["a", "b"] {
        let made = create(&w, SERVICES, service(name, with_node_port(0))).await;
        assert_ne!(made["spec"]["ports"][0]["nodePort"], 6_443);
    }
    let third = Some(service("c", with_node_port(0)));
    assert_refused(w.call("POST", SERVICES, third).await, 500, "range is full");
    assert_eq!(w.call("DELETE", &old, None).await.0, 200);
}

#[tokio::test]
async fn lost_allocation_of_a_node_port_is_repaired_in_any_range() {
    let mut options = Options::new(Features::V1_34);
    options.node_ports = 8_000..=8_100;
    let w = World::with(options).await;
    let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 8_080}]});
    create(&w, SERVICES, service("a", spec.clone())).await;
    let key = format!("{}8080", engenho_apiserver::import::NODE_PORT_KEYS);
    let storage = w.api.storage();
    let mut loss = engenho_apiserver::storage::TxnExtras::default();
    loss.delete(key.clone(), storage.revision_of(&key).unwrap());
    assert!(storage.txn(loss.into_txn(), None).await.unwrap());
    engenho_apiserver::bootstrap(&w.api, None).await.unwrap();
    let second = Some(service("b", spec));
    assert_refused(w.call("POST", SERVICES, second).await, 422, "already allocated");
}

#[tokio::test]
async fn service_cannot_have_more_node_ports_than_its_deletion_releases() {
    let mut options = Options::new(Features::V1_34);
    options.node_ports = 1..=65_535;
    let w = World::with(options).await;
    let ports = (1..=2_769).map(|number| json!({"name": format!("p{number}"), "port": number}));
    let large = service("large", json!({"type": "NodePort", "ports": Vec::from_iter(ports)}));
    assert_refused(
        w.call("POST", SERVICES, Some(large)).await,
        422,
        "at most 2768 node ports",
    );
}

#[tokio::test]
async fn cluster_ip_and_node_port_are_released() {
    let w = World::new().await;
    let spec = json!({"type": "NodePort", "clusterIP": "10.96.0.77", "ports": [{"port": 80, "nodePort": 30077}]});
    create(&w, SERVICES, service("a", spec.clone())).await;
    let address = "/apis/networking.k8s.io/v1/ipaddresses/10.96.0.77";
    let (code, ip) = w.call("GET", address, None).await;
    assert_eq!((code, &ip["spec"]["parentRef"]["name"]), (200, &json!("a")));
    let (code, refused) = w.call("POST", SERVICES, Some(service("b", spec.clone()))).await;
    assert!(
        code == 422 && message(&refused).contains("provided IP is already allocated"),
        "{refused}"
    );
    let other = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30077}]});
    let (code, refused) = w.call("POST", SERVICES, Some(service("b", other))).await;
    assert!(
        code == 422 && message(&refused).contains("provided port is already allocated"),
        "{refused}"
    );

    // A change to ExternalName releases the cluster IP and the node port.
    let (_, mut a) = w.call("GET", &format!("{SERVICES}/a"), None).await;
    a["spec"] = json!({"type": "ExternalName", "externalName": "example.com"});
    let (code, changed) = w.call("PUT", &format!("{SERVICES}/a"), Some(a)).await;
    assert_eq!((code, &changed["spec"]["clusterIP"]), (200, &Value::Null), "{changed}");
    assert_eq!(w.call("GET", address, None).await.0, 404);
    create(&w, SERVICES, service("b", spec.clone())).await;
    assert_eq!(w.call("DELETE", &format!("{SERVICES}/b"), None).await.0, 200);
    create(&w, SERVICES, service("c", spec)).await;
}

#[tokio::test]
async fn ip_of_the_kubernetes_service_is_allocated() {
    let w = World::new().await;
    let (code, refused) = w
        .call(
            "POST",
            SERVICES,
            Some(service("x", json!({"clusterIP": "10.96.0.1", "ports": [{"port": 1}]}))),
        )
        .await;
    assert!(
        code == 422 && message(&refused).contains("already allocated"),
        "{refused}"
    );
    let outside = service("x", json!({"clusterIP": "1.2.3.4", "ports": [{"port": 1}]}));
    assert_eq!(w.call("POST", SERVICES, Some(outside)).await.0, 422);
}

#[tokio::test]
async fn service_cidr_is_used_once_it_is_ready() {
    let w = World::new().await;
    let ranges = "/apis/networking.k8s.io/v1/servicecidrs";
    let range = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "more"},
        "spec": {"cidrs": ["10.200.0.0/24"]}});
    let (code, mut range) = w.call("POST", ranges, Some(range)).await;
    assert_eq!(code, 201, "{range}");
    let named = service("a", json!({"clusterIP": "10.200.0.7", "ports": [{"port": 1}]}));
    assert_eq!(w.call("POST", SERVICES, Some(named.clone())).await.0, 422);
    // Set the Ready condition, in place of the ServiceCIDR controller.
    range["status"] = json!({"conditions": [{"type": "Ready", "status": "True", "reason": "", "message": "",
        "lastTransitionTime": "2024-01-01T00:00:00Z"}]});
    let (code, written) = w.call("PUT", &format!("{ranges}/more/status"), Some(range)).await;
    assert_eq!(code, 200, "{written}");
    let (code, made) = w.call("POST", SERVICES, Some(named)).await;
    assert_eq!(
        (code, &made["spec"]["clusterIP"]),
        (201, &json!("10.200.0.7")),
        "{made}"
    );

    let is_from_more = async |name: &str| {
        let body = service(name, json!({"ports": [{"port": 1}]}));
        let (_, made) = w.call("POST", SERVICES, Some(body)).await;
        made["spec"]["clusterIP"]
            .as_str()
            .expect("an IP")
            .starts_with("10.200.")
    };
    assert!(!is_from_more("b").await);
    let default = json!({"metadata": {"name": "kubernetes", "finalizers": ["networking.k8s.io/service-cidr-finalizer"]},
        "spec": {"cidrs": [engenho_apiserver::Options::new(engenho_features::Features::V1_34).service_cidr]}});
    create(&w, ranges, default).await;
    assert_eq!(w.call("DELETE", &format!("{ranges}/kubernetes"), None).await.0, 200);
    assert!(is_from_more("c").await);
}

#[tokio::test]
async fn concurrent_creates_never_exceed_a_resource_quota() {
    let w = World::new().await;
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"},
        "spec": {"hard": {"configmaps": "25"}}});
    let (_, mut quota) = w.call("POST", quotas, Some(quota)).await;
    // Set the initial status, in place of the ResourceQuota controller.
    quota["status"] = json!({"hard": {"configmaps": "25"}, "used": {"configmaps": "0"}});
    assert_eq!(w.call("PUT", &format!("{quotas}/q/status"), Some(quota)).await.0, 200);
    let maps = "/api/v1/namespaces/default/configmaps";
    let requests = (0..40).map(|i| {
        let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("c{i}")}});
        let w = &w;
        async move { w.call("POST", maps, Some(body)).await }
    });
    let answers = futures_util::future::join_all(requests).await;
    let made = answers.iter().filter(|(code, _)| *code == 201).count();
    assert_eq!(made, 25, "{answers:?}");
    assert!(answers.iter().all(|(code, _)| matches!(code, 201 | 403)), "{answers:?}");
    assert!(answers.iter().any(|(code, body)| {
        *code == 403
            && message(body)
                .contains("exceeded quota: q, requested: configmaps=1, used: configmaps=25, limited: configmaps=25")
    }));
    let (_, quota) = w.call("GET", &format!("{quotas}/q"), None).await;
    assert_eq!(quota["status"]["used"]["configmaps"], "25");
}

#[tokio::test]
async fn pods_pass_service_account_and_pod_security_admission() {
    let w = World::new().await;
    let pods = "/api/v1/namespaces/default/pods";
    let pod = |name: &str, privileged: bool| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"containers": [{"name": "c", "image": "i", "securityContext": {"privileged": privileged}}]}})
    };
    let (code, made) = w.call("POST", pods, Some(pod("a", true))).await;
    assert_eq!(
        (code, &made["spec"]["serviceAccountName"]),
        (201, &json!("default")),
        "{made}"
    );
    let volume = made["spec"]["volumes"][0]["name"].as_str().unwrap_or_default();
    assert!(volume.starts_with("kube-api-access-"), "{made}");
    assert_eq!(made["spec"]["containers"][0]["volumeMounts"][0]["name"], volume);

    let namespace = "/api/v1/namespaces/default";
    let (_, mut object) = w.call("GET", namespace, None).await;
    object["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] = "baseline".into();
    assert_eq!(w.call("PUT", namespace, Some(object)).await.0, 200);
    let (code, refused) = w.call("POST", pods, Some(pod("b", true))).await;
    assert!(
        code == 403 && message(&refused).contains("violates PodSecurity \"baseline:latest\": privileged"),
        "{refused}"
    );
    create(&w, pods, pod("b", false)).await;

    let labels = json!({"metadata": {"labels": {
        "pod-security.kubernetes.io/warn": "restricted", "pod-security.kubernetes.io/warn-version": "v1.999",
        "pod-security.kubernetes.io/audit": "restricted", "pod-security.kubernetes.io/audit-version": "v1.30",
    }}});
    merge_patch(&w, namespace, labels).await;
    create(&w, pods, pod("c", false)).await;
    let (_, metrics) = w.call("GET", "/metrics", None).await;
    for (decision, mode, level, version, count) in [
        ("allow", "enforce", "privileged", "latest", 1),
        ("allow", "enforce", "baseline", "latest", 2),
        ("deny", "enforce", "baseline", "latest", 1),
        ("deny", "warn", "restricted", "future", 1),
        ("deny", "audit", "restricted", "v1.30", 1),
    ] {
        let sample = format!(
            "pod_security_evaluations_total{{decision={decision:?},mode={mode:?},policy_level={level:?},\
             policy_version={version:?},request_operation=\"create\",resource=\"pod\",subresource=\"\"}} {count}\n"
        );
        assert!(metrics.as_str().expect("text").contains(&sample), "{sample}");
    }
    let unused = r#"pod_security_exemptions_total{request_operation="create",resource="pod",subresource=""} 0"#;
    assert!(metrics.as_str().expect("text").contains(unused));
}

#[tokio::test]
async fn update_that_removes_the_last_finalizer_releases_the_old_allocations() {
    let w = World::new().await;
    let mut held = service(
        "a",
        json!({"type": "NodePort", "clusterIP": "10.96.0.78", "ports": [{"port": 80, "nodePort": 30078}]}),
    );
    held["metadata"]["finalizers"] = json!(["example.com/held"]);
    create(&w, SERVICES, held).await;
    let path = format!("{SERVICES}/a");
    assert_eq!(w.call("DELETE", &path, None).await.0, 200);
    let (_, mut a) = w.call("GET", &path, None).await;
    a["metadata"]["finalizers"] = json!([]);
    a["spec"] = json!({"type": "ExternalName", "externalName": "example.com"});
    let (code, body) = w.call("PUT", &path, Some(a)).await;
    assert_eq!(code, 200, "{body}");
    assert_eq!(w.call("GET", &path, None).await.0, 404);
    let address = "/apis/networking.k8s.io/v1/ipaddresses/10.96.0.78";
    assert_eq!(w.call("GET", address, None).await.0, 404);
}
