//! Errors of nftables and conntrack operations.

use std::io;

/// A failed nftables or conntrack operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// I/O on the netlink socket failed.
    #[error("failed to use the nftables netlink socket: {0}")]
    Socket(#[source] io::Error),
    /// The kernel rejected a change, and with it the whole transaction.
    #[error("nftables rejected {object} in table {table}: {source}{detail}")]
    Refused {
        /// The rejected object, such as `chain reject`.
        object: String,
        table: String,
        #[source]
        source: io::Error,
        /// The kernel's extended ACK message in parentheses, or empty.
        detail: String,
    },
    /// The kernel rejected a request other than a transaction.
    #[error("failed to {what}: {source}")]
    Denied {
        /// The operation, such as `list nftables chains`.
        what: &'static str,
        #[source]
        source: io::Error,
    },
    /// The ruleset has changed since the generation that the batch was built for.
    #[error("the nftables ruleset was changed concurrently")]
    Outdated,
    /// The kernel's response was missing or could not be parsed.
    #[error("failed to {0}: unexpected netlink response")]
    BadResponse(&'static str),
    /// Concurrent changes to the ruleset exhausted the retries.
    #[error("the nftables ruleset keeps changing: gave up after {0} attempts")]
    RetriesExhausted(u32),
    /// The transaction exceeds the size limit.
    #[error("nftables transaction of {0} bytes is too large")]
    TooLarge(usize),
    /// A host port is invalid or in use.
    #[error(transparent)]
    HostPort(#[from] crate::hostports::HostPortError),
}

impl Error {
    /// Returns whether the kernel reported `ENOENT`.
    pub fn is_not_found(&self) -> bool {
        self.has_kind(io::ErrorKind::NotFound)
    }

    fn has_kind(&self, kind: io::ErrorKind) -> bool {
        match self {
            Self::Socket(source) | Self::Refused { source, .. } | Self::Denied { source, .. } => source.kind() == kind,
            _ => false,
        }
    }
}
