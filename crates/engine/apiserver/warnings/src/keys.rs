//! Extraction of public keys from DER certificates and private keys, to check that the two match.

use engenho_validation::pem::element;
use ring::signature::{Ed25519KeyPair, KeyPair};

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OBJECT: u8 = 0x06;
const SEQUENCE: u8 = 0x30;
/// Context-specific tags `[0]` and `[1]`, of optional fields.
const FIELD_0: u8 = 0xa0;
const FIELD_1: u8 = 0xa1;

const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01];
const CURVE: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const EDWARDS: &[u8] = &[0x2b, 0x65, 0x70];

/// The public key in a certificate or private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Key {
    /// An RSA modulus.
    Rsa(Vec<u8>),
    /// An elliptic curve point. A private key may omit it.
    Curve(Option<Vec<u8>>),
    /// An Ed25519 public key.
    Edwards(Vec<u8>),
    /// A key of another algorithm.
    Other,
}

/// Sequential reader of DER elements.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Consumes the next element if it has this tag, and returns its content.
    fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        let (found, content, rest) = element(self.0)?;
        (found == tag).then(|| {
            self.0 = rest;
            content
        })
    }

    /// Consumes a SEQUENCE and returns a reader of its content.
    fn sequence(&mut self) -> Option<Reader<'a>> {
        self.take(SEQUENCE).map(Reader)
    }

    /// Consumes a BIT STRING of whole bytes and returns them.
    fn bits(&mut self) -> Option<&'a [u8]> {
        self.take(BIT_STRING)?.strip_prefix(&[0])
    }
}

/// Strips the leading zeros of an INTEGER, which only mark it as non-negative.
fn number(digits: &[u8]) -> Vec<u8> {
    let zeros = digits.iter().take_while(|digit| **digit == 0).count();
    digits[zeros..].to_vec()
}

/// Returns the public key of a certificate.
///
/// # Errors
/// The message of Go's parser, if the certificate is malformed up to and including the key.
pub(crate) fn of_certificate(der: &[u8]) -> Result<Key, String> {
    let malformed = |what: &str| format!("x509: malformed {what}");
    let mut outer = Reader(der);
    let mut certificate = outer.sequence().ok_or_else(|| malformed("certificate"))?;
    if !outer.0.is_empty() {
        return Err("x509: trailing data".to_owned());
    }
    let mut signed = certificate.sequence().ok_or_else(|| malformed("tbs certificate"))?;
    if let Some(version) = signed.take(FIELD_0) {
        Reader(version).take(INTEGER).ok_or_else(|| malformed("version"))?;
    }
    signed.take(INTEGER).ok_or_else(|| malformed("serial number"))?;
    for what in ["signature algorithm identifier", "issuer", "validity", "issuer"] {
        signed.sequence().ok_or_else(|| malformed(what))?;
    }
    let mut key = signed.sequence().ok_or_else(|| malformed("spki"))?;
    let mut algorithm = key
        .sequence()
        .ok_or_else(|| malformed("public key algorithm identifier"))?;
    let object = algorithm
        .take(OBJECT)
        .ok_or_else(|| malformed("public key algorithm identifier"))?;
    let bits = key.bits().ok_or_else(|| malformed("subjectPublicKey"))?;
    Ok(match object {
        RSA => {
            let modulus = Reader(bits).sequence().and_then(|mut key| key.take(INTEGER));
            Key::Rsa(number(
                modulus.ok_or_else(|| "x509: invalid RSA public key".to_owned())?,
            ))
        }
        CURVE => Key::Curve(Some(bits.to_vec())),
        EDWARDS => Key::Edwards(bits.to_vec()),
        _ => Key::Other,
    })
}

/// Returns the public key of a PKCS #1, PKCS #8 or SEC 1 private key.
///
/// # Errors
/// Go's message, if the bytes are in none of these formats.
pub(crate) fn private(der: &[u8]) -> Result<Key, String> {
    match rsa(der).or_else(|| wrapped(der)).or_else(|| curve(der)) {
        None => Err("tls: failed to parse private key".to_owned()),
        Some(Key::Other) => Err("tls: found unknown private key type in PKCS#8 wrapping".to_owned()),
        Some(key) => Ok(key),
    }
}

fn rsa(der: &[u8]) -> Option<Key> {
    let mut key = Reader(der).sequence()?;
    key.take(INTEGER)?;
    let modulus = key.take(INTEGER)?;
    // A valid key also has two exponents and two primes.
    for _ in 0..4 {
        key.take(INTEGER)?;
    }
    Some(Key::Rsa(number(modulus)))
}

fn wrapped(der: &[u8]) -> Option<Key> {
    let mut key = Reader(der).sequence()?;
    key.take(INTEGER)?;
    let object = key.sequence()?.take(OBJECT)?;
    let inner = key.take(OCTET_STRING)?;
    match object {
        RSA => rsa(inner),
        CURVE => curve(inner),
        EDWARDS => {
            let seed = Reader(inner).take(OCTET_STRING)?;
            let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
            Some(Key::Edwards(pair.public_key().as_ref().to_vec()))
        }
        _ => Some(Key::Other),
    }
}

