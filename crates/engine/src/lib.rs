//! Facade of the Kubernetes runtime: the crates that the binary composes, under one name each.

pub use engenho_apimachinery as apimachinery;
pub use engenho_apiserver as apiserver;
pub use engenho_authn as authn;
pub use engenho_authz as authz;
pub use engenho_catalog as catalog;
pub use engenho_client as client;
pub use engenho_cni as network;
pub use engenho_content as content;
pub use engenho_control as control;
pub use engenho_cri as cri;
pub use engenho_dns as dns;
pub use engenho_etcd as etcd;
pub use engenho_features as features;
pub use engenho_kubelet as kubelet;
pub use engenho_mounts as volumes;
pub use engenho_patch as patch;
pub use engenho_peers as peers;
pub use engenho_pki as pki;
pub use engenho_podspec as podspec;
pub use engenho_proxy as proxy;
pub use engenho_runtime as runtime;
pub use engenho_store as store;
pub use engenho_typed as typed;
