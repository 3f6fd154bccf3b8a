//! TLS to backends whose certificate nobody has asked to verify.

use std::io;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{ActiveKeyExchange, SupportedKxGroup};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{AlertDescription, DigitallySignedStruct, Error, NamedGroup, SignatureScheme};

/// Accepts a certificate of any version and key type. The handshake's signature is not checked either: it would only
/// prove that the peer has a key of its own choice.
#[derive(Debug)]
pub(crate) struct AnyServer(pub Vec<SignatureScheme>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.0.clone();
        schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
        // RSASSA-PSS keys (RFC 8446) and the Brainpool curves (RFC 8734).
        schemes.extend([0x0809_u16, 0x080a, 0x080b, 0x081a, 0x081b, 0x081c].map(SignatureScheme::from));
        schemes
    }
}

/// In TLS 1.2, a server uses a P-521 certificate only if the client lists that curve. ring cannot exchange keys on it,
/// so it is listed last, and only to a server that has [refused](is_refusal) the other curves.
#[derive(Debug)]
pub(crate) struct ListedP521;

impl SupportedKxGroup for ListedP521 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Err(Error::General(
            "key exchange on P-521 is not supported; enable X25519 or P-256 in the backend".to_owned(),
        ))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

/// Returns whether a server has found no parameters that both sides support.
pub(crate) fn is_refusal(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    matches!(cause, Some(Error::AlertReceived(AlertDescription::HandshakeFailure)))
}
