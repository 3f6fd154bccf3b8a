//! Deprecated aliases of renamed public items.

use futures_util::future::BoxFuture;

#[deprecated(since = "0.2.0", note = "renamed to `ExchangeStats`")]
pub type Figures = crate::ExchangeStats;

#[deprecated(since = "0.2.0", note = "renamed to `BlobHolders`")]
pub type Holding = crate::BlobHolders;

impl crate::Exchange {
    #[deprecated(since = "0.2.0", note = "renamed to `blob_holders`")]
    pub fn holdings<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Option<Vec<crate::BlobHolders>>> {
        self.blob_holders(name)
    }
}
