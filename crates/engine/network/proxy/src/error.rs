//! Errors of the proxy.

/// A failure to enforce Services or NetworkPolicies.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// An nftables operation failed.
    #[error(transparent)]
    Filter(#[from] engenho_nft::Error),
    /// The proxy stopped while a pod was waiting for its NetworkPolicies.
    #[error("failed to enforce the NetworkPolicies of pod {pod}: the proxy on this node has stopped")]
    Stopped {
        /// `namespace/name`
        pod: String,
    },
}
