//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `NetnsTestbed`")]
pub type Ground = crate::NetnsTestbed;

#[deprecated(since = "0.2.0", note = "renamed to `LoadRecord`")]
pub type Record = crate::LoadRecord;

#[deprecated(since = "0.2.0", note = "renamed to `NetNamespace`")]
pub type Space = crate::NetNamespace;

#[deprecated(since = "0.2.0", note = "renamed to `KubectlProcess`")]
pub type Watching = crate::KubectlProcess;
