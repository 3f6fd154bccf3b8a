//! SPDY header block compression. Each direction of a connection is one zlib stream, with the specification's preset
//! dictionary.

use std::sync::LazyLock;

use bytes::{Buf, BufMut};
use flate2::{Decompress, FlushDecompress, Status};

use super::Malformed;

/// Maximum size of a decompressed header block, in bytes.
const HEADERS_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a stored deflate block, in bytes.
const BLOCK_BYTES_MAX: usize = 0xffff;

/// First part of the SPDY/3 dictionary (draft-mbelshe-httpbis-spdy-00, 2.6.10.1). Each word is length-prefixed.
const WORDS: &str = "options head post put delete trace accept accept-charset accept-encoding accept-language \
    accept-ranges age allow authorization cache-control connection content-base content-encoding content-language \
    content-length content-location content-md5 content-range content-type date etag expect expires from host \
    if-match if-modified-since if-none-match if-range if-unmodified-since last-modified location max-forwards pragma \
    proxy-authenticate proxy-authorization range referer retry-after server te trailer transfer-encoding upgrade \
    user-agent vary via warning www-authenticate method get status 200_OK version HTTP/1.1 url public set-cookie \
    keep-alive origin";
/// Second part of the dictionary.
const REST: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505\
    203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized403 Forbidden\
    404 Not Found500 Internal Server Error501 Not Implemented503 Service Unavailable\
    Jan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMT\
    chunked,text/html,image/png,image/jpg,image/gif,application/xml,application/xhtml+xml,text/plain,text/javascript,\
    publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

static DICTIONARY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut dictionary = Vec::new();
    for word in WORDS.split_whitespace() {
        put_text(&word.replace('_', " "), &mut dictionary);
    }
    dictionary.extend_from_slice(REST.as_bytes());
    dictionary
});

/// Headers of a stream, as sent by the peer that opened it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers(Vec<(String, String)>);

impl Headers {
    /// Returns the first value of a header. Names are lower case.
    pub fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(own, _)| own == name)?;
        // Multiple values are separated by NUL bytes.
        value.split('\0').next()
    }

    fn read(mut block: &[u8]) -> Option<Self> {
        let count = block.try_get_u32().ok()?;
        let mut text = || {
            let length = usize::try_from(block.try_get_u32().ok()?).ok()?;
            let (text, rest) = block.split_at_checked(length)?;
            block = rest;
            String::from_utf8(text.to_vec()).ok()
        };
        // The block's length bounds the work, regardless of the count it claims.
        (0..count)
            .map(|_| Some((text()?.to_ascii_lowercase(), text()?)))
            .collect::<Option<_>>()
            .map(Self)
    }
}

#[cfg(test)]
impl<const N: usize> From<[(&str, &str); N]> for Headers {
    fn from(headers: [(&str, &str); N]) -> Self {
        Self(headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
    }
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    out.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
    out.put_slice(text.as_bytes());
}

/// Encodes headers as stored deflate blocks, because a few short strings are not worth compressing.
#[derive(Debug, Default)]
pub(super) struct HeaderEncoder {
    has_begun: bool,
}

impl HeaderEncoder {
    pub(crate) fn pack(&mut self, headers: &[(&str, &str)]) -> Vec<u8> {
        let mut block = Vec::new();
        block.put_u32(u32::try_from(headers.len()).unwrap_or(u32::MAX));
        for text in headers.iter().flat_map(|(name, value)| [name, value]) {
            put_text(text, &mut block);
        }
        let mut packed = Vec::with_capacity(block.len() + 16);
        if !self.has_begun {
            // Deflate with a window of 32 KiB and without a dictionary (RFC 1950).
            packed.put_slice(&[0x78, 0x01]);
            self.has_begun = true;
        }
        // A trailing empty block flushes the peer's decompressor (RFC 1951, 3.2.4).
        for part in block.chunks(BLOCK_BYTES_MAX).chain([&[][..]]) {
            let length = u16::try_from(part.len()).unwrap_or(u16::MAX);
            packed.put_u8(0);
            packed.put_u16_le(length);
            packed.put_u16_le(!length);
            packed.put_slice(part);
        }
        packed
    }
}

#[derive(Debug)]
pub(super) struct HeaderDecoder {
    zlib: Decompress,
}

impl Default for HeaderDecoder {
    fn default() -> Self {
        Self {
            zlib: Decompress::new(true),
        }
    }
}

impl HeaderDecoder {
    pub(crate) fn unpack(&mut self, mut packed: &[u8]) -> Result<Headers, Malformed> {
        let mut block = Vec::new();
        loop {
            if block.len() >= HEADERS_BYTES_MAX {
                return Err(Malformed::Headers("too large"));
            }
            block.reserve(1024.max(packed.len()));
            let before = (self.zlib.total_in(), block.len());
            let done = self.zlib.decompress_vec(packed, &mut block, FlushDecompress::Sync);
            let read = usize::try_from(self.zlib.total_in() - before.0).unwrap_or(usize::MAX);
            packed = packed.get(read..).unwrap_or_default();
            match done {
                Ok(Status::StreamEnd) => return Err(Malformed::Headers("unexpected end of zlib stream")),
                // Spare output capacity means that the input is fully decompressed.
                Ok(_) if packed.is_empty() && block.len() < block.capacity() => break,
                Ok(_) if read == 0 && block.len() == before.1 => {
                    return Err(Malformed::Headers("not a zlib stream"));
                }
                Ok(_) => {}
                Err(error) if error.needs_dictionary().is_some() => {
                    let known = self.zlib.set_dictionary(&DICTIONARY);
                    known.map_err(|_| Malformed::Headers("unknown zlib dictionary"))?;
                }
                Err(_) => return Err(Malformed::Headers("not a zlib stream")),
            }
        }
        Headers::read(&block).ok_or(Malformed::Headers("truncated or not UTF-8"))
    }
}

#[cfg(test)]
mod tests {
    use flate2::{Compress, Compression, FlushCompress};

