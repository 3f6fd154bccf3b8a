//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `AttachResult`")]
pub type Attached = crate::AttachResult;
#[deprecated(since = "0.2.0", note = "renamed to `ExternalCni`")]
pub type Foreign = crate::ExternalCni;
#[deprecated(since = "0.2.0", note = "renamed to `CniInstall`")]
pub type Install = crate::CniInstall;
#[deprecated(since = "0.2.0", note = "renamed to `MissingPrerequisite`")]
pub type Missing = crate::MissingPrerequisite;
#[deprecated(since = "0.2.0", note = "renamed to `VxlanOptions`")]
pub type Tunnel = crate::VxlanOptions;
