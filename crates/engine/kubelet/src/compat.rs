//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `Kubelet`")]
pub type Agent = crate::Kubelet;

#[deprecated(since = "0.2.0", note = "renamed to `KubeletError`")]
pub type AgentError = crate::KubeletError;

#[deprecated(since = "0.2.0", note = "renamed to `KubeletHandle`")]
pub type AgentHandle = crate::KubeletHandle;

#[deprecated(since = "0.2.0", note = "renamed to `KubeletOptions`")]
pub type AgentOptions = crate::KubeletOptions;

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
