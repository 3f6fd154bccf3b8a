//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `AdmissionError`")]
pub type Refusal<E> = crate::AdmissionError<E>;

#[deprecated(since = "0.2.0", note = "renamed to `FeatureGates`")]
pub type Gates = crate::FeatureGates;
