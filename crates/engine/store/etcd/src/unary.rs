//! Unary gRPC framing ([gRPC over HTTP/2](https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md)) for the KV
//! service.
//!
//! A call in tonic's server holds kilobytes while it waits for Raft, so a thousand concurrent calls evict each other
//! from the CPU cache.

use std::convert::Infallible;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use crate::status;

/// Size of the message prefix: a compressed flag and a 4-byte length.
const HEAD_BYTES: usize = 5;
/// Maximum size of a request, the same as in the other services.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Larger responses are encoded on a blocking thread, so that they do not stall the connection's other calls.
const INLINE_BYTES_MAX: usize = 1 << 20;

/// Future of the HTTP response to any call.
pub(crate) type ResponseFuture = BoxFuture<'static, Result<Response<Body>, Infallible>>;

/// Decodes the request, calls `method`, and encodes its response.
pub(crate) fn call<Q, A, F>(body: Body, method: impl FnOnce(Q) -> F + Send + 'static) -> ResponseFuture
where
    Q: Message + Default,
    A: Message + 'static,
    F: Future<Output = Result<A, Status>> + Send,
{
    let reply = async move {
        let req = Q::decode(message(body).await?).map_err(|error| Status::internal(error.to_string()))?;
        let reply = method(req).await?;
        let length = reply.encoded_len();
        if length <= INLINE_BYTES_MAX {
            return respond(&reply, length);
        }
        let responding = tokio::task::spawn_blocking(move || respond(&reply, length));
        responding.await.map_err(|_| status::STOPPED)?
    };
    Box::pin(futures_util::FutureExt::map(reply, |reply| {
        Ok(reply.unwrap_or_else(Status::into_http))
    }))
}

/// Reads the single message in a body. A message that arrives in one frame is not copied.
async fn message(mut body: Body) -> Result<Bytes, Status> {
    let mut all = Bytes::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        if all.len() + data.len() > HEAD_BYTES + MESSAGE_BYTES_MAX {
            let text = format!("grpc: received message larger than max ({MESSAGE_BYTES_MAX})");
            return Err(Status::resource_exhausted(text));
        }
        if all.is_empty() {
            all = data;
        } else if !data.is_empty() {
            let mut longer = BytesMut::from(all);
            longer.extend_from_slice(&data);
            all = longer.freeze();
        }
    }
    match (all.try_get_u8(), all.try_get_u32()) {
        (Ok(0), Ok(length)) if length as usize == all.len() => Ok(all),
        (Ok(1), _) => Err(Status::unimplemented("engenho: requests must not be compressed")),
        _ => Err(Status::internal(
            "engenho: the request body must be exactly one gRPC message",
        )),
    }
}

fn respond(reply: &impl Message, length: usize) -> Result<Response<Body>, Status> {
    let announced = u32::try_from(length).map_err(|_| Status::resource_exhausted("the response exceeds 4 GiB"))?;
    let mut data = Vec::with_capacity(HEAD_BYTES + length);
    data.put_u8(0);
    data.put_u32(announced);
    reply
        .encode(&mut data)
        .map_err(|error| Status::internal(error.to_string()))?;
    let one = |name, value| {
        let mut headers = HeaderMap::with_capacity(1);
        headers.insert(name, HeaderValue::from_static(value));
        headers
    };
    let frames = [
        Frame::data(Bytes::from(data)),
        Frame::trailers(one(Status::GRPC_STATUS, "0")),
    ];
    let frames = futures_util::stream::iter(frames.map(Ok::<_, Status>));
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    *response.headers_mut() = one(CONTENT_TYPE, "application/grpc");
    Ok(response)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tonic::Code;

    use super::*;

    fn read(bytes: &[u8], piece: usize) -> Result<Bytes, Code> {
        let frames: Vec<_> = bytes.chunks(piece).map(Bytes::copy_from_slice).collect();
        let frames = futures_util::stream::iter(frames.into_iter().map(|data| Ok::<_, Status>(Frame::data(data))));
        let read = message(Body::new(StreamBody::new(frames))).now_or_never().unwrap();
        read.map_err(|status| status.code())
    }

    #[test]
    fn body_must_be_exactly_one_message_in_any_framing() {
        for piece in 1..9 {
            assert_eq!(read(b"\0\0\0\0\x03abc", piece), Ok("abc".into()));
            assert_eq!(read(b"\0\0\0\0\0", piece), Ok("".into()));
            assert_eq!(read(b"\x01\0\0\0\x03abc", piece), Err(Code::Unimplemented));
            for torn in [
                &b""[..],
                b"\0\0",
                b"\0\0\0\0\x03ab",
                b"\0\0\0\0\x03abcd",
                b"\x02\0\0\0\0",
            ] {
                assert_eq!(read(torn, piece), Err(Code::Internal));
            }
        }
        assert_eq!(read(&vec![0; 5 << 20], 16 << 10), Err(Code::ResourceExhausted));
    }
}
