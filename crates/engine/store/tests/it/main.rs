//! Integration tests of the store's public API.

#![allow(clippy::disallowed_methods)]

mod model;
mod restart;
mod watching;
