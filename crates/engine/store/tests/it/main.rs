//! Integration tests of the store's public API.

mod model;
mod restart;
mod watching;
