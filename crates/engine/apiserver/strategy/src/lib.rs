//! One strategy for each kind and subresource, as in the registry of Kubernetes 1.34.
//!
//! The API server's handlers are generic. They look up a [`Strategy`] for the resource and subresource of a request, and
//! it decides which fields the request may change, what the server fills in, when the generation rises, which fields are
//! dropped because their feature gate is off, and how the object is deleted. The per-kind tables are in `kinds/`.
//!
//! Objects are JSON in the version of the request. Nothing here reads a clock or the store.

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
