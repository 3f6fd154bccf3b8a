//! Base64 over the `base64` crate, with Go's tolerance of trailing bits and Go's error offsets.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::{NO_PAD, STANDARD};

/// Go's `base64.RawURLEncoding`.
const RAW_URL: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));
/// Go's `base64.RawStdEncoding`.
const RAW_STD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

/// Encodes with the URL-safe alphabet and no padding.
pub(crate) fn encode_url(bytes: &[u8]) -> String {
    RAW_URL.encode(bytes)
}

/// Encodes with the standard alphabet and padding.
pub(crate) fn encode_standard(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes the URL-safe alphabet, with or without padding. The error is the offset of the first invalid byte.
pub(crate) fn decode_url(text: &str) -> Result<Vec<u8>, usize> {
    decode(&RAW_URL, b"-_", text)
}

/// Decodes the standard alphabet, with padding. The error is the offset of the first invalid byte.
pub(crate) fn decode_standard(text: &str) -> Result<Vec<u8>, usize> {
    if let Some(at) = text.find(['-', '_']) {
        return Err(at);
    }
    if !text.len().is_multiple_of(4) {
        return Err(text.len());
    }
    decode(&RAW_STD, b"+/", text)
}

/// Decodes `text`, ignoring its padding. `symbols` are the two characters of the alphabet that are not alphanumeric.
fn decode(engine: &GeneralPurpose, symbols: &[u8; 2], text: &str) -> Result<Vec<u8>, usize> {
    let bytes = text.trim_end_matches('=').as_bytes();
    engine.decode(bytes).map_err(|_| {
        // The crate's error may point at the last byte instead of the first invalid one.
        let is_invalid = |byte: &u8| !byte.is_ascii_alphanumeric() && !symbols.contains(byte);
        bytes.iter().position(is_invalid).unwrap_or(bytes.len())
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn url_encoding_round_trips(bytes in proptest::collection::vec(any::<u8>(), 0..50)) {
            prop_assert_eq!(decode_url(&encode_url(&bytes)), Ok(bytes));
        }
    }

    #[test]
    fn error_is_the_offset_of_the_first_invalid_byte() {
        assert_eq!(decode_url("!!"), Err(0));
        assert_eq!(decode_url("a!aa!"), Err(1));
        assert_eq!(decode_url("aaaaa"), Err(5));
        assert_eq!(decode_url("abc").map(|b| b[0]), Ok(b'i'));
        assert_eq!(decode_standard("+/+/").as_deref(), Ok(&[251, 255, 191][..]));
        assert_eq!(decode_standard("YQ=="), Ok(vec![b'a']));
        assert_eq!(decode_standard("YW-_"), Err(2));
        assert_eq!(decode_standard("YQ"), Err(2));
    }
}
