//! caixa's admission and controllers, on simulated nodes. `pods/shop.rs` has the tests with real traffic.

use anyhow::{Result, ensure};
use engenho_harness::{ApiClient, Cluster, Reply, eventually, run_cli};
use serde_json::{Value, json};

use crate::attest::assert_contains;
use crate::support::{READY, binary, side_by_side};

const BASE: &str = "/apis/caixa.engenho.io/v1alpha1/namespaces/default";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/web";

fn yaml(text: &str) -> Value {
    engenho_yaml::decode(text.as_bytes()).unwrap().value
}

/// Returns the URL path of `KIND NAME`.
fn path(object: &str) -> String {
    format!(
        "{BASE}/{}",
        object.to_lowercase().replace("ao ", "oe ").replace(' ', "s/")
    )
}

struct Caixas(ApiClient);

impl Caixas {
    async fn post(&self, object: &str, spec: &str) -> Result<Reply> {
        let (kind, name) = object.split_once(' ').unwrap();
        let sent = json!({"apiVersion": "caixa.engenho.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": yaml(&format!("{{{spec}}}"))});
        self.0.post(path(object).rsplit_once('/').unwrap().0, &sent).await
    }

    async fn create(&self, object: &str, spec: &str) -> Result<()> {
        self.post(object, spec).await?.want(201).map(drop)
    }

    async fn patch(&self, path: &str, patch: &str) -> Result<()> {
        self.0.merge_patch(path, &yaml(patch)).await?.want(200).map(drop)
    }

    async fn until(&self, path: &str, is_it: impl Fn(&Value) -> bool) -> Result<Value> {
        eventually(path, 2 * READY, async || {
            let mut found = self.0.get(path).await?.json()?;
            found["metadata"]["managedFields"].take();
            ensure!(is_it(&found), "{found}");
            Ok(found)
        })
        .await
    }

    async fn becomes(&self, object: &str, reason: &str) -> Result<Value> {
        let is_it = |found: &Value| {
            let ready = &found["status"]["conditions"][0];
            ready["reason"] == reason && ready["observedGeneration"] == found["metadata"]["generation"]
        };
        Ok(self.until(&path(object), is_it).await?["status"].take())
    }

    async fn gone(&self, path: &str) -> Result<()> {
        self.until(path, |found| found["code"] == 404).await.map(drop)
    }
}

fn with_cluster(test: impl AsyncFnOnce(&Caixas, &Cluster) -> Result<()>) {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        // The profile enforces the restricted Pod Security standard.
        cluster.add(&["--fake-nodes", "2", "--profile", "hardened"]).await?;
        test(&Caixas(cluster.members[0].api()?), &cluster).await?;
        cluster.finish().await
    });
}

