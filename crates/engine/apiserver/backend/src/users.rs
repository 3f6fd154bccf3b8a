//! The users of engenho's own components. The API server's bootstrap gives each a ClusterRole of its name.

/// User of the controller that keeps a Node for each member.
pub const NODE_CONTROLLER: &str = "system:engenho:node-controller";
/// User of the controller that fills Secrets of the type `kubernetes.io/service-account-token`.
pub const TOKEN_CONTROLLER: &str = "system:engenho:token-controller";
/// User of the controller of the Service `kube-dns` and its pods.
pub const DNS_CONTROLLER: &str = "system:engenho:dns-controller";
/// User of the controller that creates the first StorageClass.
pub const STORAGE_CLASS_CONTROLLER: &str = "system:engenho:storage-class-controller";

/// User of every member's Service proxy, network policies, DNS, overlay, local-path cleanup and image GC.
pub const NETWORK: &str = "system:engenho:network";