    use super::*;

    /// Compresses headers as Go's spdystream does: deflated, with the dictionary.
    fn deflate(zlib: &mut Compress, headers: &[(&str, &str)]) -> Vec<u8> {
        let mut block = Vec::new();
        block.put_u32(u32::try_from(headers.len()).unwrap());
        for text in headers.iter().flat_map(|(name, value)| [name, value]) {
            put_text(text, &mut block);
        }
        let mut packed = Vec::with_capacity(block.len() + 1024);
        zlib.compress_vec(&block, &mut packed, FlushCompress::Sync).unwrap();
        packed
    }

    #[test]
    fn dictionary_matches_the_specification() {
        assert_eq!(DICTIONARY.len(), 1423);
        let mut zlib = Compress::new(Compression::best(), true);
        assert_eq!(zlib.set_dictionary(&DICTIONARY).unwrap(), 0xe3c6_a7c2);
    }

    #[test]
    fn headers_compressed_with_the_dictionary_are_decoded() {
        let mut zlib = Compress::new(Compression::best(), true);
        zlib.set_dictionary(&DICTIONARY).unwrap();
        let mut unpacker = HeaderDecoder::default();
        let long = "x".repeat(5000);
        for value in ["error", "data", "text/plain", &long] {
            let packed = deflate(&mut zlib, &[("Streamtype", value), ("port", "80\x0081")]);
            let headers = unpacker.unpack(&packed).unwrap();
            assert_eq!(headers.get("streamtype"), Some(value));
            assert_eq!((headers.get("port"), headers.get("x")), (Some("80"), None));
        }
    }

    #[test]
    fn headers_round_trip() {
        let (mut packer, mut unpacker) = (HeaderEncoder::default(), HeaderDecoder::default());
        for _ in 0..3 {
            let packed = packer.pack(&[("a", "b"), ("c", "")]);
            assert_eq!(unpacker.unpack(&packed), Ok(Headers::from([("a", "b"), ("c", "")])));
            assert_eq!(unpacker.unpack(&packer.pack(&[])), Ok(Headers::default()));
        }
    }

    #[test]
    fn zip_bombs_and_malformed_blocks_are_rejected() {
        let mut zlib = Compress::new(Compression::best(), true);
        let mut packed = Vec::with_capacity(100_000);
        zlib.compress_vec(&vec![0; 10_000_000], &mut packed, FlushCompress::Sync)
            .unwrap();
        assert!(packed.len() < 64 * 1024);
        let refused = |packed: &[u8]| HeaderDecoder::default().unpack(packed).unwrap_err();
        assert_eq!(refused(&packed), Malformed::Headers("too large"));
        assert_eq!(refused(b"nonsense"), Malformed::Headers("not a zlib stream"));
        let early = Malformed::Headers("truncated or not UTF-8");
        assert_eq!(refused(b""), early);
        let mut zlib = Compress::new(Compression::fast(), true);
        let mut packed = Vec::with_capacity(100);
        // The block announces one header and contains none.
        zlib.compress_vec(&[0, 0, 0, 1], &mut packed, FlushCompress::Sync)
            .unwrap();
        assert_eq!(refused(&packed), early);
    }
}
