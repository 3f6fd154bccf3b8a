//! Mesh tests with real sockets on loopback.

#![allow(clippy::disallowed_methods)]

mod discovery;
mod gossip;
mod join;
mod links;
mod refusals;
mod support;
