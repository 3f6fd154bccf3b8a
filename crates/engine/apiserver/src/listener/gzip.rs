//! gzip compression of large responses (KEP-2338). The `watch` verb compresses its own stream.

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{Method, Request, Response, StatusCode, header};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};

use crate::handlers::proxy::passes_through;
use crate::protocol::body::{self, Body, BoxError};
use crate::protocol::gzip;

/// Maximum size of a response that is sent uncompressed (upstream's threshold).
const PLAIN_BYTES_MAX: u64 = 128 << 10;
/// Number of bytes compressed between yields to other tasks.
const YIELD_BYTES: usize = 256 << 10;

/// Returns whether the response to a request may be compressed.
pub(super) fn is_accepted(request: &Request<Body>) -> bool {
    gzip::is_accepted(request.headers()) && request.method() != Method::HEAD && !passes_through(request)
}

/// Compresses a response as it is sent, if its size is known to exceed the threshold.
pub(super) fn compress(mut response: Response<Body>) -> Response<Body> {
    if response.body().size_hint().lower() <= PLAIN_BYTES_MAX
        || response.headers().contains_key(header::CONTENT_ENCODING)
        || response.status() == StatusCode::PARTIAL_CONTENT
    {
        return response;
    }
    gzip::announce(response.headers_mut());
    response.map(|plain| {
        let begun = (plain, Bytes::new(), GzEncoder::new(Vec::new(), Compression::fast()));
        body::boxed(StreamBody::new(futures_util::stream::try_unfold(Some(begun), next)))
    })
}

/// The uncompressed body, the rest of its last frame, and the encoder; `None` at the end.
type State = Option<(Body, Bytes, GzEncoder<Vec<u8>>)>;

async fn next(state: State) -> Result<Option<(Frame<Bytes>, State)>, BoxError> {
    let Some((mut plain, mut rest, mut encoder)) = state else {
        return Ok(None);
    };
    while encoder.get_ref().is_empty() {
        if rest.is_empty() {
            let Some(frame) = plain.frame().await else {
                return Ok(Some((Frame::data(encoder.finish()?.into()), None)));
            };
            rest = frame?.into_data().unwrap_or_default();
        }
        encoder.write_all(&rest.split_to(rest.len().min(YIELD_BYTES)))?;
        tokio::task::yield_now().await;
    }
    let frame = Frame::data(std::mem::take(encoder.get_mut()).into());
    Ok(Some((frame, Some((plain, rest, encoder)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_large_responses_are_compressed() {
        let long: String = (0..200_000).map(|number| number.to_string()).collect();
        let response = compress(Response::new(body::full(long.clone())));
        assert_eq!(response.headers()[header::CONTENT_ENCODING], "gzip");
        let sent = body::read(response.into_body(), long.len()).await.unwrap();
        assert!(std::io::read_to_string(flate2::read::GzDecoder::new(&sent[..])).unwrap() == long);
        assert!(
            compress(Response::new(body::full(vec![0; 128 << 10])))
                .headers()
                .is_empty()
        );
    }

    #[test]
    fn compression_needs_accept_encoding_and_skips_proxied_requests() {
        let takes = |path: &str, codings: &str| {
            is_accepted(
                &Request::get(path)
                    .header(header::ACCEPT_ENCODING, codings)
                    .body(body::empty())
                    .unwrap(),
            )
        };
        assert!(takes("/api/v1/pods", "br, gzip"));
        assert!(!takes("/api/v1/pods", "identity, gzip;q=0"));
        assert!(!takes("/api/v1/namespaces/n/pods/p/proxy/", "gzip"));
    }
}
