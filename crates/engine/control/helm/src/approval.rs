//! Approvals: the digests of a chart's inputs, as users with enough rights wrote them.
//!
//! Admission commits an approval in the transaction of the write that it covers. It is a Secret in kube-system, so tenants
//! can neither forge nor replay it, and digests of passwords are encrypted at rest.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Status, object};
use engenho_catalog::Catalog;
use engenho_controller_runtime::{Key, times};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::{Chart, SYSTEM};
use crate::job;

/// Storage key prefix, which `NAMESPACE.NAME` follows.
pub(crate) const PREFIX: &str = storage_key::HELM_APPROVALS;
/// The Secret's data key, which is the version of the format.
const VERSION: &str = "v1";

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Approval {
    pub chart: Option<String>,
    /// `None` approves that there is no HelmChartConfig.
    pub config: Option<String>,
    /// True for an imported chart whose inputs were approved without a change.
    pub adopts: bool,
    /// By [`Reference::id`](crate::inputs::Reference::id). A missing value has the digest of null.
    pub references: BTreeMap<String, String>,
}

pub(crate) fn storage_key(chart: &Key) -> String {
    format!("{PREFIX}{}.{}", chart.namespace, chart.name)
}

pub(crate) fn chart_of(storage_key: &str) -> Option<Key> {
    let (namespace, name) = storage_key.strip_prefix(PREFIX)?.split_once('.')?;
    Some(Key::new(namespace, name))
}

pub(crate) fn digest(mut value: Value) -> String {
    value.sort_all_objects();
    blake3::hash(value.to_string().as_bytes()).to_string()
}

pub(crate) fn chart_digest(chart: Chart<'_>) -> String {
    digest(json!([chart.spec(), chart.service_account()]))
}

pub(crate) fn config_digest(config: &Value, by_admin: bool) -> String {
    digest(json!([config["spec"], by_admin]))
}

impl Approval {
    /// Reads an approval. A missing or damaged Secret approves nothing.
    pub(crate) fn decode(secret: &Value) -> Self {
        let bytes = STANDARD.decode(text(&secret["data"][VERSION])).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    pub(crate) fn covers_chart(&self, chart: Chart<'_>) -> bool {
        self.chart == Some(chart_digest(chart))
    }

    pub(crate) fn covers_config(&self, chart: Chart<'_>, config: &Value) -> bool {
        let is = |by_admin| self.config == Some(config_digest(config, by_admin));
        match config {
            Value::Null => self.config.is_none() || chart.service_account().is_some(),
            _ => is(true) || chart.service_account().is_some() && is(false),
        }
    }

    /// Returns the write of this approval over `secret`, which is null if there is none yet.
    pub(crate) fn write(&self, server: &Loopback, chart: &Key, mut secret: Value) -> Result<TxnExtras, Status> {
        let (key, revision) = (
            storage_key(chart),
            object::resource_version(&secret).parse().unwrap_or(0),
        );
        if secret.is_null() {
            let mut metadata = job::metadata(chart, key.rsplit('/').next().unwrap_or_default());
            metadata["namespace"] = SYSTEM.into();
            metadata["uid"] = server.random_uid().into();
            metadata["creationTimestamp"] = times::text(server.now_unix_ms()).into();
            secret = json!({"metadata": metadata, "type": "helm.engenho.io/approval"});
        }
        secret["data"] = json!({VERSION: STANDARD.encode(json!(self).to_string())});
        let secrets = Catalog::for_version(server.options().features.version())
            .resource("", "v1", "secrets")
            .ok_or_else(Status::no_such_resource)?;
        let put = server
            .storage()
            .put(secrets, &key, &object::encode(&secret, "Secret", "v1"))?;
        let mut extras = TxnExtras::default();
        extras.replace(put, key, revision);
        Ok(extras)
    }
}

/// Returns whether the controller runs Helm for this chart.
pub(crate) fn is_in_force(server: &Loopback, chart: Chart<'_>) -> Result<bool, Status> {
    let secret = server
        .get(&storage_key(&crate::api::key_of(chart.0)))?
        .unwrap_or_default();
    Ok(chart.is_managed() && Approval::decode(&secret).covers_chart(chart))
}
