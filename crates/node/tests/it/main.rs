//! End-to-end tests against real `engenho` processes on loopback.
//!
//! Each test has its own cluster, except those of `pods::shared_cluster`, and up to four run in parallel.
//! docs/contributing/TESTING.md lists which guarantee is checked where.

#![allow(clippy::disallowed_methods)]

mod access;
mod attest;
mod bad_input;
mod caixa;
mod change_history;
mod clock;
mod envtest;
mod etcd;
mod extensions;
mod five;
mod forwarding;
mod host;
mod images;
mod import_hold;
mod join_secret;
mod keys;
mod kubectl;
mod lifecycle;
mod moving_in;
mod nine;
mod notify;
mod one;
mod otlp;
mod pods;
mod proxying;
mod recovery_points;
mod reference;
mod reset;
mod restore_kit;
mod restore_objects;
mod security;
mod support;
mod tasks;
mod tenants;
mod three;
mod tickets;
mod traffic;
mod witness;
mod workloads;
