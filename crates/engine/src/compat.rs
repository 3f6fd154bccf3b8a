//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `kubelet`")]
pub mod agent {
    pub use engenho_kubelet::*;
}

#[deprecated(since = "0.2.0", note = "renamed to `apimachinery::quantity`")]
pub mod quantity {
    pub use engenho_apimachinery::quantity::*;
}