#[test]
fn invalid_objects_are_refused_by_name() {
    with_cluster(async |caixas, _| {
        let members = "membros: [{caixa: a}, {caixa: b}, {caixa: c}]";
        let calls = |contracts: &str| format!("{members}, contratos: [{contracts}]");
        caixas.create("Supervisor top", "children: [{caixa: mid}]").await?;
        caixas
            .create(
                "Aplicacao first",
                &calls("{de: b, para: c}, {de: c, para: b, wit: 'nats:pub-sub'}"),
            )
            .await?;
        for (object, spec, reason) in [
            ("Servico a", "image: a, behavior: {onInit: a}", "spec.behavior"),
            ("Servico a", "image: a, limits: {fuel: 5}", "needs the runtimeClassName"),
            ("Servico a", "image: a, versao: v1", "semantic version"),
            (
                "Servico a",
                "image: a, template: {spec: {nodeSelecter: {}}}",
                "nodeSelecter",
            ),
            (
                "Servico a",
                "image: a, template: {metadata: {labels: 5}}",
                "spec.template",
            ),
            (
                "Servico a",
                "image: a, autoscale: {minReplicas: 3, maxReplicas: 2}",
                "maxReplicas",
            ),
            ("Servico top", "image: a", "Supervisor top exists"),
            ("Binario a", "image: a, schedule: daily", "spec.schedule"),
            ("Supervisor mid", "children: [{caixa: top}]", "mid -> top -> mid"),
            (
                "Supervisor other",
                "children: [{caixa: mid}]",
                "already a child of Supervisor top",
            ),
            ("Aplicacao a", &calls("{de: a, para: x}"), "\"x\" is not a member"),
            ("Aplicacao a", &calls("{de: a, para: a}"), "cycle: a -> a;"),
            (
                "Aplicacao a",
                &calls("{de: a, para: b}, {de: c, para: a, wit: tcp}"),
                "cycle: a -> b -> c -> a;",
            ),
            (
                "Aplicacao a",
                &calls("{de: a, para: b}, {de: a, para: b, wit: tcp}"),
                "a -> b conflicts with contratos[0]",
            ),
            (
                "Aplicacao a",
                &calls("{de: b, para: c, wit: tcp}"),
                "a contract of Aplicacao first",
            ),
            (
                "Aplicacao a",
                &calls("{de: a, para: b, wit: tcp, endpoint: /a}"),
                "endpoint",
            ),
            (
                "Aplicacao a",
                &format!("{members}, politicas: {{rateLimit: 0/s}}"),
                "rateLimit",
            ),
            (
                "Aplicacao a",
                &format!("{members}, placement: {{}}"),
                "runs in one cluster",
            ),
        ] {
            assert_contains(
                caixas.post(object, spec).await?.want(422)?.json()?["message"]
                    .as_str()
                    .unwrap(),
                reason,
            );
        }
        Ok(())
    });
}

#[test]
fn servico_waits_for_dependencies_repairs_drift_and_cleans_up() {
    with_cluster(async |caixas, _| {
        let (api, web) = (&caixas.0, &path("Servico web"));
        let autoscaler = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/web";
        let others = [
            "/api/v1/namespaces/default/services/web",
            "/apis/policy/v1/namespaces/default/poddisruptionbudgets/web",
        ];
        let spec = "image: a, deps: [{nome: db, versao: ^2}], limits: {memory: 64MiB}, autoscale: {maxReplicas: 3}, disruptionBudget: {minAvailable: 1}";
        caixas.create("Servico web", spec).await?;
        caixas.becomes("Servico web", "DependencyMissing").await?;
        caixas.create("Biblioteca db", "versao: 1.0.0").await?;
        caixas.becomes("Servico web", "DependencyUnsatisfied").await?;
        caixas
            .create("Biblioteca db-2", "nome: db, versao: 2.1.0, deps: [{nome: web}]")
            .await?;
        caixas.becomes("Servico web", "DependencyHeld").await?;
        api.get(DEPLOYMENT).await?.want(404)?;
        caixas.patch(&path("Biblioteca db-2"), "spec: {deps: null}").await?;
        caixas.becomes("Servico web", "Available").await?;

        // The autoscaler's field is not drift.
        caixas
            .patch(DEPLOYMENT, "spec: {replicas: 2, template: {spec: {hostname: added}}}")
            .await?;
        caixas
            .until(DEPLOYMENT, |found| {
                found["spec"]["template"]["spec"]["hostname"].is_null() && found["spec"]["replicas"] == 2
            })
            .await?;
        for owned in others.into_iter().chain([autoscaler]) {
            api.delete(owned).await?.want(200)?;
            caixas.until(owned, |found| found["spec"].is_object()).await?;
        }
        caixas
            .patch(web, "spec: {autoscale: null, replicas: 3, port: 9000}")
            .await?;
        caixas.gone(autoscaler).await?;
        caixas.until(web, |found| found["status"]["readyReplicas"] == 3).await?;
        caixas.becomes("Servico web", "Available").await?;
        api.delete(&path("Biblioteca db-2")).await?.want(200)?;
        assert_eq!(
            caixas.becomes("Servico web", "DependencyUnsatisfied").await?["readyReplicas"],
            3
        );
        api.delete(web).await?.want(200)?;
        for owned in others.into_iter().chain([DEPLOYMENT]) {
            caixas.gone(owned).await?;
        }
        caixas.create("Servico kubernetes", "image: a").await?;
        caixas.becomes("Servico kubernetes", "NameTaken").await.map(drop)
    });
}

