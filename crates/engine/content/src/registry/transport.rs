//! TLS and HTTP proxy configuration of registry connections.

use std::path::Path;
use std::sync::Arc;

use engenho_pki::{BundleVerifier, InsecureVerifier};
use reqwest::{Client, ClientBuilder, NoProxy, Proxy};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::endpoints::Endpoint;

/// Returns a client builder with the endpoint's TLS settings and the environment's proxies.
pub(super) fn builder(endpoint: &Endpoint) -> Result<ClientBuilder, String> {
    let mut builder = Client::builder().tls_backend_preconfigured(tls(endpoint)?).no_proxy();
    let bypass = NoProxy::from_string(&bypass_list(&variable("NO_PROXY").unwrap_or_default()));
    for name in ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"] {
        let Some(url) = variable(name) else { continue };
        let proxy = match name {
            "HTTP_PROXY" => Proxy::http(url),
            "HTTPS_PROXY" => Proxy::https(url),
            _ => Proxy::all(url),
        };
        // Omit the value from the error, because it may contain a password.
        let proxy = proxy.map_err(|_| format!("{name} is not the URL of an HTTP proxy"))?;
        builder = builder.proxy(proxy.no_proxy(bypass.clone()));
    }
    Ok(builder)
}

fn variable(name: &str) -> Option<String> {
    let spellings = [name.to_owned(), name.to_lowercase()];
    spellings
        .iter()
        .filter_map(|name| std::env::var(name).ok())
        .find(|value| !value.is_empty())
}

/// Translates Go's `NO_PROXY` syntax into reqwest's, which supports neither ports nor `*.`. Go never proxies loopback.
fn bypass_list(no_proxy: &str) -> String {
    fn host(entry: &str) -> &str {
        let entry = entry.trim();
        let entry = entry.strip_prefix("*.").unwrap_or(entry);
        match entry.strip_prefix('[') {
            Some(rest) => rest.split(']').next().unwrap_or(rest),
            None if entry.matches(':').count() == 1 => entry.split(':').next().unwrap_or(entry),
            None => entry,
        }
    }
    let mut all: Vec<&str> = no_proxy.split(',').map(host).filter(|host| !host.is_empty()).collect();
    if all.contains(&"*") {
        all.extend(["0.0.0.0/0", "::/0"]);
    }
    all.extend(["localhost", "127.0.0.0/8", "::1"]);
    all.join(",")
}

fn tls(endpoint: &Endpoint) -> Result<ClientConfig, String> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let own = endpoint
        .ca_file
        .as_deref()
        .map(certificates)
        .transpose()?
        .unwrap_or_default();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots.add_parsable_certificates(own.iter().cloned());
    let verifier: Option<Arc<dyn ServerCertVerifier>> = if endpoint.skip_verify {
        Some(Arc::new(InsecureVerifier::new(provider)))
    } else {
        let webpki = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
        webpki
            .ok()
            .map(|webpki| Arc::new(BundleVerifier::new(webpki, own)) as _)
    };
    let builder = match verifier {
        Some(verifier) => builder.dangerous().with_custom_certificate_verifier(verifier),
        // A host without any CA certificate can still use plain HTTP.
        None => builder.with_root_certificates(RootCertStore::empty()),
    };
    let Some((cert_file, key_file)) = &endpoint.identity else {
        return Ok(builder.with_no_client_auth());
    };
    let unusable = |error: &dyn std::fmt::Display| format!("failed to load the key {}: {error}", key_file.display());
    let pem = foundation::input::read(key_file, PEM_BYTES_MAX).map_err(|error| unusable(&error))?;
    let key = PrivateKeyDer::from_pem_slice(&pem).map_err(|error| unusable(&error))?;
    let config = builder.with_client_auth_cert(certificates(cert_file)?, key);
    config.map_err(|error| unusable(&error))
}

const PEM_BYTES_MAX: u64 = 16 << 20;

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = foundation::input::read(path, PEM_BYTES_MAX)
        .map_err(|error| format!("failed to read {}: {error}", path.display()))?;
    let found: Vec<_> = CertificateDer::pem_slice_iter(&pem).flatten().collect();
    match found.is_empty() {
        true => Err(format!("{} contains no PEM certificates", path.display())),
        false => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_every_form_of_no_proxy_bypass_the_proxy() {
        assert_eq!(
            bypass_list("registry:5000, *.corp.example,[fd00::1]:443,fd00::/8,,10.0.0.0/8"),
            "registry,corp.example,fd00::1,fd00::/8,10.0.0.0/8,localhost,127.0.0.0/8,::1"
        );
    }
}
