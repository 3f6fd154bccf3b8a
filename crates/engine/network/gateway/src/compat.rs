//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `RouteStats`")]
pub type RouteFigures = crate::RouteStats;
