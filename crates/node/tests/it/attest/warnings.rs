//! Warnings about changes whose harm would only show later.

use anyhow::{Result, ensure};
use engenho_harness::{ApiClient, Cluster, eventually};
use hyper::Method;
use serde_json::{Value, json};

use super::{assert_contains, cli};
use crate::support::{READY, binary, side_by_side};

const KEY: &str = "-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEWXDzfwaBt9kaUAWM1XYIp4mfIHDz
E+kuqvgXjil5lBkSJYssq/L3k48Hegv43KL5h1uDrnPeDJxnqsT+kbyJ4Q==
-----END PUBLIC KEY-----";

/// Sends a write that must succeed, and returns its warnings.
async fn warnings(api: &ApiClient, method: Method, path: &str, body: &Value) -> Result<String> {
    let kind = match method == Method::PATCH {
        true => "application/merge-patch+json",
        false => "application/json",
    };
    let connection = api.connection().await?;
    let response = connection.begin(method, path, kind, body.to_string()).await?;
    ensure!(response.status().is_success(), "{path}: {}", response.status());
    let values = response.headers().get_all("warning").iter();
    values.map(|value| anyhow::Ok(value.to_str()?)).collect()
}

/// The checks use different objects, so they share a member and run concurrently.
#[test]
fn risky_changes_are_warned_about() {
    side_by_side(async || {
        let cluster = Cluster::found(binary()).await?;
        tokio::try_join!(
            Box::pin(new_callee_of_an_http_contract_warns_that_nodes_can_reach_it(&cluster)),
            Box::pin(policies_references_seeds_and_the_profile_warn_when_they_are_set(
                &cluster
            )),
            Box::pin(service_that_lets_outsiders_past_the_host_peer_warns_in_either_order(
                &cluster
            )),
        )?;
        cluster.finish().await
    });
}

async fn new_callee_of_an_http_contract_warns_that_nodes_can_reach_it(cluster: &Cluster) -> Result<()> {
    let api = cluster.running()?.api()?;
    let all = "/apis/caixa.engenho.io/v1alpha1/namespaces/default/aplicacoes";
    let members = ["a", "b", "c", "d"].map(|name| json!({"caixa": name}));
    let mut contracts = vec![
        json!({"de": "a", "para": "b"}),
        json!({"de": "a", "para": "c", "wit": "tcp"}),
    ];
    let mut shop =
        json!({"apiVersion": "caixa.engenho.io/v1alpha1", "kind": "Aplicacao", "metadata": {"name": "shop"}});
    shop["spec"] = json!({"membros": members, "contratos": contracts});
    let said = warnings(&api, Method::POST, all, &shop).await?;
    ensure!(said.ends_with("without its checks: b\""), "{said}");
    contracts.push(json!({"de": "a", "para": "d"}));
    let patch = json!({"spec": {"contratos": contracts}});
    let said = warnings(&api, Method::PATCH, &format!("{all}/shop"), &patch).await?;
    ensure!(said.ends_with("without its checks: d\""), "{said}");
    Ok(())
}

async fn policies_references_seeds_and_the_profile_warn_when_they_are_set(cluster: &Cluster) -> Result<()> {
    let (member, api) = (&cluster.members[0], cluster.members[0].api()?);
    let create = async |path: &str, body: Value| warnings(&api, Method::POST, path, &body).await;
    let patch = async |path: &str, name: &str, body: Value| {
        warnings(&api, Method::PATCH, &format!("{path}/{name}"), &body).await
    };
    let labels = json!({"metadata": {"labels": {"a": "b"}}});

    let containers =
        json!([{"name": "a", "image": "localhost/shop/web:1"}, {"name": "b", "image": "localhost/other:1"}]);
    let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": containers}});
    eventually("the pod", READY, async || {
        create("/api/v1/namespaces/default/pods", pod.clone()).await
    })
    .await?;
    let policies = "/apis/sekiban.engenho.io/v1alpha1/imagepolicies";
    let policy = json!({
        "apiVersion": "sekiban.engenho.io/v1alpha1", "kind": "ImagePolicy", "metadata": {"name": "a"},
        "spec": {"images": [{"glob": "localhost/shop/**"}], "authorities": [{"key": {"data": KEY}}]},
    });
    let said = create(policies, policy).await?;
    assert!(
        said.contains("refused") && said.contains("shop/web:1") && !said.contains("other"),
        "{said}"
    );
    assert_eq!(patch(policies, "a", labels.clone()).await?, "");
    let excluded = json!({"spec": {"excludedNamespaces": ["default"]}});
    assert_eq!(patch(policies, "a", excluded).await?, "");

    let sources = "/apis/cofre.engenho.io/v1alpha1/namespaces/default/secretsources";
    let source = json!({
        "apiVersion": "cofre.engenho.io/v1alpha1", "kind": "SecretSource", "metadata": {"name": "a"},
        "spec": {"generate": {"type": "token"}},
    });
    assert_contains(&create(sources, source).await?, "snapshot save");
    assert_eq!(patch(sources, "a", labels).await?, "");
    let rotate = json!({"metadata": {"annotations": {"cofre.engenho.io/rotate": "1"}}});
    assert_contains(&patch(sources, "a", rotate).await?, "snapshot save");

    let secrets = "/api/v1/namespaces/default/secrets";
    let metadata = json!({"name": "a", "annotations": {"cofre.engenho.io/references": "true"}});
    let secret = json!({"metadata": metadata, "stringData": {"a": "cofre://a/a"}});
    assert_contains(&create(secrets, secret).await?, "the reference itself");
    assert_eq!(
        patch(secrets, "a", json!({"stringData": {"b": "cofre://a/b"}})).await?,
        ""
    );

    for setting in ["profile hardened", "profile=hardened"] {
        let output = cli(member, &format!("config set {setting} --dry-run")).await?;
        assert_contains(&output.stderr, "pss.restricted");
    }
    Ok(())
}

