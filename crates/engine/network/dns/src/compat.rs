//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `DnsStats`")]
pub type Figures = crate::DnsStats;
#[deprecated(since = "0.2.0", note = "renamed to `ResourceKind`")]
pub type Table = crate::zone::ResourceKind;
