//! Certificate serial numbers. The serial of a client certificate can identify the member that requested it, so that
//! the certificate is revoked when that member is removed.

use ring::rand::{SecureRandom, SystemRandom};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::ca::CaError;

/// Length of a serial number that identifies no member.
const PLAIN_BYTES: usize = 16;
/// A serial that identifies a member is random bytes followed by a prefix of the member's key: 20 bytes, the maximum in
/// RFC 5280.
const RANDOM_BYTES: usize = 11;
const MEMBER_BYTES: usize = 9;

/// The serial number of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Serial(pub(crate) Vec<u8>);

impl Serial {
    pub(crate) fn generate(member: Option<&[u8; 32]>) -> Result<Self, CaError> {
        let mut serial = vec![0; member.map_or(PLAIN_BYTES, |_| RANDOM_BYTES)];
        SystemRandom::new().fill(&mut serial).map_err(|_| CaError::Random)?;
        // Make the number positive, with no leading zero byte.
        serial[0] = (serial[0] & 0x7f) | 0x40;
        serial.extend(member.into_iter().flat_map(|key| &key[..MEMBER_BYTES]));
        Ok(Self(serial))
    }

    /// Returns the serial number of a certificate (DER), or `None` if the certificate is malformed.
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        Some(Self(parsed.serial.to_bytes_be()))
    }

    /// Parses a serial number in hexadecimal.
    pub fn from_hex(text: &str) -> Option<Self> {
        let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        (0..text.len()).step_by(2).map(byte).collect::<Option<_>>().map(Self)
    }

    /// Returns true if the serial number identifies the member with this public key.
    pub fn names(&self, member: &[u8; 32]) -> bool {
        self.0.get(RANDOM_BYTES..) == Some(&member[..MEMBER_BYTES])
    }
}

/// Formats the serial number in lower-case hexadecimal.
impl std::fmt::Display for Serial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
