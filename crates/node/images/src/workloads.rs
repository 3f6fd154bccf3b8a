//! The images that the cluster's workloads name. They are listed only when garbage collection is about to remove an
//! image that no registry is known to have.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use engenho_apiserver::{Identity, roles};
use engenho_client::{Client, Kind};
use engenho_content::{Images, Workloads};
use engenho_member::api::ApiRouter;
use futures_util::future::BoxFuture;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Pod, PodSpec, ReplicationController};
use revoada::Member;
use tokio::time::timeout;

const PAGE_OBJECTS: u32 = 32;
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a result is reused, so that one run of garbage collection lists once.
const FRESH_FOR: Duration = Duration::from_secs(5);

type References = Option<Arc<BTreeSet<String>>>;

/// Reads the workloads from the API.
pub(crate) struct ClusterWorkloads {
    member: Member,
    /// Unset until the member serves the API.
    pub router: OnceLock<Weak<ApiRouter>>,
    last: tokio::sync::Mutex<Option<(Instant, References)>>,
}

impl ClusterWorkloads {
    pub fn new(member: Member) -> Self {
        Self {
            member,
            router: OnceLock::new(),
            last: tokio::sync::Mutex::default(),
        }
    }

    async fn list(&self, images: &Images) -> Result<BTreeSet<String>> {
        let router = self.router.get().and_then(Weak::upgrade);
        let router = router.context("the API is not available yet")?;
        let client = router.client(Identity {
            user: roles::NETWORK.into(),
            // Below this format level, the leader may not have created the role.
            groups: Vec::from_iter((!self.member.records_access()).then(|| "system:masters".into())),
            ..Identity::default()
        });
        let mut scan = Scan {
            client,
            images,
            references: BTreeSet::new(),
        };
        scan.add(of_deployment).await?;
        scan.add(|set: &StatefulSet| set.spec.as_ref()?.template.spec.as_ref())
            .await?;
        scan.add(|set: &DaemonSet| set.spec.as_ref()?.template.spec.as_ref())
            .await?;
        scan.add(|set: &ReplicaSet| set.spec.as_ref()?.template.as_ref()?.spec.as_ref())
            .await?;
        scan.add(of_cron_job).await?;
        scan.add(of_job).await?;
        scan.add(|set: &ReplicationController| set.spec.as_ref()?.template.as_ref()?.spec.as_ref())
            .await?;
        scan.add(of_pod).await?;
        Ok(scan.references)
    }
}

impl Workloads for ClusterWorkloads {
    fn references<'a>(&'a self, images: &'a Images) -> BoxFuture<'a, References> {
        Box::pin(async move {
            let mut last = self.last.lock().await;
            if let Some((_, references)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
                return references.clone();
            }
            let listed = timeout(LIST_TIMEOUT, self.list(images)).await;
            let listed = listed.unwrap_or_else(|late| Err(late.into())).inspect_err(|error| {
                tracing::warn!(error = %format!("{error:#}"), "failed to list workloads; keeping imported images");
            });
            let references = listed.ok().map(Arc::new);
            *last = Some((Instant::now(), references.clone()));
            references
        })
    }
}

/// The references to stored images that were found so far.
struct Scan<'a> {
    client: Client,
    images: &'a Images,
    references: BTreeSet<String>,
}

impl Scan<'_> {
    /// Adds the references of all objects of one kind.
    async fn add<T: Kind>(&mut self, pod_spec: fn(&T) -> Option<&PodSpec>) -> Result<()> {
        let objects = self.client.all::<T>();
        let mut next = Some(String::new());
        while let Some(token) = next {
            let failed = || format!("failed to list {}", T::URL_PATH_SEGMENT);
            let listed = timeout(PAGE_TIMEOUT, objects.page(PAGE_OBJECTS, &token)).await;
            let page;
            (page, next) = listed.with_context(failed)?.with_context(failed)?;
            self.add_specs(&Vec::from_iter(page.iter().filter_map(pod_spec)));
        }
        Ok(())
    }

    fn add_specs(&mut self, specs: &[&PodSpec]) {
        let mut named = BTreeSet::new();
        named.extend(specs.iter().copied().flat_map(images_of));
        named.retain(|text| self.images.find_named(text).is_some());
        self.references.extend(named.into_iter().cloned());
    }
}

fn images_of(spec: &PodSpec) -> impl Iterator<Item = &String> {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let ephemeral = spec.ephemeral_containers.iter().flatten();
    let volumes = spec.volumes.iter().flatten();
    containers
        .flat_map(|container| &container.image)
        .chain(ephemeral.flat_map(|container| &container.image))
        .chain(volumes.filter_map(|volume| volume.image.as_ref()?.reference.as_ref()))
}

fn of_deployment(deployment: &Deployment) -> Option<&PodSpec> {
    deployment.spec.as_ref()?.template.spec.as_ref()
}

fn of_cron_job(job: &CronJob) -> Option<&PodSpec> {
    job.spec.job_template.spec.as_ref()?.template.spec.as_ref()
}

/// Returns `None` for a completed Job.
fn of_job(job: &Job) -> Option<&PodSpec> {
    let completed = job.status.as_ref().and_then(|status| status.completion_time.as_ref());
    job.spec
        .as_ref()
        .filter(|_| completed.is_none())?
        .template
        .spec
        .as_ref()
}

/// Returns `None` for a finished Pod.
fn of_pod(pod: &Pod) -> Option<&PodSpec> {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    pod.spec
        .as_ref()
        .filter(|_| !matches!(phase, Some("Succeeded" | "Failed")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn named<T: Kind>(pod_spec: fn(&T) -> Option<&PodSpec>, object: &serde_json::Value) -> Vec<String> {
        let object = T::from_json(object.to_string().as_bytes()).unwrap();
        pod_spec(&object).into_iter().flat_map(images_of).cloned().collect()
    }

    #[test]
    fn images_are_found_in_every_kind_of_template() {
        let pod = |image: &str| json!({"containers": [{"name": "c", "image": image}]});
        let items = json!([
            {"spec": {"replicas": 0, "template": {"spec": pod("scaled-to-zero")}}, "status": {}},
            {"spec": {"jobTemplate": {"spec": {"template": {"spec": pod("nightly")}}}}},
            {"spec": {"initContainers": [{"image": "init"}], "containers": null,
                "volumes": [{"emptyDir": {}}, {"image": {"reference": "volume"}}]}, "status": {"phase": "Pending"}},
            {"spec": pod("finished-pod"), "status": {"phase": "Succeeded"}},
            {"spec": {"template": {"spec": pod("finished-job")}}, "status": {"completionTime": "2025-01-01T00:00:00Z"}},
        ]);
        let found = [
            named(of_deployment, &items[0]),
            named(of_cron_job, &items[1]),
            named(of_pod, &items[2]),
            named(of_pod, &items[3]),
            named(of_job, &items[4]),
        ];
        assert_eq!(found.concat(), ["scaled-to-zero", "nightly", "init", "volume"]);
    }
}
