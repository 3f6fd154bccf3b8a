//! The network of pods on the real kernel: machines and pods are network namespaces. Needs root.

mod api;
mod foreign;
mod ground;
mod node;
mod nodes;
mod overlay_guard;
mod plugin;
mod pods;
mod wireguard;
