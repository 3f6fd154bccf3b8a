//! Frontends: the ports of Gateways, with their listeners and certificates.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{Edge, Key, is_default};

/// The [`CertificateRef::key`] for hosts that get the self-signed certificate, even if a wildcard covers them.
pub const SELF_SIGNED_KEY: &str = "self-signed";

/// The id to which the Ingresses of a host's owner also attach. Only its routes serve [validation
/// paths](is_validation_path) on the frontends of Ingress.
pub const VALIDATION_LISTENER: &str = "ingress/validation";

/// The id to which routes without rules attach the host names that have an owner. A wildcard stands for one label.
/// Such a route's name is the [`owner_listener`] of the owner.
pub const OWNED_LISTENER: &str = "owned";

/// Returns the id to which a route without rules attaches the owned host names whose [validation
/// paths](is_validation_path) the routes of a namespace may serve on a Gateway.
pub fn owner_listener(namespace: &str) -> Key {
    format!("{OWNED_LISTENER}/{namespace}").into()
}

/// The namespace in the [`guest_listener`] of the host names that are shared with all.
pub const EVERY_NAMESPACE: &str = "*";

/// Returns the id to which a route without rules attaches the host names of other namespaces that a namespace may serve
/// by a wildcard, or without a host name.
pub fn guest_listener(namespace: &str) -> Key {
    format!("guest/{namespace}").into()
}

/// Returns whether a CA takes the response for this normalised path as proof of control over the host.
pub fn is_validation_path(path: &str) -> bool {
    path.strip_prefix("/.well-known/")
        .is_some_and(|rest| rest.starts_with("acme-challenge") || rest.starts_with("pki-validation"))
}

/// One port of a Gateway, or of the Ingress class.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Frontend {
    /// The Gateway as `NAMESPACE/NAME`, or `ingress`.
    pub gateway: String,
    /// The virtual IPs to listen on. Without any, it listens on all addresses of the host.
    pub addresses: Vec<IpAddr>,
    /// The port.
    pub port: u16,
    /// The listeners. All have the same transport, and either all or none of them use TLS.
    pub listeners: Vec<Listener>,
    /// The check of client certificates on HTTPS listeners.
    pub client_validation: Option<ClientValidation>,
    /// The certificate to present to backends.
    pub backend_certificate: Option<Key>,
    /// Selects the rules of Ingress: a wildcard stands for one label, a request tries the rules of one host only, and
    /// hosts without a certificate get a self-signed one.
    pub is_ingress: bool,
    /// Trusted proxies, and other settings towards clients.
    #[serde(skip_serializing_if = "is_default")]
    pub edge: Option<Box<Edge>>,
}

impl Frontend {
    /// Returns the sockets to listen on.
    pub fn sockets(&self) -> Vec<Socket> {
        let mode = self.listeners.first().map(|listener| listener.mode);
        let socket = |ip| Socket {
            transport: mode.unwrap_or_default().transport(),
            address: SocketAddr::new(ip, self.port),
        };
        match self.addresses[..] {
            [] => vec![socket(Ipv6Addr::UNSPECIFIED.into())],
            _ => self.addresses.iter().copied().map(socket).collect(),
        }
    }
}

/// A listener of a Gateway or a ListenerSet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Listener {
    /// The name by which routes attach.
    pub id: Key,
    /// The host names that it serves; `None` for all that no other listener serves.
    pub hostname: Option<String>,
    /// The protocol.
    pub mode: Mode,
    /// The server certificates.
    pub certificates: Vec<CertificateRef>,
}

/// The protocol of a listener.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Mode {
    /// HTTP/1.1 and HTTP/2 without TLS.
    #[default]
    Http,
    /// HTTP/1.1 and HTTP/2 with TLS.
    Https,
    /// TLS that the gateway decrypts, routed by SNI.
    Terminate,
    /// TLS that the backend decrypts, routed by SNI.
    Passthrough,
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// HTTP without TLS, routed by the [`Interception`](crate::Interception) that redirected the connection.
    Contracts,
}

impl Mode {
    /// Returns the transport protocol.
    pub fn transport(self) -> Transport {
        match self {
            Self::Udp => Transport::Udp,
            _ => Transport::Tcp,
        }
    }

    /// Returns whether connections begin with a TLS ClientHello.
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Https | Self::Terminate | Self::Passthrough)
    }
}

/// A transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Transport {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// The address of a listening socket. `[::]` stands for all addresses of both IP families.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Socket {
    /// The transport protocol.
    pub transport: Transport,
    /// The address and port.
    pub address: SocketAddr,
}

impl fmt::Display for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let transport = match self.transport {
            Transport::Tcp => "TCP",
            Transport::Udp => "UDP",
        };
        match self.address.ip().is_unspecified() {
            true => write!(f, "{transport} port {}", self.address.port()),
            false => write!(f, "{transport} {}", self.address),
        }
    }
}

/// A listener's use of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CertificateRef {
    /// The certificate's entry.
    pub key: Key,
    /// The names to present it for. Without any, they are the certificate's own.
    pub hosts: Vec<String>,
}

/// A certificate chain and its private key, in PEM.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyPair {
    /// The certificates, leaf first.
    pub chain_pem: String,
    /// The private key.
    pub key_pem: String,
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyPair").finish_non_exhaustive()
    }
}

/// The check of client certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClientValidation {
    /// Trusted CAs in PEM.
    pub ca_pem: String,
    /// True if clients without a valid certificate are served too.
    pub is_optional: bool,
}