#[test]
fn converted_binario_runs_again_only_when_its_program_changes() {
    with_cluster(async |caixas, cluster| {
        let (file, job) = (
            cluster.root().join("caixa.lisp"),
            "/apis/batch/v1/namespaces/default/jobs/once",
        );
        std::fs::write(
            &file,
            foundation::text::as_saved_on_windows(
                "(defcaixa :nome \"once\" :kind Binario\n  :exe (\"a\") :limits (:wall-clock \"90s\"))",
            ),
        )?;
        let convert = ["caixa", "convert", file.to_str().unwrap(), "--strict"];
        assert_contains(
            &run_cli(binary(), &convert).await?.stderr,
            "caixa.lisp:2:3: :exe is not carried over",
        );
        caixas
            .0
            .post(
                &format!("{BASE}/binarios"),
                &yaml(&run_cli(binary(), &convert[..3]).await?.ok()?),
            )
            .await?
            .want(201)?;
        let mut runs = Vec::new();
        for patch in ["{}", "spec: {descricao: a}", "spec: {versao: 0.2.0}"] {
            caixas.patch(&path("Binario once"), patch).await?;
            caixas.becomes("Binario once", "Completed").await?;
            runs.push(
                caixas
                    .until(job, |found| {
                        found["spec"]["template"]["spec"]["activeDeadlineSeconds"] == 90
                    })
                    .await?["metadata"]["uid"]
                    .take(),
            );
        }
        assert!(runs[0] == runs[1] && runs[1] != runs[2]);
        caixas
            .patch(&path("Binario once"), "spec: {schedule: '@yearly'}")
            .await?;
        caixas.becomes("Binario once", "Scheduled").await?;
        caixas.0.get(&job.replace("jobs", "cronjobs")).await?.want(200)?;
        caixas.gone(job).await
    });
}

#[test]
fn supervisor_escalates_and_starts_again_after_a_correction() {
    with_cluster(async |caixas, _| {
        caixas
            .create(
                "Supervisor root",
                "maxRestarts: 1, restartWindow: 1h, children: [{caixa: inner}]",
            )
            .await?;
        caixas
            .create(
                "Supervisor inner",
                "maxRestarts: 2, restartWindow: 1h, children: [{caixa: web}]",
            )
            .await?;
        caixas.becomes("Supervisor inner", "ChildMissing").await?;
        caixas
            .create(
                "Servico web",
                "image: a, template: {metadata: {annotations: {fake.engenho.io/exit-code: '3'}}}",
            )
            .await?;
        assert_eq!(
            caixas.becomes("Supervisor root", "GaveUp").await?["lastExit"],
            "inner gave up"
        );
        let inner = caixas.becomes("Supervisor inner", "GaveUp").await?;
        assert_eq!(
            json!([inner["starts"], inner["lastExit"]]),
            json!([6, "web exited with code 3"])
        );
        caixas
            .until("/api/v1/namespaces/default/pods", |pods| {
                pods["items"].as_array().unwrap().len() == 1
            })
            .await?;
        caixas
            .patch(
                &path("Servico web"),
                "spec: {template: {metadata: {annotations: {fake.engenho.io/run-for-ms: '3600000'}}}}",
            )
            .await?;
        caixas.becomes("Supervisor root", "Running").await?;
        caixas.0.get(DEPLOYMENT).await?.want(404)?;
        caixas.0.delete(&path("Supervisor inner")).await?.want(200)?;
        caixas.becomes("Servico web", "Available").await.map(drop)
    });
}
