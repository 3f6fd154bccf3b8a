//! A Deployment with a Service and a ConfigMap, reached by DNS name, ClusterIP, pod IP and NodePort.

use std::time::{Duration, Instant};

use anyhow::ensure;
use engenho_harness::eventually;
use serde_json::json;

use super::SOON;
use super::namespaced::Namespaced;
use super::objects::{deployment, pod, questions, service, spec};
use super::session::{Session, text};

/// Maximum time for a ConfigMap change to reach a volume. Upstream's kubelet syncs once a minute.
const REFRESHED: Duration = Duration::from_secs(90);

/// Creates the pod `client`, from which probes are sent, and waits until it is ready.
pub(crate) async fn client(session: &Session<'_>) -> anyhow::Result<()> {
    session.apply(&[pod("client", &["serve"])]).await?;
    session.ready("app=client", 1).await.map(drop)
}

pub(crate) async fn deployment_in_every_way(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let session = world.session();
    client(&session).await?;
    let mut spec = spec(&["serve"]);
    let probe = json!({"httpGet": {"path": "/healthz", "port": 80}, "periodSeconds": 1, "failureThreshold": 1});
    spec["containers"][0]["readinessProbe"] = probe;
    spec["containers"][0]["volumeMounts"] = json!([{"name": "settings", "mountPath": "/settings"}]);
    spec["volumes"] = json!([{"name": "settings", "configMap": {"name": "settings"}}]);
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"colour": "blue"},
    });
    let started = Instant::now();
    session
        .apply(&[settings, service("web", "NodePort"), deployment("web", 2, &spec)])
        .await?;
    let pods = session.ready("app=web", 2).await?;
    eprintln!(
        "two pods of a deployment are ready after {:.1} s",
        started.elapsed().as_secs_f64()
    );

    let namespace = session.namespace();
    let service = session
        .get(&format!("/api/v1/namespaces/{namespace}/services/web"))
        .await?;
    let address = world.ground.host("n1")?.address;
    let node_port = format!("http://{address}:{}/", service["spec"]["ports"][0]["nodePort"]);
    let cluster_ip = text(&service, "/spec/clusterIP")?;
    let (short, full) = (
        format!("web.{namespace}.svc"),
        format!("web.{namespace}.svc.cluster.local."),
    );
    let hosts = ["web", short.as_str(), full.as_str(), cluster_ip];
    let mut wanted: Vec<String> = hosts.into_iter().flat_map(questions).collect();
    for pod in &pods {
        wanted.extend(questions(text(pod, "/status/podIP")?));
    }
    wanted.push(node_port.clone());
    let all: Vec<_> = wanted.into_iter().map(|question| (question, true)).collect();
    session.until_asked("client", &all, SOON).await?;
    world.until_answered(None, &[node_port]).await?;
    world.until_answered(Some("n1"), &questions(cluster_ip)).await?;

    unhealthy(
        &session,
        text(&pods[0], "/metadata/name")?,
        text(&pods[0], "/status/podIP")?,
    )
    .await?;

    let (name, read) = (text(&pods[1], "/metadata/name")?, "cat /settings/colour");
    ensure!(session.shell(name, read).await? == "blue");
    session
        .ok_all(&["patch", "configmap", "settings", "-p", r#"{"data":{"colour":"green"}}"#])
        .await?;
    let changed = Instant::now();
    eventually("the volume has the new value", REFRESHED, async || {
        let value = session.shell(name, read).await?;
        ensure!(value == "green", "the volume has {value:?}");
        Ok(())
    })
    .await?;
    eprintln!(
        "a changed ConfigMap is in the volume after {:.1} s",
        changed.elapsed().as_secs_f64()
    );
    Ok(())
}

/// A pod that fails its readiness probe gets no Service traffic until it recovers.
async fn unhealthy(session: &Session<'_>, name: &str, address: &str) -> anyhow::Result<()> {
    let names = async || {
        let answers = session.ask("client", &vec!["http://web:80/".to_owned(); 20]).await?;
        let names = answers.iter().map(|answer| Ok(answer.parts()?[0].to_owned()));
        names.collect::<anyhow::Result<Vec<_>>>()
    };
    session
        .ask("client", &[format!("http://{address}:80/healthz/off")])
        .await?;
    eventually("a pod that is not ready gets no requests", SOON, async || {
        ensure!(
            !names().await?.iter().any(|of| of == name),
            "the pod still gets requests"
        );
        Ok(())
    })
    .await?;
    session
        .ask("client", &[format!("http://{address}:80/healthz/on")])
        .await?;
    eventually("a pod that is ready again gets requests", SOON, async || {
        ensure!(names().await?.iter().any(|of| of == name), "none of 20");
        Ok(())
    })
    .await
}
