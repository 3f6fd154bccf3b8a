//! Per-kind and per-subresource strategies, as in upstream's registry.
//!
//! The API server's handlers are generic. They look up the [`Strategy`] for the resource and subresource of a request.
//! The strategy decides which fields the request may change, which fields the server sets, when the generation is
//! incremented, which fields are dropped because their feature gate is off, and how the object is deleted. The per-kind
//! tables are in `kinds/`.
//!
//! Objects are JSON in the API version of the request. This crate reads neither a clock nor the store.

pub mod binding;
pub mod eviction;
mod gate;
mod generation;
pub mod hpa;
mod json;
mod kind;
mod kinds;
mod request;
mod selectable;
mod strategy;

#[cfg(test)]
mod tests;

pub use kind::GcPolicy;
pub use request::{Request, User};
pub use selectable::field_value;
pub use strategy::Strategy;
