//! DNS server tests on real sockets, with a fake API server and a fake upstream resolver.
#![allow(clippy::disallowed_methods)]

mod api;
mod client;
mod cluster;
mod forwarding;
