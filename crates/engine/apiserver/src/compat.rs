//! Deprecated aliases of renamed public items.
#![allow(deprecated)]

#[deprecated(since = "0.2.0", note = "renamed to `Listener`")]
pub type Door = crate::Listener;
#[deprecated(since = "0.2.0", note = "renamed to `ListenerDeps`")]
pub type DoorDeps = crate::ListenerDeps;
#[deprecated(since = "0.2.0", note = "renamed to `ListenerOptions`")]
pub type DoorOptions = crate::ListenerOptions;
#[deprecated(since = "0.2.0", note = "renamed to `ListenerMetrics`")]
pub type DoorMetrics = crate::ListenerMetrics;
#[deprecated(since = "0.2.0", note = "renamed to `AuditLogError`")]
pub type FilesError = crate::AuditLogError;
#[deprecated(since = "0.2.0", note = "renamed to `EncryptionError`")]
pub type SealError = crate::EncryptionError;
#[deprecated(since = "0.2.0", note = "renamed to `EncryptionPolicy`")]
pub type SealPolicy = crate::EncryptionPolicy;
#[deprecated(since = "0.2.0", note = "renamed to `TxnExtras`")]
pub type Along = crate::storage::TxnExtras;

#[deprecated(since = "0.2.0", note = "renamed to `Encryptor`")]
pub use crate::Encryptor as Sealer;

#[deprecated(since = "0.2.0", note = "renamed to `listener`")]
pub mod door {
    pub use super::{Door, DoorDeps, DoorOptions};
    pub use crate::listener::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `retry`")]
pub mod repeat {
    pub use crate::retry::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `encryption`")]
pub mod seal {
    pub use super::{SealError, SealPolicy, Sealer};
    pub use crate::encryption::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `reverse_proxy`")]
pub mod pass {
    pub use crate::outbound::reverse_proxy::*;
}
