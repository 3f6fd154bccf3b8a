//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `ApplicationSnapshot`")]
pub use crate::consensus::ApplicationSnapshot as ApplicationImage;

#[deprecated(since = "0.2.0", note = "renamed to `CooldownTracker`")]
pub type Cooling = crate::view::CooldownTracker;

#[cfg(any(test, feature = "model"))]
#[deprecated(since = "0.2.0", note = "renamed to `ModelEvent`")]
pub type Happening = crate::model::ModelEvent;
