//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `ProxyStats`")]
pub type Figures = crate::ProxyStats;
#[deprecated(since = "0.2.0", note = "renamed to `TableStats`")]
pub type TableFigures = crate::TableStats;

impl crate::Proxy {
    /// Returns the current statistics.
    #[deprecated(since = "0.2.0", note = "renamed to `stats`")]
    pub fn figures(&self) -> crate::ProxyStats {
        self.stats()
    }
}
