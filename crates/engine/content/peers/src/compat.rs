//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `ExchangeStats`")]
pub type Figures = crate::ExchangeStats;

#[deprecated(since = "0.2.0", note = "renamed to `BlobHolders`")]
pub type Holding = crate::BlobHolders;
