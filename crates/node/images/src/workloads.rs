//! The images that the cluster's workloads name. They are listed only when a command is about to remove
//! an image that no registry is known to have.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use engenho_apiserver::{Identity, roles};
use engenho_client::read_body;
use engenho_content::Reference;
use engenho_member::api::ApiRouter;
use serde::Deserialize;
use tokio::time::timeout;

const COLLECTIONS: [&str; 8] = [
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/statefulsets",
    "/apis/apps/v1/daemonsets",
    "/apis/apps/v1/replicasets",
    "/apis/batch/v1/cronjobs",
    "/apis/batch/v1/jobs",
    "/api/v1/replicationcontrollers",
    "/api/v1/pods",
];
const PAGE_OBJECTS: usize = 32;
/// Enough for a page of objects of the maximum size.
const PAGE_BYTES_MAX: usize = PAGE_OBJECTS * (3 << 20);
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

type Filter<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// Reads the workloads from the API.
#[derive(Default)]
pub(crate) struct ClusterWorkloads {
    /// Unset until the member serves the API.
    pub router: OnceLock<Weak<ApiRouter>>,
}

impl ClusterWorkloads {
    /// Returns those of the fully qualified `candidates` that a workload names now, or all if the list fails.
    pub(crate) async fn needed_among(&self, candidates: BTreeSet<String>) -> BTreeSet<String> {
        let qualify = |text: &str| text.parse::<Reference>().ok().map(|reference| reference.to_string());
        let is_candidate = |text: &str| qualify(text).is_some_and(|reference| candidates.contains(&reference));
        let listed = self.list_in_time(&is_candidate).await;
        match listed {
            Some(named) => named.iter().filter_map(|text| qualify(text)).collect(),
            None => candidates,
        }
    }

    async fn list_in_time(&self, is_wanted: Filter<'_>) -> Option<BTreeSet<String>> {
        let listed = timeout(LIST_TIMEOUT, self.list(is_wanted)).await;
        let listed = listed.unwrap_or_else(|late| Err(late.into())).inspect_err(|error| {
            tracing::warn!(error = %format!("{error:#}"), "failed to list workloads; keeping imported images");
        });
        listed.ok()
    }

    async fn list(&self, is_wanted: Filter<'_>) -> Result<BTreeSet<String>> {
        let router = self.router.get().and_then(Weak::upgrade);
        let router = router.context("the API is not available yet")?;
        let mut references = BTreeSet::new();
        for collection in COLLECTIONS {
            let mut token = String::new();
            loop {
                let page = timeout(PAGE_TIMEOUT, self.page(&router, collection, &token)).await;
                let page = page.unwrap_or_else(|late| Err(late.into()));
                let page = page.with_context(|| format!("failed to list {collection}"))?;
                let mut named = BTreeSet::new();
                page.items
                    .into_iter()
                    .flatten()
                    .for_each(|item| item.collect(&mut named));
                references.extend(named.into_iter().filter(|text| is_wanted(text)));
                token = page.metadata.r#continue.unwrap_or_default();
                if token.is_empty() {
                    break;
                }
            }
        }
        Ok(references)
    }

    async fn page(&self, router: &Arc<ApiRouter>, collection: &str, token: &str) -> Result<Page> {
        let token: String = form_urlencoded::byte_serialize(token.as_bytes()).collect();
        let request = http::Request::get(format!("{collection}?limit={PAGE_OBJECTS}&continue={token}"));
        let request = request
            .header(http::header::ACCEPT, "application/json")
            .body(Bytes::new())?;
        let reader = Identity {
            user: roles::NETWORK.into(),
            ..Identity::default()
        };
        let client = Arc::clone(router).client(reader);
        let response = client.send(request).await?;
        ensure!(response.status().is_success(), "status {}", response.status());
        let content = read_body(response.into_body(), PAGE_BYTES_MAX).await?;
        Ok(serde_json::from_slice(&content)?)
    }
}

#[derive(Deserialize)]
struct Page {
    metadata: ListMeta,
    items: Option<Vec<Object>>,
}

#[derive(Deserialize)]
struct ListMeta {
    r#continue: Option<String>,
}

/// A pod, a workload or a template, reduced to the fields that lead to images. A page of whole typed objects can
/// exceed a small member's memory.
#[derive(Deserialize)]
struct Object {
    spec: Option<Spec>,
    status: Option<Status>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    template: Option<Box<Object>>,
    job_template: Option<Box<Object>>,
    containers: Option<Vec<Container>>,
    init_containers: Option<Vec<Container>>,
    ephemeral_containers: Option<Vec<Container>>,
    volumes: Option<Vec<Volume>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    phase: Option<String>,
    completion_time: Option<String>,
}

#[derive(Deserialize)]
struct Container {
    image: Option<String>,
}

#[derive(Deserialize)]
struct Volume {
    image: Option<ImageVolume>,
}

#[derive(Deserialize)]
struct ImageVolume {
    reference: Option<String>,
}

impl Object {
    /// Adds the object's images, unless it is a finished Pod or a completed Job.
    fn collect(self, into: &mut BTreeSet<String>) {
        let is_finished = self.status.is_some_and(|status| {
            status.completion_time.is_some() || matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
        });
        let Some(spec) = self.spec.filter(|_| !is_finished) else {
            return;
        };
        let containers = [spec.containers, spec.init_containers, spec.ephemeral_containers];
        into.extend(
            containers
                .into_iter()
                .flatten()
                .flatten()
                .filter_map(|container| container.image),
        );
        into.extend(
            spec.volumes
                .into_iter()
                .flatten()
                .filter_map(|volume| volume.image?.reference),
        );
        for template in [spec.template, spec.job_template].into_iter().flatten() {
            template.collect(into);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
        let mut found = BTreeSet::new();
        for item in serde_json::from_value::<Vec<Object>>(items).unwrap() {
            item.collect(&mut found);
        }
        assert_eq!(Vec::from_iter(found), ["init", "nightly", "scaled-to-zero", "volume"]);
    }
}
