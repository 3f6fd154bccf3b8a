//! Service and NetworkPolicy tests against the real kernel. Clients, nodes and pods are private network namespaces.
#![allow(clippy::disallowed_methods)]

mod health;
mod policies;
mod reserved;
mod restart;
mod services;
mod size;
mod testbed;
