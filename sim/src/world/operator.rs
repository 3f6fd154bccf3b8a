//! Operator workload: rolls out two versions of a Deployment, runs a Job, deletes a populated namespace, and waits for
//! completion across leader changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::{Method, StatusCode};
use serde_json::{Value, json};
use sim_check::record::Rollout;

use super::client::{Clients, PAUSE, RequestError};
use super::host::Host;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const NAMESPACES: &str = "/api/v1/namespaces";
/// Name of the Deployment.
const WEB: &str = "web";
/// The namespace to delete.
const DOOMED: &str = "doomed";

fn template(name: &str, version: u16, policy: &str) -> Value {
    json!({
        "metadata": {"labels": {"app": name, "version": version.to_string()}},
        "spec": {"restartPolicy": policy, "containers": [{"name": "c", "image": "i"}]},
    })
}

fn web(size: u16) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": WEB},
        "spec": {"replicas": size, "selector": {"matchLabels": {"app": WEB}}, "template": template(WEB, 1, "Always")},
    })
}

fn batch(completions: u16) -> Value {
    json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": Rollout::JOB},
        "spec": {"completions": completions, "parallelism": completions.div_ceil(5), "template": template(Rollout::JOB, 1, "Never")},
    })
}

fn is_rolled_out(deployment: &Value, version: &str, size: u16) -> bool {
    let status = &deployment["status"];
    let counts = ["replicas", "updatedReplicas", "availableReplicas"];
    deployment["spec"]["template"]["metadata"]["labels"]["version"] == version
        && status["observedGeneration"] == deployment["metadata"]["generation"]
        && counts.iter().all(|count| status[count] == size)
}

fn is_complete(job: &Value, size: u16) -> bool {
    let conditions = job["status"]["conditions"].as_array();
    let mut conditions = conditions.into_iter().flatten();
    job["status"]["succeeded"] == size && conditions.any(|c| c["type"] == "Complete" && c["status"] == "True")
}

impl Clients {
    /// Runs the workload and records its completion time.
    pub(super) async fn operator(self: Arc<Self>, client: u32) {
        let size = self.workload.rollout;
        let (completions, doomed) = (size * 5 / 2, size * 5);
        let begun = self.recorder.stamp();
        self.recorder.add(|record| {
            record.rollout = Some(Rollout {
                begun,
                size,
                completions,
                done: None,
            });
        });
        let named = |kind: &str, name: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
        self.create(client, DEPLOYMENTS, web(size)).await;
        self.create(client, NAMESPACES, named("Namespace", DOOMED)).await;
        for number in 0..doomed {
            self.create(
                client,
                &format!("{NAMESPACES}/{DOOMED}/configmaps"),
                named("ConfigMap", &format!("c{number}")),
            )
            .await;
        }
        self.wait(client, &format!("{DEPLOYMENTS}/{WEB}"), |found| {
            found.is_some_and(|web| is_rolled_out(web, "1", size))
        })
        .await;
        self.trace_progress(client, "has rolled out the first version");
        self.update(client).await;
        self.create(client, JOBS, batch(completions)).await;
        self.retry_until(
            client,
            Method::DELETE,
            &format!("{NAMESPACES}/{DOOMED}"),
            None,
            |code| matches!(code, StatusCode::OK | StatusCode::NOT_FOUND | StatusCode::CONFLICT),
        )
        .await;
        self.under_way.store(true, Ordering::Relaxed);
        self.wait(client, &format!("{DEPLOYMENTS}/{WEB}"), |found| {
            found.is_some_and(|web| is_rolled_out(web, "2", size))
        })
        .await;
        self.trace_progress(client, "has rolled out the second version");
        self.wait(client, &format!("{JOBS}/{}", Rollout::JOB), |found| {
            found.is_some_and(|job| is_complete(job, completions))
        })
        .await;
        self.wait(client, &format!("{NAMESPACES}/{DOOMED}"), |found| found.is_none())
            .await;
        self.trace_progress(client, "is done");
        let done = self.recorder.stamp();
        self.recorder.add(|record| {
            if let Some(rollout) = &mut record.rollout {
                rollout.done = Some(done);
            }
        });
        self.settled.store(true, Ordering::Relaxed);
    }

    pub(super) async fn create(&self, client: u32, collection: &str, object: Value) {
        let is_accepted = |code| matches!(code, StatusCode::CREATED | StatusCode::CONFLICT);
        self.retry_until(client, Method::POST, collection, Some(object), is_accepted)
            .await;
    }

    /// Returns a random API host that varies with the current time.
    fn random_host(&self, client: u32) -> Arc<Host> {
        let mut rng = self.rng(client ^ self.recorder.now_ms() as u32);
        self.machine(&mut rng)
    }

    fn trace_progress(&self, client: u32, event: &str) {
        let at = self.recorder.stamp();
        self.recorder.trace(at, format_args!("c{client} {event}"));
    }

    /// Updates the pod template. Reads the Deployment back to resolve writes with an unknown outcome.
    async fn update(&self, client: u32) {
        let path = format!("{DEPLOYMENTS}/{WEB}");
        loop {
            let mut web = self
                .retry_until(client, Method::GET, &path, None, |code| code == StatusCode::OK)
                .await;
            if web["spec"]["template"]["metadata"]["labels"]["version"] == "2" {
                return;
            }
            web["spec"]["template"] = template(WEB, 2, "Always");
            let host = self.random_host(client);
            let _ = self.call(&host, Method::PUT, &path, Some(web)).await;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Retries a request on random hosts until `is_accepted` returns true for the status code.
    async fn retry_until(
        &self,
        client: u32,
        method: Method,
        path: &str,
        body: Option<Value>,
        is_accepted: impl Fn(StatusCode) -> bool,
    ) -> Value {
        loop {
            let host = self.random_host(client);
            match self.call(&host, method.clone(), path, body.clone()).await {
                Ok((code, answer)) if is_accepted(code) => return answer,
                Ok(_) | Err(RequestError::NotSent | RequestError::Unknown) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    /// Polls an object until `is_done` returns true. `None` stands for a missing object.
    pub(super) async fn wait(&self, client: u32, path: &str, is_done: impl Fn(Option<&Value>) -> bool) {
        loop {
            let mut code = StatusCode::OK;
            let host = self.random_host(client);
            if let Ok((found, answer)) = self.call(&host, Method::GET, path, None).await {
                code = found;
                let object = (code == StatusCode::OK).then_some(&answer);
                if (object.is_some() || code == StatusCode::NOT_FOUND) && is_done(object) {
                    return;
                }
            }
            let pause = if code == StatusCode::OK { PAUSE } else { 2 * PAUSE };
            tokio::time::sleep(pause).await;
        }
    }
}
