//! Mesh errors and connection refusal codes.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use revoada_core::{ClusterId, MemberId};

/// The reason that one side refused or closed a connection. The value is the QUIC application error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Refusal {
    /// The key was never admitted.
    Unknown = 0x1001,
    /// The key was expelled.
    Expelled = 0x1002,
    /// The member left the cluster.
    Left = 0x1003,
    /// The key belongs to an older epoch of the cluster.
    Fenced = 0x1004,
    /// The key belongs to a member of another cluster.
    WrongCluster = 0x1005,
    /// The clock skew between the two members is too large.
    ClockSkew = 0x1006,
    /// The members have no protocol version in common.
    Version = 0x1007,
    /// The peer is stopping.
    ShuttingDown = 0x1008,
    /// Another connection between the same members is used instead.
    Superseded = 0x1009,
    /// Protocol violation, or no data before the timeout.
    Protocol = 0x100a,
    /// Too many concurrent requests; retry later.
    Busy = 0x100b,
}

impl Refusal {
    /// All codes.
    pub const ALL: [Refusal; 11] = [
        Refusal::Unknown,
        Refusal::Expelled,
        Refusal::Left,
        Refusal::Fenced,
        Refusal::WrongCluster,
        Refusal::ClockSkew,
        Refusal::Version,
        Refusal::ShuttingDown,
        Refusal::Superseded,
        Refusal::Protocol,
        Refusal::Busy,
    ];

    /// Returns the code on the wire.
    pub const fn code(self) -> u32 {
        self as u32
    }

    /// Converts a code from the wire. Returns `None` for an unknown code.
    pub fn from_code(code: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|refusal| u64::from(refusal.code()) == code)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Unknown => "unknown key",
            Refusal::Expelled => "expelled",
            Refusal::Left => "left the cluster",
            Refusal::Fenced => "fenced",
            Refusal::WrongCluster => "another cluster",
            Refusal::ClockSkew => "clock skew",
            Refusal::Version => "version",
            Refusal::ShuttingDown => "shutting down",
            Refusal::Superseded => "superseded",
            Refusal::Protocol => "protocol violation",
            Refusal::Busy => "busy",
        })
    }
}

/// Error connecting or sending to a peer. Cheap to clone, because all waiters of one dial get the same error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MeshError {
    /// The mesh has shut down.
    #[error("the mesh has shut down")]
    Closed,
    /// `peer` is not admitted according to this member, so it is not dialled.
    #[error("{peer} is not an admitted member: {refusal}")]
    NotAdmitted {
        /// The peer.
        peer: MemberId,
        /// The peer's membership status.
        refusal: Refusal,
    },
    /// The peer is this member itself.
    #[error("a member cannot connect to itself")]
    Myself,
    /// No address of the peer is known.
    #[error("no address of {peer} is known; waiting for gossip, a beacon or a connection from it")]
    NoAddress {
        /// The peer.
        peer: MemberId,
    },
    /// A recent dial failed, and the peer is in backoff.
    #[error("in dial backoff for another {retry_in_ms} ms after: {last}")]
    Backoff {
        /// The peer.
        peer: MemberId,
        /// Milliseconds until the next attempt.
        retry_in_ms: u64,
        /// The last failure.
        last: Arc<MeshError>,
    },
    /// The peer could not be reached at any of its addresses.
    #[error("failed to connect{} at {}: {cause}", to(peer), list(tried))]
    Unreachable {
        /// The peer; all zeros if any key is accepted.
        peer: MemberId,
        /// Addresses tried.
        tried: Vec<SocketAddr>,
        /// The most informative failure.
        cause: String,
    },
    /// The operation timed out.
    #[error("no {what} within {waited_ms} ms")]
    Timeout {
        /// The awaited event.
        what: &'static str,
        /// Time waited, in milliseconds.
        waited_ms: u64,
    },
    /// The peer at the address has another key.
    #[error("{address} answered with the key of {found}, want {expected}: the address belongs to another member now")]
    WrongKey {
        /// The address dialled.
        address: SocketAddr,
        /// The key that was pinned.
        expected: MemberId,
        /// The key that was offered.
        found: MemberId,
    },
    /// The peer refused this member, or closed the connection deliberately.
    #[error("{peer} refused: {refusal}: {reason}")]
    Refused {
        /// The peer.
        peer: MemberId,
        /// The refusal code.
        refusal: Refusal,
        /// The peer's reason.
        reason: String,
    },
    /// One of the two members belongs to an older epoch of the cluster.
    #[error("{} is fenced: {peer} is at epoch {theirs}, this member at {ours}", if ours < theirs { "this member" } else { "the peer" })]
    Fenced {
        /// The peer.
        peer: MemberId,
        /// This member's epoch.
        ours: u64,
        /// The peer's epoch.
        theirs: u64,
    },
    /// The peer belongs to another cluster.
    #[error("{peer} belongs to cluster {}, this member to {}", theirs.short(), ours.short())]
    WrongCluster {
        /// The peer.
        peer: MemberId,
        /// This member's cluster.
        ours: ClusterId,
        /// The peer's cluster.
        theirs: ClusterId,
    },
    /// The clocks are more than five minutes apart.
    #[error(
        "the clock of {peer} is {} s {} this member's ({theirs_unix_ms} against {ours_unix_ms} ms): correct the wrong clock; the skew limit is {} s",
        skew_ms.unsigned_abs() / 1000, if *skew_ms < 0 { "behind" } else { "ahead of" }, CLOCK_SKEW_MS_MAX / 1000
    )]
    ClockSkew {
        /// The peer.
        peer: MemberId,
        /// The peer's clock minus this member's, in milliseconds.
        skew_ms: i64,
        /// This member's wall clock, milliseconds since the Unix epoch.
        ours_unix_ms: u64,
        /// The peer's wall clock.
        theirs_unix_ms: u64,
    },
    /// No common version of the mesh protocol.
    #[error("{address} speaks another version of the mesh protocol ({detail}): upgrade the older side")]
    Version {
        /// The peer's address.
        address: SocketAddr,
        /// Description of the mismatch.
        detail: String,
    },
    /// This member does not run beside the peer's release.
    #[error("{reason}")]
    Release {
        /// The refusal of [`crate::Trust::check_release`].
        reason: String,
    },
    /// The peer violated the protocol.
    #[error("{peer} violated the mesh protocol: {detail}")]
    Protocol {
        /// The peer.
        peer: MemberId,
        /// Description of the violation.
        detail: String,
    },
    /// The connection was lost.
    #[error("the connection to {peer} was lost: {cause}")]
    Lost {
        /// The peer.
        peer: MemberId,
        /// The cause.
        cause: String,
    },
    /// The message is too large.
    #[error("a message of {bytes} bytes is larger than the {bytes_max} allowed")]
    TooLarge {
        /// Size in bytes.
        bytes: usize,
        /// Size limit in bytes.
        bytes_max: usize,
    },
}

