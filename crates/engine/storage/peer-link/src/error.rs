//! Errors of keys, handshakes and links.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;

use rustls::{AlertDescription, CertificateError};

/// The reason why a link could not be opened, or has ended.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to use the key file {}: {source}", path.display())]
    KeyFile { path: PathBuf, source: io::Error },
    #[error("not a valid Ed25519 key")]
    InvalidKey,
    #[error("failed to listen on {address}: {source}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("the peer has another key than the one that it published")]
    WrongKey,
    #[error("the peer does not know this node's key, or has fenced this node")]
    Refused,
    #[error("the peer has no protocol version in common with this node; upgrade the older one")]
    NoCommonVersion,
    #[error("the peer does not answer; check its host and the firewall")]
    Silent,
    #[error("the connection is closed")]
    Closed,
    #[error("the peer reads too slowly")]
    Full,
    #[error("a frame of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error("TLS failed: {0}")]
    Tls(rustls::Error),
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Self::Silent,
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => Self::Closed,
            _ => error.downcast::<rustls::Error>().map_or_else(Self::Io, Self::from),
        }
    }
}

impl From<rustls::Error> for Error {
    fn from(error: rustls::Error) -> Self {
        match error {
            rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure) => Self::WrongKey,
            rustls::Error::AlertReceived(AlertDescription::AccessDenied) => Self::Refused,
            rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol) => Self::NoCommonVersion,
            error => Self::Tls(error),
        }
    }
}
