//! Key generation for pod certificates, and the stub PKCS #10 request that proves possession of a key.

use p521::ecdsa::signature::Signer as _;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use ring::error::{KeyRejected, Unspecified};
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm,
    Ed25519KeyPair, KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair,
};
use rsa::pkcs8::EncodePrivateKey as _;
use yasna::models::ObjectIdentifier;
use yasna::{DERWriter, Tag, construct_der};

/// The object identifiers of an `AlgorithmIdentifier`: the algorithm, and its parameter if it has one. An empty one is NULL.
type Algorithm = &'static [&'static [u64]];

const EC_PUBLIC_KEY: &[u64] = &[1, 2, 840, 10045, 2, 1];
const P256: Algorithm = &[EC_PUBLIC_KEY, &[1, 2, 840, 10045, 3, 1, 7]];
const P384: Algorithm = &[EC_PUBLIC_KEY, &[1, 3, 132, 0, 34]];
const P521: Algorithm = &[EC_PUBLIC_KEY, &[1, 3, 132, 0, 35]];
const ECDSA_SHA256: Algorithm = &[&[1, 2, 840, 10045, 4, 3, 2]];
const ECDSA_SHA384: Algorithm = &[&[1, 2, 840, 10045, 4, 3, 3]];
const ECDSA_SHA512: Algorithm = &[&[1, 2, 840, 10045, 4, 3, 4]];
const ED25519: Algorithm = &[&[1, 3, 101, 112]];
const RSA: Algorithm = &[&[1, 2, 840, 113_549, 1, 1, 1], &[]];
const RSA_SHA256: Algorithm = &[&[1, 2, 840, 113_549, 1, 1, 11], &[]];

/// A `keyType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyType {
    Ed25519,
    P256,
    P384,
    P521,
    /// With the size of the modulus in bits.
    Rsa(usize),
}

/// A failure to get a key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error("podCertificate keyType {0:?} is unknown")]
    Unknown(String),
    #[error("failed to generate a private key")]
    Generation(#[from] Unspecified),
}

impl From<KeyRejected> for KeyError {
    fn from(_: KeyRejected) -> Self {
        Self::Generation(Unspecified)
    }
}

/// A new key.
pub(super) struct NewKey {
    /// The private key in PKCS #8.
    pub private: Vec<u8>,
    /// A PKCS #10 request without a subject or attributes.
    pub stub_request: Vec<u8>,
}

impl KeyType {
    pub(crate) fn parse(name: &str) -> Result<Self, KeyError> {
        match name {
            "ED25519" => Ok(Self::Ed25519),
            "ECDSAP256" => Ok(Self::P256),
            "ECDSAP384" => Ok(Self::P384),
            "ECDSAP521" => Ok(Self::P521),
            "RSA3072" => Ok(Self::Rsa(3072)),
            "RSA4096" => Ok(Self::Rsa(4096)),
            other => Err(KeyError::Unknown(other.to_owned())),
        }
    }

    /// Blocks, for RSA up to seconds.
    pub(super) fn generate(self) -> Result<NewKey, KeyError> {
        match self {
            Self::Ed25519 => ed25519(),
            Self::P256 => ecdsa(&ECDSA_P256_SHA256_ASN1_SIGNING, P256, ECDSA_SHA256),
            Self::P384 => ecdsa(&ECDSA_P384_SHA384_ASN1_SIGNING, P384, ECDSA_SHA384),
            Self::P521 => ecdsa_p521(),
            Self::Rsa(bits) => rsa(bits),
        }
    }
}

/// ring would encode the key as PKCS #8 version 2, which OpenSSL 3.0 cannot read.
fn ed25519() -> Result<NewKey, KeyError> {
    let mut seed = [0; 32];
    SystemRandom::new().fill(&mut seed)?;
    let key = Ed25519KeyPair::from_seed_unchecked(&seed)?;
    let info = request_info(ED25519, key.public_key().as_ref());
    Ok(NewKey {
        private: pkcs8(ED25519, &construct_der(|der| der.write_bytes(&seed))),
        stub_request: signed(&info, ED25519, key.sign(&info).as_ref()),
    })
}

