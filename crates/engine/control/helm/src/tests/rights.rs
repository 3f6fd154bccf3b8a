//! Nobody gains rights through a HelmChart or its inputs.

use engenho_apimachinery::pod_grants;

use super::*;

#[tokio::test(start_paused = true)]
async fn tenant_cannot_steer_a_job_that_is_cluster_admin() {
    let cluster = Cluster::new().await;
    let tenant = cluster.tenant("ann", &["*"]).await;
    assert!(
        tenant
            .create(CHARTS, &chart(json!({})))
            .await
            .unwrap_err()
            .is_forbidden()
    );
    cluster.install(json!({})).await;
    assert_eq!(object::namespace(&cluster.job().await), "kube-system");
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": "a"});
    for (path, patch) in [
        (CHART, json!({"spec": {"jobImage": "mine"}})),
        (CHART, annotated(api::APPROVE, "1")),
        (CHART, annotated(api::RERUN, "1")),
        (CHART, annotated(api::UNMANAGED, "1")),
        (CHART, json!({"metadata": {"ownerReferences": [owner]}})),
        (&format!("{CHART}/status"), json!({"status": {"appliedDigest": null}})),
        (CHART, json!({"metadata": {"finalizers": null}})),
        (RECORD, record(1, "failed")),
        (RECORD, json!({"immutable": true})),
        (RECORD, json!({"metadata": {"ownerReferences": [owner]}})),
        (RECORD, json!({"metadata": {"finalizers": ["example.org/keep"]}})),
    ] {
        assert!(tenant.merge(path, &patch).await.unwrap_err().is_forbidden(), "{patch}");
    }
    let error = tenant
        .merge(CHART, &annotated(api::SERVICE_ACCOUNT, "default"))
        .await
        .unwrap_err();
    assert!(error.to_string().contains("cannot be added"), "{error}");
    let mut renamed = record(2, "deployed");
    renamed["metadata"]["name"] = "other".into();
    for (path, object) in [(SECRETS, renamed), (CONFIGS, manifest("HelmChartConfig", json!({})))] {
        assert!(tenant.create(path, &object).await.unwrap_err().is_forbidden());
    }
    // Other controllers write Secrets whose names tenants choose.
    let controller = Client::control(cluster.world.api.clone(), 1, "test");
    assert!(
        controller
            .create(SECRETS, &record(2, "deployed"))
            .await
            .unwrap_err()
            .is_forbidden()
    );
    for path in [CHART, RECORD] {
        tenant.merge(path, &annotated("note", "1")).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn config_that_a_tenant_wrote_first_needs_approval() {
    let cluster = Cluster::new().await;
    cluster
        .tenant("ann", &["*"])
        .await
        .create(CONFIGS, &manifest("HelmChartConfig", json!({})))
        .await
        .unwrap();
    cluster.send("POST", CHARTS, chart(json!({}))).await;
    for values in ["a: 1", "a: 2"] {
        cluster
            .send("PATCH", CONFIG, json!({"spec": {"valuesContent": values}}))
            .await;
        cluster.expect("NotApproved", "HelmChartConfig").await;
        assert!(cluster.job().await.is_null());
    }
    cluster.send("PATCH", CHART, annotated(api::APPROVE, "1")).await;
    cluster.expect("Running", "").await;
}

#[tokio::test(start_paused = true)]
async fn values_secret_counts_only_as_an_administrator_wrote_it() {
    let cluster = Cluster::new().await;
    let (path, data) = (
        format!("{SECRETS}/v"),
        |key: &str, value: &str| json!({"stringData": {key: value}}),
    );
    cluster
        .send(
            "POST",
            CHARTS,
            chart(json!({"valuesSecrets": [{"name": "v", "keys": ["a", "b"]}]})),
        )
        .await;
    cluster.expect("InvalidInput", "Secret v is missing").await;
    cluster
        .send(
            "POST",
            SECRETS,
            json!({"metadata": {"name": "v"}, "stringData": {"a": "x: 0", "b": "y: 0"}}),
        )
        .await;
    assert_eq!(cluster.input("chart-valuesSecrets-0.yaml").await, "x: 0");
    let controller = Client::control(cluster.world.api.clone(), 1, "test");
    for (writer, value) in [(cluster.tenant("ann", &[""]).await, "x: 1"), (controller, "x: 2")] {
        let job = cluster.job().await;
        writer.merge(&path, &data("a", value)).await.unwrap();
        // An administrator's other changes approve nothing.
        cluster.send("PATCH", &path, data("b", value)).await;
        cluster
            .send("PATCH", CHART, json!({"spec": {"valuesContent": value}}))
            .await;
        cluster.expect("NotApproved", "key a of the Secret v").await;
        assert_eq!(cluster.job().await, job);
        cluster.send("PATCH", CHART, annotated(api::APPROVE, value)).await;
        assert_eq!(cluster.input("chart-valuesSecrets-0.yaml").await, value);
    }
}

#[tokio::test(start_paused = true)]
async fn tenant_runs_helm_as_a_service_account_of_the_namespace() {
    let cluster = Cluster::new().await;
    let restricted = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    cluster.send("PATCH", "/api/v1/namespaces/shop", restricted).await;
    let mut own = chart(json!({}));
    own["metadata"]["annotations"] = json!({api::SERVICE_ACCOUNT: "deployer"});
    for (name, group) in [("bob", ""), ("cy", "batch")] {
        let user = cluster.tenant(name, &[api::GROUP, group]).await;
        assert!(user.create(CHARTS, &own).await.unwrap_err().is_forbidden());
    }
    let tenant = cluster.tenant("ann", &["*"]).await;
    tenant.create(CHARTS, &own).await.unwrap();
    tenant
        .create(CONFIGS, &manifest("HelmChartConfig", json!({})))
        .await
        .unwrap();
    tenant
        .merge(CHART, &json!({"spec": {"targetNamespace": "kube-system"}}))
        .await
        .unwrap_err();
    cluster.settled().await;
    cluster.expect("InvalidInput", "deployer").await;
    cluster
        .send(
            "POST",
            "/api/v1/namespaces/shop/serviceaccounts",
            json!({"metadata": {"name": "deployer"}}),
        )
        .await;
    cluster.expect("Running", "shop/helm-install-web").await;
    assert_eq!(
        cluster.job().await["spec"]["template"]["spec"]["serviceAccountName"],
        "deployer"
    );
    assert!(cluster.derived(job::BINDINGS).await.is_empty());
    assert_eq!(cluster.input("HTTPS_PROXY").await, "");
    tenant.create(SECRETS, &record(1, "deployed")).await.unwrap();
    cluster.finish(Ok(())).await;
    cluster.expect("Deployed", "").await;
    tenant
        .merge(CHART, &json!({"spec": {"bootstrap": true}}))
        .await
        .unwrap();
    cluster.settled().await;
    cluster.expect("JobRefused", "PodSecurity").await;
    for path in [CONFIG, RECORD, CHART] {
        tenant.delete_how(path, &Default::default()).await.unwrap();
    }
    cluster.settled().await;
    cluster.expect_nothing_left().await;
}

#[test]
fn token_of_a_service_account_is_no_input() {
    let reference = crate::inputs::Reference::parse("secrets/key/token").unwrap();
    for (kind, expected) in [
        ("Opaque", json!("YQ==")),
        ("kubernetes.io/service-account-token", Value::Null),
    ] {
        assert_eq!(
            *reference.select(&json!({"type": kind, "data": {"token": "YQ=="}})),
            expected
        );
    }
}

#[tokio::test(start_paused = true)]
async fn tenant_cannot_steer_a_job_that_leaves_the_namespace() {
    let cluster = Cluster::new().await;
    let recorded = annotated(pod_grants::STATE, pod_grants::RECORDED);
    cluster.send("PATCH", "/api/v1/namespaces/kube-system", recorded).await;
    let tenant = cluster.tenant("ann", &["*"]).await;
    let rules = json!([{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}]);
    let role = json!({"metadata": {"name": "reader"}, "rules": rules});
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    cluster.send("POST", roles, role).await;
    let binding = json!({
        "metadata": {"name": "reader"},
        "roleRef": {"kind": "ClusterRole", "name": "reader"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "shop", "name": "reader"}],
    });
    cluster.send("POST", job::BINDINGS, binding).await;
    let run_as = |account: &str, spec: Value| {
        let mut chart = chart(spec);
        chart["metadata"]["annotations"] = json!({api::SERVICE_ACCOUNT: account});
        chart
    };
    let sysctl = json!({"sysctls": [{"name": "kernel.msgmax", "value": "1"}]});
    for (account, spec, reason) in [
        ("own", json!({"bootstrap": true}), "hostNetwork=true"),
        (
            "own",
            json!({"securityContext": {"privileged": true}}),
            "privileged=true",
        ),
        ("own", json!({"podSecurityContext": sysctl}), "kernel.msgmax"),
        ("reader", json!({}), "the ServiceAccount reader"),
    ] {
        let error = tenant.create(CHARTS, &run_as(account, spec)).await.unwrap_err();
        assert!(error.is_forbidden() && error.to_string().contains(reason), "{error}");
    }

    let values = json!({"valuesSecrets": [{"name": "values", "keys": ["a"]}]});
    cluster.send("POST", CHARTS, run_as("reader", values)).await;
    let secret = |name: &str| json!({"metadata": {"name": name}, "stringData": {"a": "b: c"}});
    for (path, object) in [
        (CONFIGS, manifest("HelmChartConfig", json!({}))),
        (SECRETS, secret("values")),
    ] {
        let error = tenant.create(path, &object).await.unwrap_err();
        assert!(error.to_string().contains("the ServiceAccount reader"), "{error}");
    }
    tenant.create(SECRETS, &secret("other")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn imported_chart_runs_nothing_before_its_approval() {
    for is_approved in [false, true] {
        let cluster = Cluster::new().await;
        let mut imported = chart(json!({}));
        imported["metadata"]["finalizers"] = json!(api::K3S_FINALIZERS);
        imported["metadata"]["annotations"] = json!({api::MANAGED_BY: "helm-controller", api::APPROVE: "0"});
        cluster.import(api::CHARTS, imported).await;
        cluster
            .import(
                api::CONFIGS,
                manifest("HelmChartConfig", json!({"valuesContent": "a: b"})),
            )
            .await;
        cluster.expect("NotApproved", "").await;
        cluster.send("POST", SECRETS, record(3, "deployed")).await;
        cluster.expect("Adopted", api::APPROVE).await;
        if is_approved {
            cluster.send("PATCH", CHART, annotated(api::APPROVE, "1")).await;
            cluster.expect("Deployed", "").await;
            assert!(cluster.job().await.is_null());
            cluster.send("PATCH", CHART, json!({"spec": {"version": "2"}})).await;
            assert_eq!(variable(&cluster.job().await, "ACTION"), "upgrade");
        } else {
            cluster.send("DELETE", CHART, Value::Null).await;
            cluster.expect_nothing_left().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn imported_static_chart_is_upgraded_from_the_copy_in_its_release() {
    let cluster = Cluster::new().await;
    let spec = json!({"chart": "https://%{KUBERNETES_API}%/static/charts/web-1.tgz"});
    cluster.import(api::CHARTS, manifest("HelmChart", spec)).await;
    let (mut stored, copy) = (record(3, "deployed"), json!({"chart": {"metadata": {"name": "web"}}}));
    stored["data"]["release"] = release::encode(copy.to_string().as_bytes(), true).into();
    cluster.send("POST", SECRETS, stored).await;
    cluster.send("PATCH", CHART, annotated(api::APPROVE, "1")).await;
    cluster.expect("Deployed", "").await;
    assert!(cluster.job().await.is_null());
    let config = manifest("HelmChartConfig", json!({"valuesContent": "a: b"}));
    cluster.send("POST", CONFIGS, config).await;
    let job = cluster.job().await;
    let args = items(&job["spec"]["template"]["spec"]["containers"][0]["args"]);
    assert_eq!(args.last().unwrap(), "/inputs/chart.tgz");
    cluster.send("PATCH", CHART, json!({"spec": {"timeout": "9m"}})).await;
    let other = json!({"spec": {"chart": "https://%{KUBERNETES_API}%/static/charts/web-2.tgz"}});
    assert_eq!(cluster.world.send("PATCH", CHART, other).await.0, 422);
}

#[tokio::test(start_paused = true)]
async fn tenant_cannot_claim_the_release_of_an_administrator() {
    let cluster = Cluster::new().await;
    let system = CHARTS.replace("shop", "kube-system");
    cluster
        .send("POST", &system, chart(json!({"targetNamespace": "shop"})))
        .await;
    let mut own = chart(json!({}));
    own["metadata"]["annotations"] = json!({api::SERVICE_ACCOUNT: "default"});
    let error = cluster
        .tenant("ann", &["*"])
        .await
        .create(CHARTS, &own)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("HelmChart kube-system/web"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn approval_before_the_import_is_finished_runs_helm_only_after_a_change() {
    for (patch, reason) in [(json!({}), "Deployed"), (json!({"spec": {"version": "2"}}), "Running")] {
        let mut cluster = Cluster::new().await;
        cluster.term.stop().await;
        cluster.term = cluster.world.run(1, |_| ());
        cluster.import(api::CHARTS, chart(json!({}))).await;
        cluster.send("POST", SECRETS, record(1, "deployed")).await;
        cluster.send("PATCH", CHART, annotated(api::APPROVE, "1")).await;
        cluster.send("PATCH", CHART, patch).await;
        cluster.restarted().await.expect(reason, "").await;
    }
}

#[tokio::test(start_paused = true)]
async fn record_that_a_tenant_wrote_first_is_refused_until_an_administrator_accepts_it() {
    let unmark = json!({"metadata": {"annotations": null}});
    for name in ["sh.helm.release.v1.web.v1", "found-by-label"] {
        let cluster = Cluster::new().await;
        let (tenant, path) = (cluster.tenant("ann", &[""]).await, format!("{SECRETS}/{name}"));
        let mut written = record(1, "deployed");
        written["metadata"]["name"] = name.into();
        tenant.create(SECRETS, &written).await.unwrap();
        let expect_refusal = async || {
            let (code, status) = Box::pin(cluster.world.send("POST", CHARTS, chart(json!({})))).await;
            let message = text(&status["message"]);
            assert!(
                code == 403 && message.contains(name) && message.contains("ann"),
                "{status}"
            );
        };
        tenant.merge(&path, &unmark).await.unwrap();
        expect_refusal().await;
        cluster.send("PATCH", &path, unmark.clone()).await;
        tenant
            .merge(&path, &json!({"stringData": {"release": "other"}}))
            .await
            .unwrap();
        expect_refusal().await;
        cluster.send("PATCH", &path, unmark.clone()).await;
        tenant.merge(&path, &annotated("note", "1")).await.unwrap();
        cluster.send("POST", CHARTS, chart(json!({}))).await;
        cluster.expect("Running", "").await;
    }
}
