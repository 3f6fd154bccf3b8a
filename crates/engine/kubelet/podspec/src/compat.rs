//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `AdmissionError`")]
pub type Refusal = crate::AdmissionError;

#[deprecated(since = "0.2.0", note = "renamed to `InsufficientResource`")]
pub type Shortage = crate::InsufficientResource;

#[deprecated(since = "0.2.0", note = "renamed to `WarningEvent`")]
pub type Notice = crate::WarningEvent;

#[deprecated(since = "0.2.0", note = "renamed to `ResourceAllocation`")]
pub type Granted = crate::resize::ResourceAllocation;

#[deprecated(since = "0.2.0", note = "renamed to `pods_to_preempt`")]
pub use crate::pods_to_preempt as make_room;

#[deprecated(since = "0.2.0", note = "renamed to `KUBELET_CONDITIONS`")]
pub use crate::status::KUBELET_CONDITIONS as OWN;
