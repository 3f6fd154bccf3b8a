//! The store, served as [etcd v3](https://etcd.io/docs/v3.5/learning/api/): same messages, guarantees and errors.
//!
//! [`Etcd`] is one replica's service, as a `tower::Service` of HTTP/2 requests. Who may connect, and over what, is decided
//! by whoever serves it. docs/ETCD.md lists where it differs from etcd.
//!
//! | module | what it does |
//! |---|---|
//! | `connection` | HTTP/2 |
//! | `service` | routes, and what is refused |
//! | `unary` | the frames of the calls that come most often |
//! | `replica` | what all services share |
//! | `request`, `response`, `status` | etcd's messages and errors as the store's, and back; pure |
//! | `commit` | writes that wait share one entry of the log |
//! | `kv`, `watch`, `lease`, `maintenance`, `cluster`, `concurrency` | the services |

mod cluster;
mod commit;
mod concurrency;
mod connection;
mod kv;
mod lease;
mod maintenance;
mod replica;
mod request;
mod response;
mod service;
mod status;
mod unary;
mod watch;

pub use cluster::{Cluster, ClusterMember};
use engenho_etcd_wire::etcdserverpb as pb;
pub use replica::EtcdOptions;
pub use service::Etcd;

/// What a method answers.
type Answer<T> = Result<tonic::Response<T>, tonic::Status>;
/// Answers that keep coming.
type Answers<T> = futures_util::stream::BoxStream<'static, Result<T, tonic::Status>>;
