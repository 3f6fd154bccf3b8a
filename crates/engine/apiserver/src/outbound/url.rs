//! Requests to a URL that a user has configured, which may name a Service of this cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_http::{Remedies, pem};
use http::{HeaderValue, Request, Response, Uri, header};

use super::services::{self, ServiceRef};
use super::{Call, Destination, Egress, External, OutboundError, Roots, Tls, call};

const RESPONSE_BYTES_MAX: usize = 2 << 20;

/// Checks that paths can be appended to a URL, and that it holds no credentials.
pub fn check_base(url: &str) -> Result<(), &'static str> {
    let is_plain = |uri: Uri| {
        matches!(uri.scheme_str(), Some("http" | "https")) && uri.host().is_some_and(|host| !host.is_empty())
    };
    match url.parse().is_ok_and(is_plain) && !url.contains(['?', '#', '@']) {
        true => Ok(()),
        false => Err("must be an https:// or http:// URL without credentials, a query or a fragment"),
    }
}

fn service<'a>(host: &'a str, port: u16, cluster_domain: &str) -> Option<ServiceRef<'a>> {
    let host = host
        .strip_suffix(cluster_domain)
        .and_then(|rest| rest.strip_suffix('.'))
        .unwrap_or(host);
    let (name, namespace) = host.strip_suffix(".svc")?.split_once('.')?;
    Some(ServiceRef { namespace, name, port })
}

pub(crate) async fn fetch(
    egress: &Egress<'_>,
    mut request: Request<Bytes>,
    ca_pem: &str,
    timeout: Duration,
) -> Result<Response<Bytes>, String> {
    let uri = request.uri().clone();
    let (authority, path) = uri
        .authority()
        .zip(uri.path_and_query())
        .ok_or("the URL is not absolute")?;
    let (name, is_plain) = (
        authority.host().trim_matches(['[', ']']),
        uri.scheme_str() == Some("http"),
    );
    let port = uri.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
    let (host, port) = match service(name, port, egress.cluster_domain) {
        Some(service) => services::resolve(egress.storage, egress.catalog, egress.entropy, &service)
            .map_err(|status| status.message)?,
        None => {
            request.extensions_mut().insert(External);
            (name.to_owned(), port)
        }
    };
    let roots = match ca_pem {
        "" => Roots::System,
        saved => Roots::Bundle(pem::normalize(saved.as_bytes()).into()),
    };
    let tls = (!is_plain).then(|| {
        Arc::new(Tls {
            roots,
            server_name: name.to_owned(),
            client: None,
        })
    });
    let host_header = HeaderValue::from_str(authority.as_str()).map_err(|error| error.to_string())?;
    request.headers_mut().insert(header::HOST, host_header);
    *request.uri_mut() = path.clone().into();
    let outgoing = Call {
        to: &Destination {
            host,
            port,
            tls,
            node: None,
        },
        request,
        timeout,
        response_bytes_max: RESPONSE_BYTES_MAX,
    };
    let outbound = egress.outbound.ok_or_else(|| OutboundError::Disabled.to_string())?;
    call(outbound, outgoing).await.map_err(|error| match error {
        OutboundError::Tls { reason } => Remedies::new("caBundle").explain(&reason).unwrap_or(reason),
        error => error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_names_are_recognised() {
        let parsed = |host| service(host, 1, "cluster.local").map(|service| (service.namespace, service.name));
        assert_eq!(parsed("vault.infra.svc"), Some(("infra", "vault")));
        assert_eq!(parsed("vault.infra.svc.cluster.local"), Some(("infra", "vault")));
        assert_eq!(parsed("vault.svc.example.org"), None);
        assert!(service("vault.infra.svc.corp.test", 1, "corp.test").is_some());
        assert!(service("vault.infra.svc.cluster.local", 1, "corp.test").is_none());
    }

    #[test]
    fn base_urls_are_absolute_and_have_no_query() {
        assert_eq!(check_base("https://[::1]:8200/prefix/"), Ok(()));
        for url in [
            "",
            "vault:8200",
            "ftp://a",
            "http://a/?",
            "http://a/#",
            "https://user:secret@a",
        ] {
            assert!(check_base(url).is_err(), "{url}");
        }
    }
}
