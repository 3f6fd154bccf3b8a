//! Errors of outbound requests, with the remedy for each TLS failure.

use std::path::PathBuf;

/// Failure to set up a client, or of a request. It never includes a URL, which can hold credentials.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("failed to read {}: {cause}", path.display())]
    Read { path: PathBuf, cause: std::io::Error },
    #[error("{} contains no PEM certificates", .0.display())]
    NoCertificates(PathBuf),
    #[error("failed to load the key {}: {cause}", path.display())]
    Key { path: PathBuf, cause: Box<Error> },
    /// A bundle has no valid certificate. The text is that of Kubernetes.
    #[error("unable to load root certificates: unable to parse bytes as PEM block")]
    Bundle,
    /// The host's trust store is empty.
    #[error("x509: no root certificates")]
    NoRoots,
    #[error(transparent)]
    Pem(rustls::pki_types::pem::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    /// The value of this setting is invalid.
    #[error("{0} is not the URL of an HTTP proxy")]
    ProxyUrl(&'static str),
    #[error("failed to connect through the proxy: {}", root_cause(.0.as_ref()))]
    Tunnel(Box<dyn std::error::Error + Send + Sync>),
    #[error("the target of a redirect is not an HTTP URL")]
    RedirectTarget,
    #[error("request timed out")]
    TimedOut,
    #[error("{}{}", if .0.is_connect() { "failed to connect: " } else { "" }, root_cause(.0))]
    Request(reqwest::Error),
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Self {
        if error.is_timeout() {
            return Self::TimedOut;
        }
        Self::Request(error.without_url())
    }
}

impl Error {
    /// Returns whether another attempt can succeed. It cannot if either side has refused a certificate.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Request(error) if error.is_builder() => false,
            Self::Request(error) => matches!(
                TlsFailure::of(&root_cause(error)),
                None | Some(TlsFailure::HungUp | TlsFailure::Handshake)
            ),
            Self::TimedOut | Self::Tunnel(_) => true,
            _ => false,
        }
    }
}

/// Returns the text of the innermost cause, which is the most specific.
fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

enum TlsFailure {
    PlainHttp,
    HungUp,
    ClientCertificate,
    Handshake,
    Name,
    Validity,
    Issuer,
}

impl TlsFailure {
    /// Classifies a message of rustls, or one of the API server about a certificate, which is worded as in Go.
    fn of(text: &str) -> Option<Self> {
        let has = |parts: &[&str]| parts.iter().any(|part| text.contains(*part));
        Some(if has(&["InvalidContentType", "UnknownProtocolVersion"]) {
            Self::PlainHttp
        } else if has(&["handshake eof"]) {
            Self::HungUp
        } else if has(&["alert: Certificate", "alert: BadCertificate", "alert: UnknownCA"]) {
            Self::ClientCertificate
        } else if has(&["fatal alert", "peer is incompatible"]) {
            Self::Handshake
        } else if !has(&["certificate"]) {
            return None;
        } else if has(&["NotValidForName", "valid for ", "IP SANs"]) {
            Self::Name
        } else if has(&["Expired", "expired", "NotValidYet", "not valid yet"]) {
            Self::Validity
        } else {
            Self::Issuer
        })
    }
}

/// The settings with which a user mends TLS failures. Each completes a sentence that begins with "set".
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Remedies {
    /// The setting for a CA.
    pub ca: &'static str,
    /// The setting for HTTP without TLS, if there is one.
    pub plain_http: Option<&'static str>,
    /// The settings for a client certificate, if there are any.
    pub identity: Option<&'static str>,
}

impl Remedies {
    /// Returns the remedies of a client that has only a setting for a CA.
    pub const fn new(ca: &'static str) -> Self {
        Self {
            ca,
            plain_http: None,
            identity: None,
        }
    }

    /// Returns an error's message, with a remedy if it is a TLS failure.
    pub fn describe(&self, error: impl Into<Error>) -> String {
        let error = error.into();
        self.describe_tls(&error).unwrap_or_else(|| error.to_string())
    }

    /// Returns the message and the remedy of a TLS failure, and `None` for any other error.
    pub fn describe_tls(&self, error: &Error) -> Option<String> {
        match error {
            Error::Request(error) => self.explain(&root_cause(error)),
            _ => None,
        }
    }

    /// Adds the remedy to the text of a TLS failure. Returns `None` for any other text.
    pub fn explain(&self, text: &str) -> Option<String> {
        let set = |setting: Option<&str>, when| setting.map(|name| format!("; set {name}{when}")).unwrap_or_default();
        let plain_http = set(self.plain_http, " if it uses plain HTTP");
        Some(match TlsFailure::of(text)? {
            TlsFailure::PlainHttp => format!("the server answered an HTTPS request without TLS{plain_http}"),
            TlsFailure::HungUp => format!("the server hung up during the TLS handshake{plain_http}"),
            TlsFailure::ClientCertificate => {
                let remedy = set(self.identity, "");
                format!("the server requires a valid client certificate ({text}){remedy}")
            }
            TlsFailure::Handshake => format!(
                "the TLS handshake failed ({text}); check that the server has a certificate for this name, offers TLS \
                 1.3 or 1.2 with ECDHE and AEAD ciphers, and needs no client certificate"
            ),
            TlsFailure::Name => {
                format!("{text}; use one of the certificate's subject alternative names, or add this name to them")
            }
            TlsFailure::Validity => {
                format!("{text}; check this machine's clock, and renew the server's certificate if the clock is right")
            }
            TlsFailure::Issuer => format!("{text}; set {} for a private CA or a self-signed certificate", self.ca),
        })
    }
}
