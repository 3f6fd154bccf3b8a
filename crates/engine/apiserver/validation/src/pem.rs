//! Decoding of base64 and PEM as Go does it, and a shallow DER check that tells certificates and CSRs from other bytes.

use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use x509_parser::asn1_rs::{FromBer as _, Header};

/// A tag, the size of the length, and a length of four bytes.
const HEADER_BYTES_MAX: usize = 6;

/// Go's `base64.StdEncoding`, which requires padding and ignores the unused bits of the last digit.
const GO_STANDARD: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

/// A PEM block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The block type, such as `CERTIFICATE`.
    pub label: String,
    /// True if the block has RFC 1421 headers.
    pub has_headers: bool,
    /// The decoded content.
    pub bytes: Vec<u8>,
}

/// Decodes padded base64. Line breaks are ignored, as in Go.
pub fn base64(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<u8> = text.bytes().filter(|b| !matches!(b, b'\n' | b'\r')).collect();
    GO_STANDARD.decode(digits).ok()
}

/// Returns the PEM blocks in `bytes`. Malformed blocks and the text between blocks are skipped.
///
/// This follows Go's `pem.Decode`, which decides what upstream accepts. The `pem` crate fails on the first malformed
/// block, accepts indented markers and needs a blank line after headers. `rustls-pki-types` drops unknown labels.
pub fn blocks(bytes: &[u8]) -> Vec<Block> {
    let text = String::from_utf8_lossy(bytes);
    let mut blocks = Vec::new();
    let mut open: Option<(String, bool, String)> = None;
    for line in text.lines().map(str::trim_end) {
        if let Some(label) = marker(line, "-----BEGIN ") {
            open = Some((label.to_owned(), false, String::new()));
        } else if let Some(label) = marker(line, "-----END ") {
            if let Some((begun, has_headers, body)) = open.take()
                && begun == label
                && let Some(bytes) = base64(&body)
            {
                blocks.push(Block {
                    label: begun,
                    has_headers,
                    bytes,
                });
            }
        } else if let Some((_, has_headers, body)) = &mut open {
            match line.contains(':') {
                true => *has_headers = true,
                false => body.push_str(line),
            }
        }
    }
    blocks
}

/// Returns upstream's error if a base64 `caBundle` has no usable certificate. An empty one selects the system's roots.
pub fn ca_bundle_fault(encoded: &str) -> Option<&'static str> {
    let blocks = blocks(&base64(encoded).unwrap_or_default());
    let usable =
        |block: &Block| block.label == "CERTIFICATE" && !block.has_headers && is_signed_structure(&block.bytes);
    if encoded.is_empty() || blocks.iter().any(usable) {
        None
    } else if blocks.is_empty() {
        Some("unable to load root certificates: unable to parse bytes as PEM block")
    } else {
        Some("unable to load root certificates: no valid certificate authority data seen")
    }
}

fn marker<'a>(line: &'a str, start: &str) -> Option<&'a str> {
    line.strip_prefix(start)?.strip_suffix("-----")
}

/// Returns true if `bytes` is a DER SEQUENCE of the signed data, the signature algorithm and the signature.
pub fn is_signed_structure(bytes: &[u8]) -> bool {
    const SEQUENCE: u8 = 0x30;
    const BIT_STRING: u8 = 0x03;
    let Some((SEQUENCE, mut inner, [])) = element(bytes) else {
        return false;
    };
    for expected in [SEQUENCE, SEQUENCE, BIT_STRING] {
        match element(inner) {
            Some((tag, _, rest)) if tag == expected => inner = rest,
            _ => return false,
        }
    }
    inner.is_empty()
}

/// Reads one DER element and returns its tag, its content and the remaining bytes. The tag must fit in one byte, and the
/// length in four. The length need not be in its shortest form.
pub fn element(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (rest, header) = Header::from_ber(bytes).ok()?;
    let &[tag] = header.raw_tag()? else { return None };
    if bytes.len() - rest.len() > HEADER_BYTES_MAX {
        return None;
    }
    let (content, rest) = rest.split_at_checked(header.length().definite().ok()?)?;
    Some((tag, content, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn base64_accepts_what_go_accepts() {
        assert_eq!(base64("eH\r\ng="), Some(b"xx".to_vec()));
        assert_eq!(base64("eB=="), Some(b"x".to_vec()));
        for bad in ["eA", "eA=", "e===", "eA==eA==", "e A==", "-_-_"] {
            assert_eq!(base64(bad), None, "{bad}");
        }
    }

    #[test]
    fn blocks_are_parsed_and_malformed_ones_skipped() {
        let text = b"x\n-----BEGIN A-----\nAAEC\n-----END A-----\n-----BEGIN B-----\nk: v\n\n/w==\n-----END B-----\n";
        let found = blocks(text);
        assert_eq!(
            (found[0].label.as_str(), found[0].bytes.as_slice()),
            ("A", &[0, 1, 2][..])
        );
        assert!(found[1].has_headers && found[1].bytes == [0xff]);
        assert!(blocks(b"-----BEGIN A-----\n!\n-----END A-----").is_empty());
    }

    #[test]
    fn signed_structure_requires_three_der_elements() {
        assert!(is_signed_structure(&[0x30, 7, 0x30, 0, 0x30, 0, 3, 1, 0]));
        assert!(!is_signed_structure(&[0x30, 8, 0x30, 0, 0x30, 0, 3, 1, 0]));
        assert!(!is_signed_structure(b"x") && !is_signed_structure(&[]));
    }

    #[test]
    fn element_accepts_definite_lengths_of_up_to_four_bytes() {
        for size in 0..=4 {
            let mut bytes = vec![0xa1];
            if size > 0 {
                bytes.push(0x80 | size);
                bytes.resize(usize::from(size) + 1, 0);
            }
            bytes.extend([2, 7, 8, 9]);
            assert_eq!(element(&bytes), Some((0xa1, &[7, 8][..], &[9][..])), "{bytes:?}");
        }
        assert_eq!(element(&[0, 0]), Some((0, &[][..], &[][..])));
    }

    #[test]
    fn element_rejects_malformed_headers_and_short_content() {
        let malformed: [&[u8]; 9] = [
            &[],
            &[0x30],
            &[0x30, 2, 0],
            &[0x30, 0x82, 0],
            &[0x30, 0x80, 0, 0],
            &[0x30, 0x84, 0xff, 0xff, 0xff, 0xff, 0],
            &[0x30, 0x85, 0, 0, 0, 0, 1, 0],
            &[0x30, 0xff, 0],
            &[0x3f, 0x10, 0],
        ];
        for bytes in malformed {
            assert_eq!(element(bytes), None, "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..64), text in ".*") {
            let _ = (blocks(&bytes), is_signed_structure(&bytes), base64(&text));
        }
    }
}
