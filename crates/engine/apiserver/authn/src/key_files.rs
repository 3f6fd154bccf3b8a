//! Service account keys in the PEM forms that kube-apiserver reads.

use pkcs8::der::Encode;
use pkcs8::der::asn1::{AnyRef, BitStringRef, OctetStringRef};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};
use x509_parser::certificate::X509Certificate;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;
use x509_parser::x509::SubjectPublicKeyInfo;

/// The algorithm of elliptic curve keys, and its parameter for P-256 (RFC 5480).
const EC_PUBLIC_KEY: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
static P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
/// The algorithm of RSA keys (RFC 3279).
const RSA_ENCRYPTION: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");

/// One key of a PEM file.
pub(crate) enum Key {
    /// A private key in PKCS #8.
    Private(Vec<u8>),
    /// The bits of a public key: an elliptic curve point, or an RSAPublicKey.
    Public(Vec<u8>),
}

/// Returns the keys of a PEM file, including those of its certificates. Returns `None` if one is malformed.
pub(crate) fn keys(pem: &[u8]) -> Option<Vec<Key>> {
    let bits = |info: &SubjectPublicKeyInfo<'_>| Key::Public(info.subject_public_key.data.to_vec());
    let mut keys = Vec::new();
    for block in Pem::iter_from_buffer(pem) {
        let Pem { label, contents } = block.ok()?;
        keys.push(match label.as_str() {
            "PRIVATE KEY" => Key::Private(contents),
            "EC PRIVATE KEY" => Key::Private(private_key_info(false, &contents)?),
            "RSA PRIVATE KEY" => Key::Private(private_key_info(true, &contents)?),
            "RSA PUBLIC KEY" => Key::Public(contents),
            "PUBLIC KEY" => bits(&SubjectPublicKeyInfo::from_der(&contents).ok()?.1),
            "CERTIFICATE" => bits(X509Certificate::from_der(&contents).ok()?.1.public_key()),
            _ => continue,
        });
    }
    Some(keys)
}

fn algorithm(is_rsa: bool) -> AlgorithmIdentifierRef<'static> {
    let (oid, parameters) = match is_rsa {
        true => (RSA_ENCRYPTION, AnyRef::NULL),
        false => (EC_PUBLIC_KEY, AnyRef::from(&P256)),
    };
    AlgorithmIdentifierRef {
        oid,
        parameters: Some(parameters),
    }
}

/// Wraps a key of PKCS #1 or SEC 1 in PKCS #8.
fn private_key_info(is_rsa: bool, key: &[u8]) -> Option<Vec<u8>> {
    PrivateKeyInfoRef::new(algorithm(is_rsa), OctetStringRef::new(key).ok()?)
        .to_der()
        .ok()
}

/// Returns the SubjectPublicKeyInfo of a public key's bits.
pub(crate) fn public_key_info(is_rsa: bool, bits: &[u8]) -> Option<Vec<u8>> {
    let info = SubjectPublicKeyInfoRef {
        algorithm: algorithm(is_rsa),
        subject_public_key: BitStringRef::from_bytes(bits).ok()?,
    };
    info.to_der().ok()
}

#[cfg(test)]
mod tests {
    use pkcs8::der::Decode;
    use proptest::prelude::*;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};

    use super::*;
    use crate::TokenKeys;

    fn pem(label: &str, der: &[u8]) -> Vec<u8> {
        let text = data_encoding::BASE64.encode(der);
        format!("-----BEGIN {label}-----\r\n{text}\r\n-----END {label}-----\r\n").into_bytes()
    }

    #[test]
    fn every_form_of_a_key_verifies_its_tokens() {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let private = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        let private = private.as_ref();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, private, &random).expect("a key");
        let public = pem(
            "PUBLIC KEY",
            &public_key_info(false, pair.public_key().as_ref()).expect("DER"),
        );
        let signing = TokenKeys::from_pem(&pem("PRIVATE KEY", private)).expect("keys");
        let token = signing.sign(&serde_json::json!({"iss": "x"})).expect("a token");
        assert!(TokenKeys::from_pem(&public).is_err());
        let sec1 = PrivateKeyInfoRef::from_der(private)
            .expect("PKCS #8")
            .private_key
            .as_bytes();
        for file in [pem("PRIVATE KEY", private), pem("EC PRIVATE KEY", sec1), public] {
            let other = TokenKeys::generate().expect("keys");
            assert!(other.verify(&token).expect("a token").is_err());
            let accepting = other.accepting_pem(&file).expect("keys");
            assert!(accepting.verify(&token).expect("a token").is_ok());
        }
    }

    proptest! {
        #[test]
        fn random_content_is_no_key(label in "((EC |RSA )?(PRIVATE|PUBLIC) KEY|CERTIFICATE)", bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let keys = TokenKeys::generate().expect("keys");
            prop_assert!(keys.accepting_pem(&pem(&label, &bytes)).is_err());
        }
    }
}
