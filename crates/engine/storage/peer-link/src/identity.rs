//! The Ed25519 key of a data path.

use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::{fmt, io};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use foundation::file;
use ring::rand::SystemRandom;
use ring::signature::Ed25519KeyPair;
use rustls::sign::{CertifiedKey, public_key_to_spki};

use crate::error::Error;

/// A public key. Its text form is base64.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// Parses a SubjectPublicKeyInfo.
    pub(crate) fn from_der(der: &[u8]) -> Option<Self> {
        let key = der.last_chunk()?;
        (*public_key_to_spki(&rustls::pki_types::alg_id::ED25519, key) == *der).then_some(Self(*key))
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_STANDARD.encode(self.0))
    }
}

impl FromStr for PublicKey {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let bytes = BASE64_STANDARD.decode(text).map_err(|_| Error::InvalidKey)?;
        bytes.try_into().map(Self).map_err(|_| Error::InvalidKey)
    }
}

/// A private key.
#[derive(Clone)]
pub struct Identity {
    pub(crate) key: Arc<CertifiedKey>,
    public: PublicKey,
}

impl Identity {
    /// Creates a key in memory.
    pub fn generate() -> Result<Self, Error> {
        Self::parse(&generate_pkcs8()?)
    }

    /// Reads a PKCS #8 DER file, or creates it. A damaged file is an error, and is left alone.
    pub fn load_or_create(path: &Path) -> Result<Self, Error> {
        let der = match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                generate_pkcs8().and_then(|der| file::replace(path, &der, file::PRIVATE).map(|()| der))
            }
            read => read,
        };
        let damaged = |error| io::Error::other(format!("{error}; remove the file to get a new key"));
        der.and_then(|der| Self::parse(&der).map_err(damaged))
            .map_err(|source| Error::KeyFile {
                path: path.into(),
                source,
            })
    }

    /// Returns the key that peers must know.
    pub fn public_key(&self) -> PublicKey {
        self.public
    }

    fn parse(pkcs8: &[u8]) -> Result<Self, Error> {
        let signer = rustls::crypto::ring::sign::any_eddsa_type(&pkcs8.into()).map_err(|_| Error::InvalidKey)?;
        let der = signer.public_key().ok_or(Error::InvalidKey)?.to_vec();
        let public = PublicKey::from_der(&der).ok_or(Error::InvalidKey)?;
        let key = Arc::new(CertifiedKey::new(vec![der.into()], signer));
        Ok(Self { key, public })
    }
}

fn generate_pkcs8() -> io::Result<Vec<u8>> {
    let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).map_err(io::Error::other)?;
    Ok(document.as_ref().to_vec())
}
