//! Decoding of the text that users supply, in files and in the values of Secrets and ConfigMaps.
//!
//! Text is UTF-8, unless it starts with a byte order mark of UTF-16, which `>` writes in Windows PowerShell. A leading
//! mark is not part of the text. This is the "decode" algorithm of the WHATWG Encoding Standard.

use std::borrow::Cow;
use std::io::{self, ErrorKind};

/// Decodes `bytes`. A malformed sequence fails with [`ErrorKind::InvalidData`].
pub fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    match decode_with_replacement(bytes) {
        (text, false) => Ok(text),
        (_, true) => Err(io::Error::new(ErrorKind::InvalidData, "the file is not UTF-8 text")),
    }
}

/// Decodes `bytes`, with U+FFFD for each malformed sequence. For formats whose parser skips foreign text, such as PEM.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    decode_with_replacement(bytes).0
}

/// Returns the text with a byte order mark and CRLF, as Windows editors save it. For the tests of readers.
pub fn as_saved_on_windows(text: &str) -> String {
    format!("\u{feff}{}", text.replace('\n', "\r\n"))
}

/// Returns the text, and whether it had a malformed sequence.
fn decode_with_replacement(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (text, is_malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn text_is_the_same_in_every_encoding(text in "[a-z\r\n\0é😀]{0,12}") {
            let marked = format!("\u{feff}{text}");
            let little_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [text.as_bytes(), marked.as_bytes(), &little_endian, &big_endian] {
                prop_assert_eq!(&decode(bytes).unwrap(), &text);
            }
        }
    }

    #[test]
    fn malformed_sequence_is_refused_or_replaced() {
        for (bytes, lossy) in [(&b"caf\xe9"[..], "caf\u{fffd}"), (b"\xff\xfea\0b", "a\u{fffd}")] {
            assert_eq!(decode(bytes).unwrap_err().kind(), ErrorKind::InvalidData);
            assert_eq!(decode_lossy(bytes), lossy);
        }
    }
}