/// Maximum clock skew between two members, in milliseconds.
pub const CLOCK_SKEW_MS_MAX: u64 = 5 * 60 * 1000;

impl MeshError {
    /// Formats the error without the peer's id, for use in another message.
    pub(crate) fn cause(&self) -> String {
        match self {
            MeshError::Lost { cause, .. } => cause.clone(),
            other => other.to_string(),
        }
    }

    /// Returns the refusal code that corresponds to the error, if any.
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            MeshError::NotAdmitted { refusal, .. } | MeshError::Refused { refusal, .. } => Some(*refusal),
            MeshError::Fenced { .. } => Some(Refusal::Fenced),
            MeshError::WrongCluster { .. } => Some(Refusal::WrongCluster),
            MeshError::ClockSkew { .. } => Some(Refusal::ClockSkew),
            MeshError::Version { .. } | MeshError::Release { .. } => Some(Refusal::Version),
            MeshError::Protocol { .. } => Some(Refusal::Protocol),
            MeshError::Backoff { last, .. } => last.refusal(),
            _ => None,
        }
    }
}

fn to(peer: &MemberId) -> String {
    if *peer == MemberId::default() {
        String::new()
    } else {
        format!(" to {peer}")
    }
}

fn list(addresses: &[SocketAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Error binding the mesh's UDP port.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process uses the port.
    #[error("UDP {address} is taken by another process: stop it or choose another port")]
    InUse {
        /// The requested address.
        address: SocketAddr,
    },
    /// The port needs privileges.
    #[error("no permission to bind UDP {address}: choose a port above 1023 or run with CAP_NET_BIND_SERVICE")]
    Permission {
        /// The requested address.
        address: SocketAddr,
    },
    /// The address is not assigned to this host.
    #[error("this machine has no address {}: choose one of its own or 0.0.0.0", address.ip())]
    NotAvailable {
        /// The requested address.
        address: SocketAddr,
    },
    /// Any other I/O error.
    #[error("failed to bind UDP {address}: {source}")]
    Io {
        /// The requested address.
        address: SocketAddr,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// The member key cannot be used for TLS.
    #[error("failed to set up TLS with the member key: {detail}")]
    Key {
        /// The cause.
        detail: String,
    },
}

impl BindError {
    pub(crate) fn from_io(address: SocketAddr, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse { address },
            io::ErrorKind::PermissionDenied => BindError::Permission { address },
            io::ErrorKind::AddrNotAvailable => BindError::NotAvailable { address },
            _ => BindError::Io { address, source },
        }
    }
}
