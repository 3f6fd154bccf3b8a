//! [etcd v3](https://etcd.io/docs/v3.5/learning/api/) gRPC API on top of the store, with etcd's messages, guarantees
//! and errors.
//!
//! [`Etcd`] is one replica's server, as a `tower::Service` of HTTP/2 requests. The caller provides the transport and
//! authenticates clients. docs/ETCD.md lists the differences from etcd.
//!
//! | module | purpose |
//! |---|---|
//! | `connection` | HTTP/2 server |
//! | `service` | routing, unsupported methods, health endpoints |
//! | `metrics` | the `/metrics` endpoint |
//! | `unary` | gRPC framing of KV calls |
//! | `replica` | state shared by all services |
//! | `request`, `response`, `status` | pure conversions between etcd's messages and errors and the store's |
//! | `object` | encoding of Kubernetes objects that clients put |
//! | `commit` | group commit of writes |
//! | `kv`, `watch`, `lease`, `maintenance`, `cluster`, `concurrency` | the gRPC services |

mod cluster;
mod commit;
mod concurrency;
mod connection;
mod kv;
mod lease;
mod maintenance;
mod metrics;
mod object;
mod replica;
mod request;
mod response;
mod service;
mod status;
mod unary;
mod watch;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use cluster::{Cluster, ClusterMember};
use engenho_etcd_wire::etcdserverpb as pb;
pub use replica::EtcdOptions;
pub use service::Etcd;

/// Result of a gRPC method.
type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;
/// Response stream of a streaming gRPC method.
type RpcStream<T> = futures_util::stream::BoxStream<'static, Result<T, tonic::Status>>;