fn curve(der: &[u8]) -> Option<Key> {
    let mut key = Reader(der).sequence()?;
    if key.take(INTEGER)? != [1] {
        return None;
    }
    key.take(OCTET_STRING)?;
    key.take(FIELD_0);
    let point = key.take(FIELD_1).and_then(|field| Reader(field).bits());
    Some(Key::Curve(point.map(<[u8]>::to_vec)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use yasna::models::TaggedDerValue;
    use yasna::{PCBit, Tag, TagClass};

    /// Encodes a value with the given identifier octet.
    fn der(identifier: u8, parts: &[Vec<u8>]) -> Vec<u8> {
        let tag = Tag {
            tag_class: [TagClass::Universal, TagClass::ContextSpecific][usize::from(identifier >> 7)],
            tag_number: u64::from(identifier & 0x1f),
        };
        let form = [PCBit::Primitive, PCBit::Constructed][usize::from((identifier >> 5) & 1)];
        let value = TaggedDerValue::from_tag_pc_and_bytes(tag, form, parts.concat());
        yasna::construct_der(|writer| writer.write_tagged_der(&value))
    }

    fn int(digits: &[u8]) -> Vec<u8> {
        der(INTEGER, &[digits.to_vec()])
    }

    fn certificate(object: &[u8], bits: &[u8]) -> Vec<u8> {
        let empty = || der(SEQUENCE, &[]);
        let algorithm = der(SEQUENCE, &[der(OBJECT, &[object.to_vec()])]);
        let key = der(SEQUENCE, &[algorithm, der(BIT_STRING, &[[&[0], bits].concat()])]);
        let version = der(FIELD_0, &[int(&[2])]);
        let signed = der(SEQUENCE, &[version, int(&[1]), empty(), empty(), empty(), empty(), key]);
        der(SEQUENCE, &[signed, empty(), der(BIT_STRING, &[vec![0]])])
    }

    fn rsa_key(modulus: &[u8]) -> Vec<u8> {
        let numbers = [&[0], modulus, &[3], &[5], &[7], &[11]];
        der(SEQUENCE, &numbers.map(int))
    }

    #[test]
    fn public_key_is_read_from_certificate() {
        let public = der(SEQUENCE, &[int(&[0, 0x91]), int(&[3])]);
        assert_eq!(of_certificate(&certificate(RSA, &public)), Ok(Key::Rsa(vec![0x91])));
        assert_eq!(
            of_certificate(&certificate(CURVE, &[4, 1])),
            Ok(Key::Curve(Some(vec![4, 1])))
        );
        assert_eq!(of_certificate(&certificate(EDWARDS, &[1])), Ok(Key::Edwards(vec![1])));
        assert_eq!(of_certificate(&certificate(&[0x2a], &[1])), Ok(Key::Other));
        let error = |der: &[u8]| of_certificate(der).unwrap_err();
        assert_eq!(error(&[1, 2]), "x509: malformed certificate");
        assert_eq!(
            error(&[certificate(RSA, &public), vec![0]].concat()),
            "x509: trailing data"
        );
        assert_eq!(error(&der(SEQUENCE, &[])), "x509: malformed tbs certificate");
        let empty = der(SEQUENCE, &[der(SEQUENCE, &[])]);
        assert_eq!(error(&empty), "x509: malformed serial number");
        assert_eq!(error(&certificate(RSA, &[])), "x509: invalid RSA public key");
    }

    #[test]
    fn public_key_is_read_from_private_key() {
        let modulus = Ok(Key::Rsa(vec![0x91]));
        assert_eq!(private(&rsa_key(&[0, 0x91])), modulus);
        let wrap = |object: &[u8], inner: Vec<u8>| {
            let algorithm = der(SEQUENCE, &[der(OBJECT, &[object.to_vec()])]);
            der(SEQUENCE, &[int(&[0]), algorithm, der(OCTET_STRING, &[inner])])
        };
        assert_eq!(private(&wrap(RSA, rsa_key(&[0, 0x91]))), modulus);
        let point = der(FIELD_1, &[der(BIT_STRING, &[vec![0, 4, 1]])]);
        let sec1 = |more: Vec<u8>| der(SEQUENCE, &[int(&[1]), der(OCTET_STRING, &[vec![9]]), more]);
        assert_eq!(private(&sec1(point)), Ok(Key::Curve(Some(vec![4, 1]))));
        assert_eq!(private(&wrap(CURVE, sec1(Vec::new()))), Ok(Key::Curve(None)));
        assert!(matches!(
            private(&wrap(EDWARDS, der(OCTET_STRING, &[vec![7; 32]]))),
            Ok(Key::Edwards(public)) if public.len() == 32
        ));
        assert_eq!(
            private(&wrap(&[0x2a], vec![])),
            Err("tls: found unknown private key type in PKCS#8 wrapping".to_owned())
        );
        assert_eq!(private(&[]), Err("tls: failed to parse private key".to_owned()));
    }

    proptest! {
        #[test]
        fn random_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = (of_certificate(&bytes), private(&bytes));
        }

        #[test]
        fn corrupted_certificate_does_not_panic(at in 0_usize..80, byte in any::<u8>()) {
            let mut bytes = certificate(CURVE, &[4, 1]);
            if let Some(slot) = bytes.get_mut(at) {
                *slot = byte;
            }
            let _ = of_certificate(&bytes);
        }
    }
}
