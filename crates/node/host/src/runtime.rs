//! The choice of container runtime (`--runtime`), and the kubelet's port.

use std::path::PathBuf;

/// TCP port of the kubelet's HTTPS server.
pub const KUBELET_PORT: u16 = 10_250;

/// The container runtime of a member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Runtime {
    /// No runtime. The member runs no pods, and its Node is tainted.
    #[default]
    None,
    /// The embedded runtime.
    Embedded,
    /// An external CRI runtime, such as containerd, at this Unix socket.
    Cri(PathBuf),
}
