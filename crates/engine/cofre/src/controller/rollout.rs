//! Rollout of a workload when a value of one of its Secrets changes.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::time;
use engenho_controller_runtime::{ControlError, Key, Kind};
use k8s_openapi::api::core::v1::{PodSpec, Secret};
use serde_json::json;

use super::{Cofre, REVISION};
use crate::reference::{self, annotation};

/// A workload opts in by setting this annotation to `true`.
const ROLLOUT: &str = "cofre.engenho.io/rollout";
/// The revisions of the workload's Secrets when they were last seen, as JSON. Seeing one for the first time is no change.
const OBSERVED: &str = "cofre.engenho.io/observed";
/// The annotation of the pod template that causes the rollout.
const RESTARTED_AT: &str = "cofre.engenho.io/restarted-at";

pub(crate) fn is_enabled<T: Kind>(workload: &T) -> bool {
    annotation(workload.metadata(), ROLLOUT) == "true"
}

/// Returns the Secrets in the environment and volumes of a pod spec.
fn secret_names(spec: &PodSpec) -> BTreeSet<&String> {
    let mut names = BTreeSet::new();
    for container in spec.init_containers.iter().flatten().chain(&spec.containers) {
        let variables = container.env.iter().flatten();
        names.extend(
            variables.filter_map(|variable| Some(&variable.value_from.as_ref()?.secret_key_ref.as_ref()?.name)),
        );
        let sources = container.env_from.iter().flatten();
        names.extend(sources.filter_map(|source| Some(&source.secret_ref.as_ref()?.name)));
    }
    for volume in spec.volumes.iter().flatten() {
        names.extend(volume.secret.iter().flat_map(|secret| &secret.secret_name));
        let sources = volume
            .projected
            .iter()
            .flat_map(|projected| projected.sources.iter().flatten());
        names.extend(sources.filter_map(|source| Some(&source.secret.as_ref()?.name)));
    }
    names
}

impl Cofre {
    /// `revisions` caches the revision of each Secret, which many workloads may use.
    pub(super) async fn roll_out<T: Kind>(
        &self,
        namespace: &str,
        revisions: &mut BTreeMap<String, Option<String>>,
        pod_spec: fn(&T) -> Option<&PodSpec>,
    ) -> Result<(), ControlError> {
        for workload in self.context.cache.in_namespace::<T>(namespace) {
            if !is_enabled(&*workload) {
                continue;
            }
            let before: BTreeMap<String, String> =
                serde_json::from_str(annotation(workload.metadata(), OBSERVED)).unwrap_or_default();
            let mut now = BTreeMap::new();
            for name in pod_spec(&workload).map(secret_names).unwrap_or_default() {
                if !revisions.contains_key(name) {
                    revisions.insert(name.to_owned(), self.revision(namespace, name).await?);
                }
                tokio::task::consume_budget().await;
                let revision = revisions[name].clone().or_else(|| before.get(name).cloned());
                now.extend(revision.map(|revision| (name.to_owned(), revision)));
            }
            if now == before {
                continue;
            }
            let version = &workload.metadata().resource_version;
            let mut patch =
                json!({"metadata": {"resourceVersion": version, "annotations": {OBSERVED: json!(now).to_string()}}});
            let changed = now
                .iter()
                .find(|(name, revision)| before.get(*name).is_some_and(|old| old != *revision));
            if changed.is_some() {
                patch["spec"]["template"]["metadata"]["annotations"][RESTARTED_AT] =
                    time::micros(self.context.now_unix_ms()).into();
            }
            self.objects.merge::<T>(&Key::of(&*workload), "", &patch).await?;
            if let Some((name, _)) = changed {
                self.recorder.normal(
                    &*workload,
                    "SecretChanged",
                    format!("Rolling out because a value of Secret {name} changed"),
                );
            }
        }
        Ok(())
    }

    /// Returns `None` if the Secret is missing or has not been resolved yet.
    async fn revision(&self, namespace: &str, name: &str) -> Result<Option<String>, ControlError> {
        self.depend_on(namespace, name);
        Ok(match self.context.cache.get::<Secret>(&Key::new(namespace, name)) {
            Some(secret) if reference::is_enabled(&secret) => {
                Some(annotation(&secret.metadata, REVISION).to_owned()).filter(|revision| !revision.is_empty())
            }
            Some(secret) => Some(
                self.fingerprint(&secret, &secret.data.clone().unwrap_or_default())
                    .await?,
            ),
            None => None,
        })
    }
}
