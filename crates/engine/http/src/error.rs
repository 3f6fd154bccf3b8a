//! Errors of outbound requests, with the remedy for each TLS failure.

use std::path::PathBuf;

const URL_REMEDY: &str = "use http:// or https://, not SOCKS, and percent-encode special characters in the password";

/// Failure to set up a client, or of a request. It never includes a URL, which can hold credentials.
#[derive(Debug, thiserror::Error)]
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
    #[error("{0} is not the URL of an HTTP proxy; {URL_REMEDY}")]
    ProxyUrl(&'static str),
    /// A request would have used the proxy of this setting, whose value is invalid or a SOCKS URL.
    #[error("{0} is not the URL of an HTTP proxy; {URL_REMEDY}, or add the server to NO_PROXY")]
    UnusableProxy(&'static str),
    /// The address is the proxy's host and port.
    #[error("failed to connect through the proxy {address} from {setting}: {failure}; check the proxy and {setting}")]
    Proxy {
        setting: &'static str,
        address: String,
        failure: ProxyFailure,
    },
    #[error("failed to connect through the proxy: {}", root_cause(.0.as_ref()))]
    Tunnel(Box<dyn std::error::Error + Send + Sync>),
    #[error("the target of a redirect is not an HTTP URL")]
    RedirectTarget,
    #[error("request timed out")]
    TimedOut,
    #[error("{}{}", if .0.is_connect() { "failed to connect: " } else { "" }, plain_words(&root_cause(.0)))]
    Request(reqwest::Error),
}

/// The reason why a proxy did not pass a request on.
#[derive(Debug, thiserror::Error)]
pub enum ProxyFailure {
    #[error("it requires a valid user name and password (407)")]
    Credentials,
    #[error("it refused the tunnel or could not reach the server")]
    Refused,
    #[error("the connection timed out")]
    TimedOut,
    #[error("{}", plain_words(.0))]
    Connection(String),
}

impl ProxyFailure {
    /// Classifies by text, because hyper-util does not export the error type of its tunnels.
    pub(crate) fn of(error: &dyn std::error::Error) -> Self {
        let cause = root_cause(error);
        match cause.as_str() {
            "tunnel error: proxy authorization required" => Self::Credentials,
            "tunnel error: unsuccessful" => Self::Refused,
            _ => Self::Connection(cause),
        }
    }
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
            Self::Request(error) => can_pass(&root_cause(error)),
            Self::Proxy { failure, .. } => match failure {
                ProxyFailure::Credentials => false,
                ProxyFailure::Refused | ProxyFailure::TimedOut => true,
                ProxyFailure::Connection(cause) => can_pass(cause),
            },
            Self::TimedOut | Self::Tunnel(_) => true,
            _ => false,
        }
    }

    /// Returns whether the message names a proxy's setting and its remedy, so that the server is not to blame.
    pub fn is_proxy(&self) -> bool {
        matches!(self, Self::Proxy { .. } | Self::UnusableProxy(_))
    }

    /// Returns whether the server or the proxy did not answer in time.
    pub fn is_timeout(&self) -> bool {
        matches!(
            self,
            Self::TimedOut
                | Self::Proxy {
                    failure: ProxyFailure::TimedOut,
                    ..
                }
        )
    }
}

/// Returns whether a failure with this root cause can be temporary.
fn can_pass(cause: &str) -> bool {
    matches!(
        TlsFailure::of(cause),
        None | Some(TlsFailure::HungUp | TlsFailure::Handshake)
    )
}

/// Rewords the common certificate errors of rustls. Returns any other text unchanged.
fn plain_words(text: &str) -> String {
    let Some(cause) = text.strip_prefix("invalid peer certificate: ") else {
        return text.to_owned();
    };
    if let Some(names) = cause.strip_prefix("certificate not valid for name ") {
        let noise = ["DnsName(", "IpAddress(", ")", "\""];
        let names = noise
            .iter()
            .fold(names.to_owned(), |names, part| names.replace(part, ""));
        let names = names.replace("; certificate is", ": it is");
        return format!("the server's certificate is not valid for {names}");
    }
    let words = match cause {
        "UnknownIssuer" => "is signed by an unknown authority",
        "BadSignature" => "has a signature that does not match the trusted CA",
        "NotValidForName" => "is not valid for this name",
        _ if cause.contains("CaUsedAsEndEntity") => "is self-signed or a CA's own, and is not trusted",
        _ if cause == "Expired" || cause.starts_with("certificate expired") => "has expired",
        _ if cause == "NotValidYet" || cause.starts_with("certificate not valid yet") => "is not valid yet",
        _ => return text.to_owned(),
    };
    format!("the server's certificate {words}")
}

/// Returns the text of the innermost cause, which is the most specific.
pub(crate) fn root_cause(error: &dyn std::error::Error) -> String {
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
        let failure = TlsFailure::of(text)?;
        let text = plain_words(text);
        Some(match failure {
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
