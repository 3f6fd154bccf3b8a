//! The `gzip` content coding: its negotiation, and the compression of watch streams.

use std::io::{self, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, header};

/// Returns whether the headers of a request accept gzip.
pub(crate) fn is_accepted(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(header::ACCEPT_ENCODING).iter();
    let mut codings = lists
        .filter_map(|list| list.to_str().ok())
        .flat_map(|list| list.split(','));
    codings.any(|coding| coding.trim() == "gzip")
}

/// Sets the headers of a compressed response.
pub(crate) fn announce(headers: &mut HeaderMap) {
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
}

/// Compresses a chunk of a stream as a gzip member of its own, so that an idle watch holds no compressor.
pub(crate) fn member(chunk: &[u8]) -> io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(chunk)?;
    // Go's reader holds back a member's last block until the next member begins, so that block must be empty.
    encoder.flush()?;
    Ok(encoder.finish()?.into())
}
