//! Service account keys in the PEM forms that kube-apiserver reads.

use x509_parser::certificate::X509Certificate;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;
use x509_parser::x509::SubjectPublicKeyInfo;

/// DER of the AlgorithmIdentifiers of P-256 (RFC 5480) and RSA (RFC 3279) keys.
const P256: &[u8] = b"\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const RSA: &[u8] = b"\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";
const SEQUENCE: u8 = 0x30;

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
    for block in Pem::iter_from_buffer(pem.strip_prefix(b"\xef\xbb\xbf").unwrap_or(pem)) {
        let Pem { label, contents } = block.ok()?;
        keys.push(match label.as_str() {
            "PRIVATE KEY" => Key::Private(contents),
            "EC PRIVATE KEY" => Key::Private(pkcs8(P256, &contents)),
            "RSA PRIVATE KEY" => Key::Private(pkcs8(RSA, &contents)),
            "RSA PUBLIC KEY" => Key::Public(contents),
            "PUBLIC KEY" => bits(&SubjectPublicKeyInfo::from_der(&contents).ok()?.1),
            "CERTIFICATE" => bits(X509Certificate::from_der(&contents).ok()?.1.public_key()),
            _ => continue,
        });
    }
    Some(keys)
}

fn pkcs8(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    der(SEQUENCE, &[&b"\x02\x01\x00"[..], algorithm, &der(0x04, key)].concat())
}

/// Returns the SubjectPublicKeyInfo of a public key's bits.
pub(crate) fn public_key_info(is_rsa: bool, bits: &[u8]) -> Vec<u8> {
    let algorithm = if is_rsa { RSA } else { P256 };
    der(SEQUENCE, &[algorithm, &der(0x03, &[&[0][..], bits].concat())].concat())
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    let mut out = vec![tag];
    match u8::try_from(content.len()) {
        Ok(short) if short < 0x80 => out.push(short),
        _ => {
            out.push(0x80 | length.len() as u8);
            out.extend(length);
        }
    }
    out.extend(content);
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
    use x509_parser::asn1_rs::Any;

    use super::*;
    use crate::TokenKeys;

    fn pem(label: &str, der: &[u8]) -> Vec<u8> {
        let text = data_encoding::BASE64.encode(der);
        format!("\u{feff}-----BEGIN {label}-----\r\n{text}\r\n-----END {label}-----\r\n").into_bytes()
    }

    #[test]
    fn every_form_of_a_key_verifies_its_tokens() {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let private = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        let private = private.as_ref();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, private, &random).expect("a key");
        let public = pem("PUBLIC KEY", &public_key_info(false, pair.public_key().as_ref()));
        let signing = TokenKeys::from_pem(&pem("PRIVATE KEY", private)).expect("keys");
        let token = signing.sign(&serde_json::json!({"iss": "x"})).expect("a token");
        assert!(TokenKeys::from_pem(&public).is_err());
        // The key in SEC 1 follows the headers, the version and the algorithm.
        let sec1 = &private[3 + 3 + P256.len() + 2..];
        for file in [pem("PRIVATE KEY", private), pem("EC PRIVATE KEY", sec1), public] {
            let other = TokenKeys::generate().expect("keys");
            assert!(other.verify(&token).expect("a token").is_err());
            let accepting = other.accepting_pem(&file).expect("keys");
            assert!(accepting.verify(&token).expect("a token").is_ok());
        }
    }

    proptest! {
        #[test]
        fn der_of_any_length_is_read_back(length in 0_usize..70_000) {
            let content = vec![7; length];
            let encoded = der(0x04, &content);
            let (rest, read) = Any::from_der(&encoded).expect("DER");
            prop_assert!(rest.is_empty() && read.data == content);
        }

        #[test]
        fn random_content_is_no_key(label in "((EC |RSA )?(PRIVATE|PUBLIC) KEY|CERTIFICATE)", bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let keys = TokenKeys::generate().expect("keys");
            prop_assert!(keys.accepting_pem(&pem(&label, &bytes)).is_err());
        }
    }
}
