//! Headers of streams. All of a connection's are one zlib stream in each direction, which begins with what is in the
//! specification's dictionary.

use std::sync::LazyLock;

use bytes::{Buf, BufMut};
use flate2::{Decompress, FlushDecompress, Status};

use super::Malformed;

/// Longest headers of a stream when they are unpacked, bytes.
const HEADERS_BYTES_MAX: usize = 64 * 1024;
/// Longest stored block of deflate, bytes.
const BLOCK_BYTES_MAX: usize = 0xffff;

/// The dictionary of SPDY/3 (draft-mbelshe-httpbis-spdy-00, 2.6.10.1) begins with these words, each after its length.
const WORDS: &str = "options head post put delete trace accept accept-charset accept-encoding accept-language \
    accept-ranges age allow authorization cache-control connection content-base content-encoding content-language \
    content-length content-location content-md5 content-range content-type date etag expect expires from host \
    if-match if-modified-since if-none-match if-range if-unmodified-since last-modified location max-forwards pragma \
    proxy-authenticate proxy-authorization range referer retry-after server te trailer transfer-encoding upgrade \
    user-agent vary via warning www-authenticate method get status 200_OK version HTTP/1.1 url public set-cookie \
    keep-alive origin";
/// And it ends with these.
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

/// What a stream is for, as the peer that opened it says.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers(Vec<(String, String)>);

impl Headers {
    /// The first value of a header. Names are in lower case.
    pub fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(own, _)| own == name)?;
        // Several values are separated by zeros.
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
        // The block is as short as it is, whatever the count says.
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

/// Packs headers into stored blocks, because a few short words are not worth compressing.
#[derive(Debug, Default)]
pub(super) struct Packer {
    has_begun: bool,
}

impl Packer {
    pub fn pack(&mut self, headers: &[(&str, &str)]) -> Vec<u8> {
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
        // An empty block at the end makes the reader give out what it has (RFC 1951, 3.2.4).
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
pub(super) struct Unpacker {
    zlib: Decompress,
}

impl Default for Unpacker {
    fn default() -> Self {
        Self {
            zlib: Decompress::new(true),
        }
    }
}

impl Unpacker {
    pub fn unpack(&mut self, mut packed: &[u8]) -> Result<Headers, Malformed> {
        let mut block = Vec::new();
        loop {
            if block.len() >= HEADERS_BYTES_MAX {
                return Err(Malformed::Headers("they are too long"));
            }
            block.reserve(1024.max(packed.len()));
            let before = (self.zlib.total_in(), block.len());
            let done = self.zlib.decompress_vec(packed, &mut block, FlushDecompress::Sync);
            let read = usize::try_from(self.zlib.total_in() - before.0).unwrap_or(usize::MAX);
            packed = packed.get(read..).unwrap_or_default();
            match done {
                Ok(Status::StreamEnd) => return Err(Malformed::Headers("the zlib stream has ended")),
                // With room left there is nothing more in what was received.
                Ok(_) if packed.is_empty() && block.len() < block.capacity() => break,
                Ok(_) if read == 0 && block.len() == before.1 => {
                    return Err(Malformed::Headers("they are no zlib stream"));
                }
                Ok(_) => {}
                Err(error) if error.needs_dictionary().is_some() => {
                    let known = self.zlib.set_dictionary(&DICTIONARY);
                    known.map_err(|_| Malformed::Headers("the zlib stream has an unknown dictionary"))?;
                }
                Err(_) => return Err(Malformed::Headers("they are no zlib stream")),
            }
        }
        Headers::read(&block).ok_or(Malformed::Headers("they end early, or are no text"))
    }
}

#[cfg(test)]
mod tests {
    use flate2::{Compress, Compression, FlushCompress};

    use super::*;

    /// As the usual peer packs them: deflated, with the dictionary.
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
    fn the_dictionary_is_that_of_the_specification() {
        assert_eq!(DICTIONARY.len(), 1423);
        let mut zlib = Compress::new(Compression::best(), true);
        assert_eq!(zlib.set_dictionary(&DICTIONARY).unwrap(), 0xe3c6_a7c2);
    }

    #[test]
    fn headers_with_the_dictionary_are_read() {
        let mut zlib = Compress::new(Compression::best(), true);
        zlib.set_dictionary(&DICTIONARY).unwrap();
        let mut unpacker = Unpacker::default();
        let long = "x".repeat(5000);
        for value in ["error", "data", "text/plain", &long] {
            let packed = deflate(&mut zlib, &[("Streamtype", value), ("port", "80\x0081")]);
            let headers = unpacker.unpack(&packed).unwrap();
            assert_eq!(headers.get("streamtype"), Some(value));
            assert_eq!((headers.get("port"), headers.get("x")), (Some("80"), None));
        }
    }

    #[test]
    fn what_is_packed_is_unpacked() {
        let (mut packer, mut unpacker) = (Packer::default(), Unpacker::default());
        for _ in 0..3 {
            let packed = packer.pack(&[("a", "b"), ("c", "")]);
            assert_eq!(unpacker.unpack(&packed), Ok(Headers::from([("a", "b"), ("c", "")])));
            assert_eq!(unpacker.unpack(&packer.pack(&[])), Ok(Headers::default()));
        }
    }

    #[test]
    fn bombs_and_nonsense_are_refused() {
        let mut zlib = Compress::new(Compression::best(), true);
        let mut packed = Vec::with_capacity(100_000);
        zlib.compress_vec(&vec![0; 10_000_000], &mut packed, FlushCompress::Sync)
            .unwrap();
        assert!(packed.len() < 64 * 1024);
        let refused = |packed: &[u8]| Unpacker::default().unpack(packed).unwrap_err();
        assert_eq!(refused(&packed), Malformed::Headers("they are too long"));
        assert_eq!(refused(b"nonsense"), Malformed::Headers("they are no zlib stream"));
        let early = Malformed::Headers("they end early, or are no text");
        assert_eq!(refused(b""), early);
        let mut zlib = Compress::new(Compression::fast(), true);
        let mut packed = Vec::with_capacity(100);
        // One header is promised.
        zlib.compress_vec(&[0, 0, 0, 1], &mut packed, FlushCompress::Sync)
            .unwrap();
        assert_eq!(refused(&packed), early);
    }
}
