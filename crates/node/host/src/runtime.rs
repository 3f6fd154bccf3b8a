//! The choice of container runtime (`--runtime`), and the kubelet's port.

use std::path::PathBuf;

/// TCP port of the kubelet's HTTPS server.
pub const KUBELET_PORT: u16 = 10_250;

/// How pods run on this member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Runtime {
    /// They do not: the Node carries a taint that says so.
    #[default]
    None,
    /// With the runtime that is built in.
    Embedded,
    /// With another one that listens on this Unix socket.
    Cri(PathBuf),
}
