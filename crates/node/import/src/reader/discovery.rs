//! API discovery, the survey of a cluster, and the check of permissions.

use std::time::Duration;

use anyhow::Context;
use engenho_import_plan::{Distribution, Resource, Source, Survey};
use futures_util::{StreamExt, stream};
use serde_json::Value;

use super::{ReadError, Reader, RetryPolicy, list};

const CONCURRENT_REQUESTS: usize = 8;
/// Time for the configurations of all kubelets together.
const KUBELETS_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of forbidden resources that an error names.
const NAMES_MAX: usize = 8;

impl Reader {
    /// Returns the version and the resources of the cluster.
    ///
    /// Only an aggregated API may be unavailable. Any other failure is an error, because objects would be left behind.
    pub async fn discover(&self) -> anyhow::Result<Source> {
        self.discover_groups(&|_| true).await
    }

    /// Like [`Self::discover`], for the core group and some others.
    pub(crate) async fn discover_groups(&self, is_wanted: &(dyn Fn(&str) -> bool + Sync)) -> anyhow::Result<Source> {
        let groups = self.json("/apis").await?;
        let mut versions = vec![("", "v1")];
        for group in groups["groups"].as_array().context("/apis lists no API groups")? {
            let name = group["name"].as_str().context("an API group has no name")?;
            let mut served = Vec::from_iter(elements(&group["versions"]).filter_map(|entry| entry["version"].as_str()));
            served.sort_by_key(|version| group["preferredVersion"]["version"] != *version);
            versions.extend(
                served
                    .into_iter()
                    .filter(|_| is_wanted(name))
                    .map(|version| (name, version)),
            );
        }
        let mut source = Source {
            version: self.version.clone(),
            ..Source::default()
        };
        let mut documents = stream::iter(versions)
            .map(async |(group, version)| (group, version, self.resource_list(group, version).await))
            .buffered(CONCURRENT_REQUESTS);
        while let Some((group, version, document)) = documents.next().await {
            match document? {
                Some(document) => source
                    .resources
                    .extend(elements(&document["resources"]).filter_map(|entry| listable(group, version, entry))),
                None => source.unavailable.push(format!("{group}/{version}")),
            }
        }
        Ok(source)
    }

    /// Returns the APIResourceList of a group version, or `None` for an aggregated API that is down.
    async fn resource_list(&self, group: &str, version: &str) -> anyhow::Result<Option<Value>> {
        let path = list::prefix(group, version);
        if let Ok(document @ Value::Object(_)) = self.get(&path, RetryPolicy::ONCE).await.map(|body| parse(&body)) {
            return Ok(Some(document));
        }
        let api_service = format!("/apis/apiregistration.k8s.io/v1/apiservices/{version}.{group}");
        match self.get(&api_service, RetryPolicy::PERSISTENT).await {
            Ok(body) if parse(&body)["spec"]["service"].is_object() => Ok(None),
            Err(error @ ReadError::Status { code: 403, .. }) => Err(self.explain("apiservices", &error)),
            _ => self.json(&path).await.map(Some),
        }
    }

    /// Reads the objects on which the rules for all others depend.
    pub(crate) async fn survey(&self, source: Source) -> anyhow::Result<Survey> {
        let mut survey = Survey::new(source).with_dns_check(engenho_dns::review_coredns);
        for read in survey.reads() {
            let mut list = self.list(&read.resource, read.namespace);
            while let Some(object) = list.next().await? {
                survey.observe(&read.resource, &object);
            }
        }
        // Older releases lack this path, and only administrators may read it. The report says if the domain is unknown.
        if survey.distribution() == Distribution::Engenho
            && let Ok(facts) = self.get(engenho_import_target::PATH, RetryPolicy::ONCE).await
            && let Some(domain) = parse(&facts)["domain"].as_str()
        {
            survey.observe_domain(domain);
        }
        Ok(survey)
    }

    /// Adds the configuration of each kubelet that shows it in time. The report names the others.
    pub(crate) async fn survey_kubelets(&self, survey: &mut Survey) {
        let configs = stream::iter(survey.node_names())
            .map(async |node| {
                let path = format!("/api/v1/nodes/{node}/proxy/configz");
                (node, self.get(&path, RetryPolicy::BRIEF).await)
            })
            .buffer_unordered(CONCURRENT_REQUESTS)
            .take_until(tokio::time::sleep(KUBELETS_TIMEOUT));
        let mut configs = std::pin::pin!(configs);
        while let Some((node, body)) = configs.next().await {
            if let Ok(body) = body {
                survey.observe_kubelet(&node, &parse(&body));
            }
        }
    }

    /// Fails with the names of the resources that the user may not list. An access review would need a POST.
    pub async fn check_access(&self, resources: &[Resource]) -> anyhow::Result<()> {
        let mut probes = stream::iter(resources)
            .map(async |resource| {
                let path = format!("{}?limit=1", list::path(resource, None));
                (resource, self.get(&path, RetryPolicy::PERSISTENT).await.err())
            })
            .buffered(CONCURRENT_REQUESTS);
        let (mut forbidden, mut refusal) = (Vec::new(), None);
        while let Some((resource, error)) = probes.next().await {
            match error {
                Some(ReadError::Status { code: 403, .. }) => {
                    forbidden.push(resource.name());
                    refusal = error;
                }
                Some(error) => return Err(self.explain(&resource.name(), &error)),
                None => {}
            }
        }
        if forbidden.len() > NAMES_MAX {
            let omitted = forbidden.split_off(NAMES_MAX);
            forbidden.push(format!("and {} more", omitted.len()));
        }
        refusal.map_or(Ok(()), |error| Err(self.explain(&forbidden.join(", "), &error)))
    }
}

/// Returns null for invalid JSON.
fn parse(body: &[u8]) -> Value {
    serde_json::from_slice(body).unwrap_or_default()
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn listable(group: &str, version: &str, entry: &Value) -> Option<Resource> {
    elements(&entry["verbs"]).find(|verb| *verb == "list")?;
    Some(Resource {
        group: group.to_owned(),
        version: version.to_owned(),
        plural: entry["name"].as_str().filter(|name| !name.contains('/'))?.to_owned(),
        kind: entry["kind"].as_str()?.to_owned(),
        namespaced: entry["namespaced"] == true,
    })
}
