//! Claims and the pods that use them, for the benchmarks of volumes and backups.

use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::eventually_every;
use engenho_harness::volumes::{VolumeState, mount_claim};
use serde_json::Value;

use super::{NAMESPACE, Testbed};
use crate::chaos::collection;
use crate::host_programs::Programs;

pub(crate) const DEADLINE: Duration = Duration::from_secs(900);
pub(crate) const PLAIN: &str = "local-path";

pub(crate) async fn until<T>(what: &str, ask: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    eventually_every(what, DEADLINE, Duration::from_millis(250), ask).await
}

pub(crate) fn pod_path(name: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/pods/{name}")
}

/// A testbed whose pods run this machine's programs.
pub(crate) struct Bench<'a> {
    pub testbed: &'a mut Testbed,
    pub programs: &'a Programs,
}

impl<'a> Bench<'a> {
    /// Makes the cluster erase deleted claims at once, so that no measurement runs beside the volumes of the last.
    pub(crate) async fn new(testbed: &'a mut Testbed, programs: &'a Programs) -> anyhow::Result<Self> {
        let patch =
            serde_json::json!({"metadata": {"annotations": {"storage.engenho.io/keep-deleted-claims": "false"}}});
        testbed
            .api()?
            .merge_patch("/api/v1/namespaces/kube-system", &patch)
            .await?
            .want(200)?;
        Ok(Self { testbed, programs })
    }

    /// Returns a client of a running member, which is never the witness.
    pub(crate) fn api(&self) -> anyhow::Result<engenho_harness::ApiClient> {
        self.testbed.cluster.running()?.api()
    }

    pub(crate) async fn create(&self, object: &Value) -> anyhow::Result<()> {
        self.api()?
            .post(&collection(NAMESPACE, object), object)
            .await?
            .want(201)
            .map(drop)
    }

    pub(crate) async fn delete_all(&self, resource: &str) -> anyhow::Result<()> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/{resource}");
        self.api()?.delete(&path).await?.want(200)?;
        self.until_empty(&path).await
    }

    pub(crate) async fn until_empty(&self, path: &str) -> anyhow::Result<()> {
        until(&format!("{path} is empty"), async || {
            let first = &self.api()?.get(path).await?.want(200)?.json()?["items"][0];
            ensure!(first.is_null(), "{first}");
            Ok(())
        })
        .await
    }

    pub(crate) async fn clean_up(&self) -> anyhow::Result<()> {
        self.delete_all("pods").await?;
        self.delete_all("persistentvolumeclaims").await?;
        self.until_empty("/api/v1/persistentvolumes").await
    }

    pub(crate) async fn healthy(&self, claim: &str) -> anyhow::Result<VolumeState> {
        until("the volume is healthy", async || {
            VolumeState::of(&self.api()?, NAMESPACE, claim).await?.healthy()
        })
        .await
    }

    /// Waits until a pod has printed the line `word`, and returns its earlier output.
    pub(crate) async fn printed(&self, pod: &str, word: &str) -> anyhow::Result<String> {
        let api = self.api()?;
        until(&format!("{pod} prints {word}"), async || {
            let status = api.get(&pod_path(pod)).await?.want(200)?.json()?["status"].take();
            let log = api.get(&format!("{}/log", pod_path(pod))).await?.body;
            let log = String::from_utf8_lossy(&log);
            if status["phase"] == "Failed" {
                return Ok(Err(anyhow::anyhow!("{pod} failed: {status}\n{log}")));
            }
            Ok(Ok(log
                .split_once(&format!("{word}\n"))
                .with_context(|| format!("{status}\n{log}"))?
                .0
                .to_owned()))
        })
        .await?
    }

    /// Runs a script on n1 with a claim at `/data`, and returns its output. The pod keeps the volume attached.
    pub(crate) async fn run(&self, name: &str, claim: &str, script: &str) -> anyhow::Result<String> {
        let mut spec = self
            .programs
            .pod_spec(&[("main", &format!("{script}\necho FINISHED; sleep 1d"))]);
        mount_claim(&mut spec, claim, "/data");
        spec["nodeSelector"]["kubernetes.io/hostname"] = "n1".into();
        spec["restartPolicy"] = "Never".into();
        self.create(&serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}))
            .await?;
        self.printed(name, "FINISHED").await
    }
}
