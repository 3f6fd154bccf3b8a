//! Deprecated aliases of renamed and replaced public items.

#![allow(deprecated)]

use std::path::PathBuf;
use std::sync::Arc;

use crate::{KubeletSetup, Tuning};

/// The first fields of [`KubeletSetup`], with kube's client.
#[deprecated(since = "0.3.0", note = "use `KubeletSetup`")]
#[allow(missing_docs)]
pub struct KubeletOptions {
    pub client: kube::Client,
    pub runtime: Arc<dyn engenho_cri::Runtime>,
    pub settings: engenho_podspec::NodeSettings,
    pub dir: PathBuf,
    pub static_pods: Option<PathBuf>,
    pub log_links: Option<PathBuf>,
    pub tuning: Tuning,
    pub stop: tokio_util::sync::CancellationToken,
}

impl From<KubeletOptions> for KubeletSetup {
    fn from(old: KubeletOptions) -> Self {
        Self {
            static_pods: old.static_pods,
            log_links: old.log_links,
            tuning: old.tuning,
            ..Self::new(old.client, old.runtime, old.settings, old.dir, old.stop)
        }
    }
}

#[deprecated(since = "0.2.0", note = "renamed to `Kubelet`")]
pub type Agent = crate::Kubelet;

#[deprecated(since = "0.2.0", note = "renamed to `KubeletError`")]
pub type AgentError = crate::KubeletError;

#[deprecated(since = "0.2.0", note = "renamed to `KubeletHandle`")]
pub type AgentHandle = crate::KubeletHandle;

#[deprecated(since = "0.2.0", note = "use `KubeletSetup`")]
pub type AgentOptions = KubeletOptions;

#[deprecated(since = "0.2.0", note = "renamed to `ThresholdValue`")]
pub type Least = crate::ThresholdValue;

#[deprecated(since = "0.2.0", note = "renamed to `ImageGcPolicy`")]
pub type Marks = crate::ImageGcPolicy;

#[deprecated(since = "0.2.0", note = "renamed to `NodeStatusReport`")]
pub type NodeFacts = crate::NodeStatusReport;

#[deprecated(since = "0.2.0", note = "renamed to `LogRotation`")]
pub type Rotation = crate::LogRotation;

#[deprecated(since = "0.2.0", note = "renamed to `SoftThreshold`")]
pub type Soft = crate::SoftThreshold;
