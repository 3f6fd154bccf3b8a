//! Pod network tests against the real kernel. Hosts and pods are network namespaces. Requires root.
#![allow(clippy::disallowed_methods)]

mod api;
mod external;
mod ipv6_only;
mod node;
mod node_source;
mod nodes;
mod overlay_guard;
mod plugin;
mod pods;
mod testbed;
mod wireguard;
