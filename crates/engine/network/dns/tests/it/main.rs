//! DNS server tests on real sockets, with a fake API server and a fake upstream resolver.

mod api;
mod client;
mod cluster;
mod forwarding;
