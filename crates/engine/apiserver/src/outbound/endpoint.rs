//! Endpoints of authentication and authorization webhooks, which are configured with a kubeconfig file.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Request, header};

use crate::outbound::{ClientCertificate, Destination, Roots, Tls};

/// A webhook's connection settings from a kubeconfig.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Endpoint {
    /// HTTPS URL of the webhook.
    pub url: String,
    /// PEM bundle of trusted CAs; `None` for the host's trust store.
    pub certificate_authority: Option<Bytes>,
    /// `insecure-skip-tls-verify`.
    pub unverified: bool,
    /// `tls-server-name`; `None` for the host of the URL.
    pub server_name: Option<String>,
    /// Client certificate to present.
    pub client: Option<ClientCertificate>,
    /// Bearer token to send.
    pub token: Option<String>,
}

/// A validated [`Endpoint`], ready for requests.
#[derive(Debug)]
pub(crate) struct ResolvedEndpoint {
    pub to: Destination,
    path: String,
    token: Option<HeaderValue>,
}

impl Endpoint {
    /// Validates the URL and the token.
    pub(crate) fn resolve(&self) -> Result<ResolvedEndpoint, String> {
        let roots = match &self.certificate_authority {
            _ if self.unverified => Roots::Unverified,
            Some(pem) => Roots::Bundle(pem.clone()),
            None => Roots::System,
        };
        let (mut to, path) = destination(&self.url, roots.clone())?;
        to.tls = Some(Arc::new(Tls {
            roots,
            server_name: self.server_name.clone().unwrap_or_else(|| to.host.clone()),
            client: self.client.clone(),
        }));
        let token = match &self.token {
            Some(token) => {
                let mut value = HeaderValue::from_str(&format!("Bearer {token}"))
                    .map_err(|_| "the token contains characters that are invalid in an HTTP header".to_owned())?;
                value.set_sensitive(true);
                Some(value)
            }
            None => None,
        };
        Ok(ResolvedEndpoint { to, path, token })
    }
}

impl ResolvedEndpoint {
    /// Builds the POST of a review. `query` is appended to the path and includes its question mark.
    pub(crate) fn request(&self, query: &str, review: &serde_json::Value) -> Result<Request<Bytes>, http::Error> {
        let mut request = Request::post(format!("{}{query}", self.path))
            .header(header::ACCEPT, "application/json, */*")
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, token.clone());
        }
        request.body(Bytes::from(review.to_string()))
    }
}

/// Splits an HTTPS URL into destination and path.
pub(crate) fn destination(url: &str, roots: Roots) -> Result<(Destination, String), String> {
    let uri: http::Uri = url.parse().map_err(|error| format!("invalid URL {url:?}: {error}"))?;
    let host = uri.host().filter(|_| uri.scheme_str() == Some("https"));
    let host = host.ok_or_else(|| format!("{url:?} is not an HTTPS URL"))?;
    let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
    let to = Destination {
        host: host.to_owned(),
        port: uri.port_u16().unwrap_or(443),
        tls: Some(Arc::new(Tls {
            roots,
            server_name: host.to_owned(),
            client: None,
        })),
        node: None,
    };
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    Ok((to, path.to_owned()))
}