fn ecdsa(scheme: &'static EcdsaSigningAlgorithm, curve: Algorithm, hash: Algorithm) -> Result<NewKey, KeyError> {
    let random = SystemRandom::new();
    let private = EcdsaKeyPair::generate_pkcs8(scheme, &random)?;
    let key = EcdsaKeyPair::from_pkcs8(scheme, private.as_ref(), &random)?;
    let info = request_info(curve, key.public_key().as_ref());
    Ok(NewKey {
        private: private.as_ref().to_vec(),
        stub_request: signed(&info, hash, key.sign(&random, &info)?.as_ref()),
    })
}

fn ecdsa_p521() -> Result<NewKey, KeyError> {
    let mut scalar = [0; 66];
    SystemRandom::new().fill(&mut scalar)?;
    // 521 bits. One in 2^262 of these is not below the curve's order, and is refused.
    scalar[0] &= 1;
    let key = p521::ecdsa::SigningKey::from_slice(&scalar).map_err(|_| Unspecified)?;
    let point = key.verifying_key().to_sec1_point(false);
    let info = request_info(P521, point.as_bytes());
    let signature: p521::ecdsa::Signature = key.try_sign(&info).map_err(|_| Unspecified)?;
    // ECPrivateKey of RFC 5915.
    let private = construct_der(|der| {
        der.write_sequence(|fields| {
            fields.next().write_u8(1);
            fields.next().write_bytes(&scalar);
            fields
                .next()
                .write_tagged(Tag::context(1), |der| write_bits(der, point.as_bytes()));
        });
    });
    Ok(NewKey {
        private: pkcs8(P521, &private),
        stub_request: signed(&info, ECDSA_SHA512, signature.to_der().as_bytes()),
    })
}

/// ring generates no RSA keys. It checks this one, and signs with it in constant time.
fn rsa(bits: usize) -> Result<NewKey, KeyError> {
    let random = SystemRandom::new();
    let mut seed = [0; 32];
    random.fill(&mut seed)?;
    let generated = rsa::PrivateKey::new(&mut StdRng::from_seed(seed), bits).map_err(|_| Unspecified)?;
    let private = generated.to_pkcs8_der().map_err(|_| Unspecified)?;
    let key = RsaKeyPair::from_pkcs8(private.as_bytes())?;
    let info = request_info(RSA, key.public().as_ref());
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(&RSA_PKCS1_SHA256, &random, &info, &mut signature)?;
    Ok(NewKey {
        private: private.as_bytes().to_vec(),
        stub_request: signed(&info, RSA_SHA256, &signature),
    })
}

/// Encodes a PrivateKeyInfo of RFC 5208.
fn pkcs8(algorithm: Algorithm, key: &[u8]) -> Vec<u8> {
    construct_der(|der| {
        der.write_sequence(|fields| {
            fields.next().write_u8(0);
            write_algorithm(fields.next(), algorithm);
            fields.next().write_bytes(key);
        });
    })
}

/// Encodes a CertificationRequestInfo of RFC 2986: the version, no subject, the key, and no attributes.
fn request_info(algorithm: Algorithm, public_key: &[u8]) -> Vec<u8> {
    construct_der(|der| {
        der.write_sequence(|fields| {
            fields.next().write_u8(0);
            fields.next().write_sequence(|_| ());
            fields.next().write_sequence(|key| {
                write_algorithm(key.next(), algorithm);
                write_bits(key.next(), public_key);
            });
            fields
                .next()
                .write_tagged_implicit(Tag::context(0), |der| der.write_set_of(|_| ()));
        });
    })
}

fn signed(info: &[u8], algorithm: Algorithm, signature: &[u8]) -> Vec<u8> {
    construct_der(|der| {
        der.write_sequence(|fields| {
            fields.next().write_der(info);
            write_algorithm(fields.next(), algorithm);
            write_bits(fields.next(), signature);
        });
    })
}

fn write_algorithm(der: DERWriter<'_>, algorithm: Algorithm) {
    der.write_sequence(|fields| {
        for identifier in algorithm {
            match identifier {
                [] => fields.next().write_null(),
                arcs => fields.next().write_oid(&ObjectIdentifier::from_slice(arcs)),
            }
        }
    });
}

fn write_bits(der: DERWriter<'_>, bytes: &[u8]) {
    der.write_bitvec_bytes(bytes, 8 * bytes.len());
}
