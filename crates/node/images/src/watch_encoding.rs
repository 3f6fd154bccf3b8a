//! Content encoding of watches between members, which sends large Pods and ConfigMaps to the kubelets of workers by
//! hash.
//!
//! The replica still authorizes each watch and decides its content. No other kind is sent by hash, in particular no
//! Secret.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use engenho_apiserver::{Body, body};
use engenho_peers::{Exchange, Recipients};
use futures_util::TryStreamExt;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use revoada_core::MemberId;
use tokio_util::codec::{AnyDelimiterCodec, FramedRead};
use tokio_util::io::StreamReader;

const CODING: &str = "engenho-blake3";
/// Maximum length of a watch event, well above the largest object.
const LINE_BYTES_MAX: usize = 16 << 20;

fn is_shared<B>(request: &Request<B>) -> bool {
    let path: Vec<&str> = request.uri().path().split('/').collect();
    matches!(
        path[..],
        ["", "api", "v1", "pods"] | ["", "api", "v1", "namespaces", _, "configmaps"]
    ) && request
        .uri()
        .query()
        .is_some_and(|query| query.split('&').any(|pair| pair == "watch=true"))
}

fn map_lines<F>(lines: Body, map: impl FnMut(Bytes) -> F + Send + 'static) -> Body
where
    F: Future<Output = io::Result<Bytes>> + Send + 'static,
{
    let bytes = StreamReader::new(TryStreamExt::map_err(lines.into_data_stream(), io::Error::other));
    let lines = FramedRead::new(
        bytes,
        AnyDelimiterCodec::new_with_max_length(vec![b'\n'], Vec::new(), LINE_BYTES_MAX),
    );
    let mapped = lines.map_err(io::Error::other).and_then(map);
    body::boxed(StreamBody::new(
        mapped.map_ok(|line| Frame::data(Bytes::from([&line[..], b"\n"].concat()))),
    ))
}

/// Client side: adds the `Accept-Encoding` header that allows references to an eligible watch.
pub fn ask<B>(exchange: &Exchange, request: &mut Request<B>) {
    if is_shared(request) && exchange.takes_references() {
        request
            .headers_mut()
            .insert(header::ACCEPT_ENCODING, HeaderValue::from_static(CODING));
    }
}

/// Replica side: returns true if the request is eligible and accepts references.
pub fn is_asked<B>(request: &Request<B>) -> bool {
    request
        .headers()
        .get(header::ACCEPT_ENCODING)
        .is_some_and(|coding| coding == CODING)
        && is_shared(request)
}

/// Replica side: replaces large objects in a watch response with references.
pub fn encode(recipients: Recipients, to: MemberId, mut response: Response<Body>) -> Response<Body> {
    let is_json = response
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/json");
    if response.status() != StatusCode::OK || !is_json {
        return response;
    }
    response
        .headers_mut()
        .insert(header::CONTENT_ENCODING, HeaderValue::from_static(CODING));
    response.map(|lines| map_lines(lines, move |line| std::future::ready(Ok(recipients.refer(line, to)))))
}

/// Client side: resolves the references in a response. Other responses are returned unchanged.
pub fn decode(exchange: Arc<Exchange>, mut response: Response<Body>) -> Response<Body> {
    if response
        .headers()
        .get(header::CONTENT_ENCODING)
        .is_none_or(|coding| coding != CODING)
    {
        return response;
    }
    response.headers_mut().remove(header::CONTENT_ENCODING);
    let resolve = move |sent| {
        let exchange = Arc::clone(&exchange);
        async move { exchange.resolve_event(sent).await }
    };
    response.map(|lines| map_lines(lines, resolve))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_never_sent_by_hash() {
        let goes = |path: &str| {
            is_asked(
                &Request::get(path)
                    .header(header::ACCEPT_ENCODING, CODING)
                    .body(())
                    .unwrap(),
            )
        };
        assert!(goes("/api/v1/pods?&watch=true") && goes("/api/v1/namespaces/n/configmaps?watch=true"));
        assert!(!goes("/api/v1/namespaces/n/secrets?watch=true"));
        assert!(!goes("/api/v1/namespaces/n/secrets/configmaps?watch=true"));
    }
}
