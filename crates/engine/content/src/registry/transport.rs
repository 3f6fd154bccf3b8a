//! The HTTP client of a registry, and the settings that its errors name.

use engenho_http::{Client, Error, Identity, Options, Remedies, Trust};

use super::endpoints::Endpoint;

/// The location of the keys that a remedy names.
pub(super) const SETTINGS: &str = "in this registry's settings in the --registries file";

pub(super) const REMEDIES: Remedies = {
    let mut remedies = Remedies::new("caFile in this registry's settings in the --registries file");
    remedies.plain_http = Some("`plainHttp: true` in this registry's settings in the --registries file");
    remedies.identity = Some("certFile and keyFile in this registry's settings in the --registries file");
    remedies
};

pub(super) fn client(endpoint: &Endpoint) -> Result<Client, Error> {
    let mut options = Options::new(Trust::host_and_file(endpoint.ca_file.as_deref())?);
    if endpoint.skip_verify {
        options.trust = Trust::Unverified;
    }
    if let Some((cert_file, key_file)) = &endpoint.identity {
        options.identity = Some(Identity::read(cert_file, key_file)?);
    }
    options.proxies.check()?;
    options.client()
}

#[cfg(test)]
mod tests {
    use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

    use super::*;

    #[test]
    fn tls_failures_name_their_remedy() {
        for (error, remedy) in [
            (Error::InvalidMessage(InvalidMessage::InvalidContentType), "plainHttp"),
            (Error::InvalidCertificate(CertificateError::UnknownIssuer), "caFile"),
            (Error::InvalidCertificate(CertificateError::Expired), "clock"),
            (
                Error::InvalidCertificate(CertificateError::NotValidForName),
                "alternative names",
            ),
            (
                Error::AlertReceived(AlertDescription::CertificateRequired),
                "set certFile",
            ),
            (Error::AlertReceived(AlertDescription::ProtocolVersion), "TLS 1.3"),
        ] {
            let described = REMEDIES.explain(&error.to_string()).unwrap();
            assert!(described.contains(remedy), "{described}");
        }
        assert_eq!(REMEDIES.explain("Connection refused"), None);
    }
}
