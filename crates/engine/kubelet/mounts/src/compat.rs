//! Deprecated items that take kube's types.

#![allow(deprecated)]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use engenho_apimachinery::quantity::amounts::Amounts;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Secret;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::{VolumeError, VolumeEvent, VolumesSetup, local_path, secret_references};

/// The fields of [`VolumesSetup`], with kube's client.
#[deprecated(since = "0.3.0", note = "use `VolumesSetup`")]
#[allow(missing_docs)]
pub struct VolumesOptions {
    pub dir: PathBuf,
    pub client: kube::Client,
    pub node_name: String,
    pub allocatable: Amounts,
    pub events: mpsc::Sender<VolumeEvent>,
}

impl From<VolumesOptions> for VolumesSetup {
    fn from(old: VolumesOptions) -> Self {
        Self::new(old.dir, old.client, old.node_name, old.allocatable, old.events)
    }
}

impl From<kube::Error> for VolumeError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) if !status.message.is_empty() => Self::Api(status.message),
            other => Self::Api(other.to_string()),
        }
    }
}

#[deprecated(since = "0.3.0", note = "use `resolve_values`")]
#[allow(missing_docs, clippy::missing_errors_doc)]
pub async fn resolve(client: &kube::Client, secret: Arc<Secret>) -> Result<Arc<Secret>, VolumeError> {
    secret_references::resolve_values(&client.clone().into(), secret).await
}

#[deprecated(since = "0.3.0", note = "use `run_reclaimer`")]
#[allow(missing_docs, clippy::missing_errors_doc)]
pub fn reclaim(dir: &Path, client: kube::Client, stop: CancellationToken) -> BoxFuture<'_, Result<(), VolumeError>> {
    reclaim_and_report(dir, Vec::new(), client, Box::new(drop), stop)
}

#[deprecated(since = "0.3.0", note = "use `run_reclaimer`")]
#[allow(missing_docs, clippy::missing_errors_doc)]
pub fn reclaim_and_report(
    dir: &Path,
    roots: Vec<PathBuf>,
    client: kube::Client,
    report: Box<dyn Fn(Vec<String>) + Send + Sync>,
    stop: CancellationToken,
) -> BoxFuture<'_, Result<(), VolumeError>> {
    crate::run_reclaimer(dir, roots, client.into(), report, stop)
}

impl local_path::Restorer {
    #[deprecated(since = "0.3.0", note = "use `on_node`")]
    #[allow(missing_docs)]
    pub fn new(inventory: local_path::Inventory, client: kube::Client, node_name: &str) -> Self {
        Self::on_node(inventory, client.into(), node_name)
    }
}
