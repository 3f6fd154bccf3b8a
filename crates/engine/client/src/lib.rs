//! Kubernetes API client and shared informers.
//!
//! A [`Client`] sends requests through a transport, which is a function: the API server in this process, or an HTTP
//! connection. Requests and watches handle bytes and are compiled once. An [`Api`] adds the path and the codec of a kind.
//!
//! | client-go | Here |
//! |---|---|
//! | `rest.Interface`, `SharedInformerFactory` | [`Client`] |
//! | A typed or dynamic client of one resource | [`Api`] |
//! | `Reflector` | `informer/reflector.rs` |
//! | `Store`, `DeltaFIFO` | `informer/cache.rs` |
//! | An event handler | [`Subscription`] |

mod api;
mod client;
mod collection;
mod error;
#[cfg(feature = "testing")]
pub mod fake;
mod informer;
#[cfg(feature = "kube")]
mod kube_client;
#[cfg(feature = "kube")]
mod kubeconfig;
#[cfg(test)]
mod tests;
pub mod typed;

pub use api::{Api, Patch, only_uid};
pub use client::{Body, BoxError, Client, Payload, WatchGroup, read_body};
pub use collection::Selector;
pub use error::{Error, Result, Status};
pub use informer::{Listed, Subscription, Watch, WatchEvent, skip_on_panic};
pub use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
#[cfg(feature = "kube")]
pub use kubeconfig::KubeContext;
pub use typed::{Key, Kind};
