//! Reads and writes of one reconcile.

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_apiserver::object;
use engenho_controller_runtime::{ControlError, Delete, EventKind, Key, Requeue, controller_of};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use serde_json::{Value, json};

use super::{Charts, chart_of};
use crate::api::{self, CHARTS, Chart, GROUP, SYSTEM};
use crate::status::{Report, State};
use crate::{approval, job, release};

type Result<T> = std::result::Result<T, ControlError>;

/// The objects of one chart. A missing object is null.
pub(crate) struct Objects<'a> {
    pub charts: &'a Charts,
    pub key: &'a Key,
}

impl Objects<'_> {
    /// Reads an object, and reconciles the chart again when it changes.
    pub(crate) fn read(&self, storage_key: &str) -> Result<Value> {
        self.charts.triggers.add(self.key, storage_key);
        Ok(self.charts.server.get(storage_key)?.unwrap_or_default())
    }

    pub(crate) fn job(&self, namespace: &str) -> Result<Value> {
        for name in job::names(self.key, namespace) {
            let job = self.read(&storage_key::namespaced(storage_key::JOBS, namespace, &name))?;
            if job::belongs_to(&job, self.key) {
                return Ok(job);
            }
        }
        Ok(Value::Null)
    }

    pub(crate) fn pods_of(&self, job: &Value) -> Vec<Arc<Pod>> {
        self.charts.context.cache.owned(object::uid(job))
    }

    /// Returns whether a pod of the chart, also of a deleted Job, is in one of these phases.
    pub(crate) fn has_pod(&self, namespace: &str, phases: &[&str]) -> bool {
        self.charts
            .context
            .cache
            .in_namespace::<Pod>(namespace)
            .iter()
            .any(|pod| {
                let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
                chart_of(pod).as_ref() == Some(self.key)
                    && controller_of(&pod.metadata).is_some()
                    && phases.contains(&phase.unwrap_or("Pending"))
            })
    }

    /// Returns Helm's latest record of the release.
    pub(crate) fn release(&self, chart: Chart<'_>) -> Result<Value> {
        let folder = storage_key::object("", &format!("{}s", chart.driver()), Some(chart.target_namespace()), "");
        let prefix = format!("{folder}{}{}", release::NAME_PREFIX, self.key.name);
        self.charts.triggers.add(self.key, &prefix);
        let stored = self.charts.server.storage().list(&format!("{prefix}.v"))?.kvs;
        let records = stored
            .iter()
            .filter_map(|kv| release::parse_name(str::from_utf8(&kv.key[folder.len()..]).ok()?));
        match records.filter(|(name, _)| *name == &*self.key.name).max() {
            Some((_, revision)) => self.read(&format!("{prefix}.v{revision}")),
            None => Ok(Value::Null),
        }
    }

    /// Returns the other HelmCharts for the same release.
    pub(crate) fn rivals(&self, chart: Chart<'_>) -> Result<Vec<Value>> {
        let mut rivals = Vec::new();
        for other in api::charts_named(&self.charts.server, &self.key.name)? {
            let key = api::key_of(&other);
            if key != *self.key && Chart(&other).target_namespace() == chart.target_namespace() {
                let other = self.read(&format!("{CHARTS}{key}"))?;
                if approval::is_in_force(&self.charts.server, Chart(&other))? {
                    rivals.push(other);
                }
            }
        }
        Ok(rivals)
    }

    async fn delete(&self, collection: &str, derived: &Value) -> Result<()> {
        if !job::belongs_to(derived, self.key) || object::is_terminating(derived) {
            return Ok(());
        }
        self.charts
            .client
            .delete(&format!("{collection}/{}", object::name(derived)), object::uid(derived))
            .await
    }

    pub(crate) async fn delete_job(&self, job: &Value) -> Result<()> {
        self.delete(
            &format!("/apis/batch/v1/namespaces/{}/jobs", object::namespace(job)),
            job,
        )
        .await
    }

    /// Deletes the rights and the inputs of a run.
    pub(crate) async fn revoke(&self, namespace: &str) -> Result<()> {
        let (client, name) = (&self.charts.client, job::account(self.key));
        let core = |plural| {
            (
                storage_key::object("", plural, Some(namespace), &name),
                format!("/api/v1/namespaces/{namespace}/{plural}"),
            )
        };
        let bindings = (
            storage_key::cluster_scoped(storage_key::CLUSTER_ROLE_BINDINGS, &name),
            job::BINDINGS.to_owned(),
        );
        for (prefix, collection) in [bindings, core("serviceaccounts"), core("secrets")] {
            for derived in client.stored(&prefix)? {
                self.delete(&collection, &derived).await?;
            }
        }
        Ok(())
    }

    /// Deletes the Job and all that it needs. Returns false, and interrupts nothing, while Helm runs.
    pub(crate) async fn clean_up(&self, namespace: &str) -> Result<bool> {
        if self.has_pod(namespace, &["Running"]) {
            return Ok(false);
        }
        self.delete_job(&self.job(namespace)?).await?;
        self.revoke(namespace).await?;
        Ok(true)
    }

    /// Deletes an approval, unless admission has written it again.
    pub(crate) async fn delete_approval(&self, secret: &Value) -> Result<()> {
        let how = Delete {
            resource_version: Some(object::resource_version(secret)),
            ..Delete::default()
        };
        let path = format!("/api/v1/namespaces/{SYSTEM}/secrets/{}", object::name(secret));
        self.charts.client.delete_how(&path, &how).await
    }

    fn path(&self) -> String {
        format!(
            "/apis/{GROUP}/v1/namespaces/{}/helmcharts/{}",
            self.key.namespace, self.key.name
        )
    }

    /// Changes the finalizers. Returns whether it wrote, which starts another reconcile.
    pub(crate) async fn set_finalizers(&self, chart: Chart<'_>, add: Option<&str>, remove: &[&str]) -> Result<bool> {
        let mut wanted = Vec::from_iter(object::finalizers(chart.0).filter(|name| !remove.contains(name)));
        wanted.extend(add.filter(|name| !wanted.contains(name)));
        if object::finalizers(chart.0).eq(wanted.iter().copied()) {
            return Ok(false);
        }
        let patch = json!({"metadata": {"resourceVersion": object::resource_version(chart.0), "finalizers": wanted}});
        self.charts.client.merge(&self.path(), &patch).await.map(|_| true)
    }

    /// Writes the status and an Event, if the status differs.
    pub(crate) async fn report(&self, chart: Chart<'_>, job: &Value, report: Report) -> Result<Requeue> {
        let status = report.status(chart.0, job, self.charts.context.now_unix_ms());
        if status != chart.0["status"] {
            let mut updated = chart.0.clone();
            updated["status"] = status;
            self.charts
                .client
                .replace(&format!("{}/status", self.path()), &updated)
                .await?;
            self.record(chart, report);
        }
        Ok(Requeue::OnChange)
    }

    pub(crate) fn record(&self, chart: Chart<'_>, report: Report) {
        let subject = ObjectReference {
            api_version: Some(format!("{GROUP}/v1")),
            kind: Some("HelmChart".to_owned()),
            namespace: Some(self.key.namespace.to_string()),
            name: Some(self.key.name.to_string()),
            uid: Some(object::uid(chart.0).to_owned()),
            ..ObjectReference::default()
        };
        let kind = if report.state == State::Failed {
            EventKind::Warning
        } else {
            EventKind::Normal
        };
        self.charts
            .recorder
            .record(subject, kind, report.reason, report.message);
    }
}
