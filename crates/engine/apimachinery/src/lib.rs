//! Building blocks of the Kubernetes API that the API server, the controllers and the kubelet share, like upstream's
//! `k8s.io/apimachinery`.
//!
//! The crate is pure: it has no clock, runtime or I/O. It does not depend on `k8s-openapi`, so that the API server's
//! crates compile without waiting for it. Macros such as [`label_selector!`] read that crate's structs instead.

pub mod claims;
pub mod cron;
pub mod distributions;
pub mod duration;
pub mod events;
pub mod guest;
pub mod image_reference;
pub mod json;
pub mod json_cursor;
pub mod json_selector;
pub mod maintenance;
pub mod names;
pub mod nodes;
pub mod pod_grants;
pub mod quantity;
pub mod quote;
pub mod secret_references;
pub mod selector;
pub mod storage_key;
pub mod time;
pub mod token_secret;
pub mod zpages;
