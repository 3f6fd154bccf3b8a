//! Mutual TLS 1.3 with raw public keys (RFC 7250). ALPN selects the protocol version.

use std::fmt;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, ServerConfig,
    SignatureScheme,
};

use crate::config::Config;
use crate::identity::{Identity, PublicKey};

const ALPN_PREFIX: &str = "engenho-volume/";

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| rustls::crypto::ring::default_provider().into());

fn protocols(config: &Config) -> Vec<Vec<u8>> {
    let versions = config.versions.clone().rev();
    versions
        .map(|version| format!("{ALPN_PREFIX}{version}").into_bytes())
        .collect()
}

pub(crate) fn version_of(protocol: &[u8]) -> Option<u16> {
    str::from_utf8(protocol).ok()?.strip_prefix(ALPN_PREFIX)?.parse().ok()
}

pub(crate) fn client(identity: &Identity, config: &Config, peer: PublicKey) -> Result<Arc<ClientConfig>, Error> {
    let mut tls = ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(KnownKeys(Box::new(move |key| *key == peer))))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(identity.key.clone())));
    tls.alpn_protocols = protocols(config);
    tls.resumption = Resumption::disabled();
    Ok(Arc::new(tls))
}

pub(crate) fn server(identity: &Identity, config: &Config, known: KnownKeys) -> Result<Arc<ServerConfig>, Error> {
    let mut tls = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(known))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(identity.key.clone())));
    tls.alpn_protocols = protocols(config);
    // A resumed session would admit a key that is no longer known.
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    tls.send_tls13_tickets = 0;
    Ok(Arc::new(tls))
}

/// The verifier of both sides.
pub(crate) struct KnownKeys(pub(crate) Box<dyn Fn(&PublicKey) -> bool + Send + Sync>);

impl KnownKeys {
    fn check(&self, der: &[u8]) -> Result<(), Error> {
        match PublicKey::from_der(der) {
            Some(key) if (self.0)(&key) => Ok(()),
            _ => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }
}

impl fmt::Debug for KnownKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KnownKeys")
    }
}

/// The methods that the two verifier traits have in common.
macro_rules! raw_key_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &PROVIDER.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for KnownKeys {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }

    raw_key_signatures!();
}

impl ClientCertVerifier for KnownKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }

    raw_key_signatures!();
}

#[cfg(test)]
mod tests {
    use rustls::sign::CertifiedKey;

    use crate::{Config, Error, Identity, Listener, connect};

    #[test]
    fn known_public_key_without_its_private_key_is_refused_by_both_sides() {
        let [real, other] = [(); 2].map(|()| Identity::generate().unwrap());
        let mut mismatched = real.clone();
        mismatched.key = CertifiedKey::new(real.key.cert.clone(), other.key.key.clone()).into();
        let config = Config {
            handshake_timeout: std::time::Duration::from_secs(120),
            ..Config::default()
        };
        for (client, server) in [(&real, &mismatched), (&mismatched, &real)] {
            let listener = Listener::bind(([127, 0, 0, 1], 0).into(), server, &config, |_| true, drop).unwrap();
            let error = connect(client, listener.local_addr(), real.public_key(), &config).err();
            assert!(matches!(error, Some(Error::Tls(_))), "{error:?}");
        }
    }
}