async fn service_that_lets_outsiders_past_the_host_peer_warns_in_either_order(cluster: &Cluster) -> Result<()> {
    let api = cluster.members[0].api()?;
    let namespace = json!({"metadata": {"name": "site"}});
    api.post("/api/v1/namespaces", &namespace).await?.want(201)?;
    let services = "/api/v1/namespaces/site/services";
    let policies = "/apis/networking.k8s.io/v1/namespaces/site/networkpolicies";
    let create = async |path: &str, spec: &Value, changes: &Value| {
        let mut object = json!({"metadata": {"name": "site"}, "spec": spec});
        for (key, value) in changes.as_object().into_iter().flatten() {
            object["spec"][key] = value.clone();
        }
        warnings(&api, Method::POST, path, &object).await
    };
    let hosts = json!([{"namespaceSelector": {"matchLabels": {"engenho.io/host-network": "true"}}}]);
    let policy = json!({"podSelector": {"matchLabels": {"app": "site"}}, "ingress": [{"from": hosts}]});
    let service = json!({"type": "NodePort", "selector": {"app": "site"}, "ports": [{"port": 80}]});
    let port = |port: Value| json!({"ingress": [{"from": hosts, "ports": [port]}]});
    let app = |operator: &str| json!({"podSelector": {"matchExpressions": [{"key": "app", "operator": operator, "values": ["site"]}]}});
    let same = Value::Null;
    for (of_service, of_policy, warns) in [
        (&same, &same, true),
        (&json!({"type": "LoadBalancer"}), &same, true),
        (&json!({"type": "ClusterIP", "externalIPs": ["192.0.2.1"]}), &same, true),
        (&json!({"type": "ClusterIP"}), &same, false),
        (&json!({"externalTrafficPolicy": "Local"}), &same, false),
        (&json!({"selector": {"app": "other"}}), &same, false),
        (&json!({"selector": {"tier": "web"}}), &same, true),
        (&same, &app("In"), true),
        (&same, &app("NotIn"), false),
        (&same, &port(json!({"port": 70, "endPort": 90})), true),
        (&same, &port(json!({"port": "http"})), true),
        (&same, &port(json!({"port": 22})), false),
        (&same, &port(json!({"port": 80, "protocol": "UDP"})), false),
        (&same, &json!({"ingress": [{"from": [{"podSelector": {}}]}]}), false),
    ] {
        let (service, policy) = ((services, &service, of_service), (policies, &policy, of_policy));
        for [first, second] in [[service, policy], [policy, service]] {
            let is_warned = |said: String| said.contains("outside clients of the Service site");
            assert!(!is_warned(create(first.0, first.1, first.2).await?));
            let said = create(second.0, second.1, second.2).await?;
            assert_eq!(is_warned(said), warns, "{of_service} {of_policy}");
            let (labels, path) = (
                json!({"metadata": {"labels": {"a": "b"}}}),
                format!("{}/site", second.0),
            );
            assert!(!is_warned(warnings(&api, Method::PATCH, &path, &labels).await?));
            for path in [services, policies] {
                warnings(&api, Method::DELETE, &format!("{path}/site"), &json!({})).await?;
            }
        }
    }
    Ok(())
}
