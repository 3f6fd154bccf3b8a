//! Errors of the pod network.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use ipnet::IpNet;

/// A failed pod network operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The node has no pod CIDR yet, or there is no CNI configuration.
    #[error("pod network is not ready: {0}")]
    NotReady(String),
    /// An option or argument is invalid.
    #[error("invalid {what} `{value}`: {why}")]
    Invalid {
        /// Name of the option or argument.
        what: &'static str,
        /// The rejected value.
        value: String,
        /// Reason for the rejection.
        why: String,
    },
    /// A netlink request or system call failed.
    #[error("failed to {what}: {source}")]
    Kernel {
        /// The operation, as a verb phrase.
        what: String,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
    /// A file or directory cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// Path of the file or directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// A file has invalid content.
    #[error("invalid file {path}: {why}")]
    Content {
        /// Path of the file.
        path: PathBuf,
        /// The defect and its remedy.
        why: String,
    },
    /// Another process held the state lock for too long.
    #[error("timed out after {seconds} s waiting for another process to release the lock {path}")]
    Busy {
        /// Path of the lock file.
        path: PathBuf,
        /// Time spent waiting, in seconds.
        seconds: u64,
    },
    /// IPAM has no free address.
    #[error("no free IP in pod CIDR {range}: all {count} addresses are allocated to pods on this node")]
    Exhausted {
        /// The node's pod CIDR.
        range: IpNet,
        /// Number of allocatable addresses in the CIDR.
        count: u128,
    },
    /// The pod's network namespace already has an interface of this name.
    #[error("interface {interface} already exists in network namespace {netns}")]
    InterfaceExists {
        /// Path of the network namespace.
        netns: PathBuf,
        /// Name of the interface.
        interface: String,
    },
    /// The network namespace does not exist, or is the host's.
    #[error("invalid pod network namespace {path}: {why}")]
    Namespace {
        /// The rejected value.
        path: PathBuf,
        /// Reason why the namespace cannot be used.
        why: String,
    },
    /// The pod's interface or addresses differ from the expected state.
    #[error("the pod's network is not in the expected state: {0}")]
    Damaged(String),
    /// An nftables operation for host ports or pod traffic failed.
    #[error("nftables: {0}")]
    Filter(#[from] engenho_nft::Error),
    /// An external CNI plugin failed.
    #[error("CNI plugin {plugin}: {message}")]
    Plugin {
        /// The plugin's `type`.
        plugin: String,
        /// CNI error code, or 0 if the plugin returned none.
        code: u32,
        /// The plugin's error message.
        message: String,
    },
}

impl Error {
    pub(crate) fn invalid(what: &'static str, value: impl Display, why: impl Into<String>) -> Self {
        Self::Invalid {
            what,
            value: value.to_string(),
            why: why.into(),
        }
    }

    pub(crate) fn kernel(what: impl Into<String>, source: impl Into<io::Error>) -> Self {
        Self::Kernel {
            what: what.into(),
            source: source.into(),
        }
    }

    /// Returns a closure for `map_err` that attaches `path` to an I/O error.
    pub(crate) fn file<E: Into<io::Error>>(path: &Path) -> impl Fn(E) -> Self + '_ {
        move |source| Self::File {
            path: path.to_owned(),
            source: source.into(),
        }
    }

    /// Returns the errno of a kernel or file error.
    pub(crate) fn errno(&self) -> Option<rustix::io::Errno> {
        match self {
            Self::Kernel { source, .. } | Self::File { source, .. } => rustix::io::Errno::from_io_error(source),
            _ => None,
        }
    }
}
