//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `RESPONSE_BYTES_MAX`")]
pub const ANSWER_BYTES_MAX: usize = crate::RESPONSE_BYTES_MAX;

#[deprecated(since = "0.2.0", note = "renamed to `PreviousVersion`")]
pub type Previous = crate::PreviousVersion;

#[deprecated(since = "0.2.0", note = "renamed to `TxnOutcome`")]
pub type Settled = crate::TxnOutcome;
