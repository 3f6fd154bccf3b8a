//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `Completion`")]
pub type Done = crate::Completion;

#[deprecated(since = "0.2.0", note = "renamed to `FlushHandle`")]
pub type Drain = crate::FlushHandle;

#[cfg(feature = "testing")]
#[deprecated(since = "0.2.0", note = "renamed to `CrashRng`")]
pub type Lottery = crate::testing::CrashRng;
