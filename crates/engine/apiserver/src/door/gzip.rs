//! Long answers are compressed for clients that take that (KEP-2338). Watches and other streams never are.

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};

use crate::handlers::proxy::passes_through;
use crate::protocol::body::{self, Body, BoxError};

/// Up to here an answer is sent as it is; upstream's bound.
const PLAIN_BYTES_MAX: u64 = 128 << 10;
/// Bytes that are compressed before other tasks have their turn.
const TURN_BYTES: usize = 256 << 10;

/// Whether the answer to a request may be compressed.
pub(super) fn is_accepted(request: &Request<Body>) -> bool {
    let lists = request.headers().get_all(header::ACCEPT_ENCODING).iter();
    let mut codings = lists
        .filter_map(|list| list.to_str().ok())
        .flat_map(|list| list.split(','));
    codings.any(|coding| coding.trim() == "gzip") && request.method() != Method::HEAD && !passes_through(request)
}

/// Compresses an answer while it is sent, if it is known to be long.
pub(super) fn compress(mut response: Response<Body>) -> Response<Body> {
    if response.body().size_hint().lower() <= PLAIN_BYTES_MAX
        || response.headers().contains_key(header::CONTENT_ENCODING)
        || response.status() == StatusCode::PARTIAL_CONTENT
    {
        return response;
    }
    let headers = response.headers_mut();
    headers.remove(header::CONTENT_LENGTH);
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    response.map(|plain| {
        let begun = (plain, Bytes::new(), GzEncoder::new(Vec::new(), Compression::fast()));
        body::boxed(StreamBody::new(futures_util::stream::try_unfold(Some(begun), next)))
    })
}

/// The plain body, what is left of its last frame, and the encoder; `None` at the end.
type Going = Option<(Body, Bytes, GzEncoder<Vec<u8>>)>;

async fn next(going: Going) -> Result<Option<(Frame<Bytes>, Going)>, BoxError> {
    let Some((mut plain, mut rest, mut encoder)) = going else {
        return Ok(None);
    };
    while encoder.get_ref().is_empty() {
        if rest.is_empty() {
            let Some(frame) = plain.frame().await else {
                return Ok(Some((Frame::data(encoder.finish()?.into()), None)));
            };
            rest = frame?.into_data().unwrap_or_default();
        }
        encoder.write_all(&rest.split_to(rest.len().min(TURN_BYTES)))?;
        tokio::task::yield_now().await;
    }
    let frame = Frame::data(std::mem::take(encoder.get_mut()).into());
    Ok(Some((frame, Some((plain, rest, encoder)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn long_answers_are_compressed_and_short_ones_are_not() {
        let long: String = (0..200_000).map(|number| number.to_string()).collect();
        let answer = compress(Response::new(body::full(long.clone())));
        assert_eq!(answer.headers()[header::CONTENT_ENCODING], "gzip");
        let sent = body::read(answer.into_body(), long.len()).await.unwrap();
        assert!(std::io::read_to_string(flate2::read::GzDecoder::new(&sent[..])).unwrap() == long);
        assert!(
            compress(Response::new(body::full(vec![0; 128 << 10])))
                .headers()
                .is_empty()
        );
    }

    #[test]
    fn only_for_who_asks_and_not_what_pods_answer() {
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
