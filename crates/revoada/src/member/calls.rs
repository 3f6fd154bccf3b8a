//! Typed unary RPCs over the mesh: their declaration, the client and the table of handlers.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use revoada_core::MemberId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{CallHandler, Member};
use crate::rpc::RpcError;

const STARTING: &str = "this member is still starting";

/// The members that may make a call. The mesh rejects the others before the handler runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Callers {
    /// Control members.
    Control,
    /// Also nodes and witnesses.
    All,
}

/// The request of one RPC. Implement it with [`mesh_call!`](crate::mesh_call).
///
/// The codecs return no cause of a failure, because that could quote a secret.
pub trait MeshCall: Sized + Send + Sync + 'static {
    /// The method's name on the wire.
    const METHOD: &'static str;
    /// Who may make the call.
    const CALLERS: Callers;
    /// The result of a successful call.
    type Reply;

    /// Encodes the request.
    fn encode(&self) -> Option<Vec<u8>>;
    /// Decodes a request.
    fn decode(payload: &[u8]) -> Option<Self>;
    /// Encodes a reply.
    fn encode_reply(reply: &Self::Reply) -> Option<Vec<u8>>;
    /// Decodes a reply.
    fn decode_reply(payload: &[u8]) -> Option<Self::Reply>;
}

/// Implements [`MeshCall`]: `mesh_call!(REQUEST as CODEC => REPLY as CODEC, METHOD, CALLERS)`.
#[macro_export]
macro_rules! mesh_call {
    ($request:ty as $request_codec:ty => $reply:ty as $reply_codec:ty, $method:expr, $callers:expr) => {
        impl $crate::calls::MeshCall for $request {
            const METHOD: &'static str = $method;
            const CALLERS: $crate::calls::Callers = $callers;
            type Reply = $reply;

            fn encode(&self) -> Option<Vec<u8>> {
                <$request_codec as $crate::calls::Codec<Self>>::to_payload(self)
            }

            fn decode(payload: &[u8]) -> Option<Self> {
                <$request_codec as $crate::calls::Codec<Self>>::from_payload(payload)
            }

            fn encode_reply(reply: &Self::Reply) -> Option<Vec<u8>> {
                <$reply_codec as $crate::calls::Codec<Self::Reply>>::to_payload(reply)
            }

            fn decode_reply(payload: &[u8]) -> Option<Self::Reply> {
                <$reply_codec as $crate::calls::Codec<Self::Reply>>::from_payload(payload)
            }
        }
    };
}

/// An encoding of a request or a reply.
pub trait Codec<T> {
    /// Encodes a value.
    fn to_payload(value: &T) -> Option<Vec<u8>>;
    /// Decodes a value.
    fn from_payload(payload: &[u8]) -> Option<T>;
}

/// JSON, of which the receiver accepts at most `BYTES_MAX`. An empty payload is `null`.
pub struct Json<const BYTES_MAX: usize = { usize::MAX }>;

impl<T: Serialize + DeserializeOwned, const BYTES_MAX: usize> Codec<T> for Json<BYTES_MAX> {
    fn to_payload(value: &T) -> Option<Vec<u8>> {
        serde_json::to_vec(value).ok()
    }

    fn from_payload(payload: &[u8]) -> Option<T> {
        if payload.len() > BYTES_MAX {
            return None;
        }
        let json: &[u8] = if payload.is_empty() { b"null" } else { payload };
        serde_json::from_slice(json).ok()
    }
}

/// No payload, for a type without fields.
pub struct Empty;

impl<T: Default> Codec<T> for Empty {
    fn to_payload(_: &T) -> Option<Vec<u8>> {
        Some(Vec::new())
    }

    fn from_payload(_: &[u8]) -> Option<T> {
        Some(T::default())
    }
}

/// Bytes as they are.
pub struct Raw;

impl Codec<Vec<u8>> for Raw {
    fn to_payload(value: &Vec<u8>) -> Option<Vec<u8>> {
        Some(value.clone())
    }

    fn from_payload(payload: &[u8]) -> Option<Vec<u8>> {
        Some(payload.to_vec())
    }
}

/// Error of [`Member::request`].
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The peer is unreachable, or has refused the call.
    #[error(transparent)]
    Rpc(#[from] RpcError),
    /// The request of this method cannot be encoded.
    #[error("failed to encode the request of the call {0}")]
    Unencodable(&'static str),
    /// The reply to this method cannot be decoded.
    #[error("the reply to the call {0} is malformed: check that all members run the same version")]
    MalformedReply(&'static str),
}

impl Member {
    /// Sends a request to another member's [`CallTable`], and returns the reply.
    pub async fn request<C: MeshCall>(
        &self,
        peer: MemberId,
        request: &C,
        deadline: Duration,
    ) -> Result<C::Reply, CallError> {
        let payload = request.encode().ok_or(CallError::Unencodable(C::METHOD))?;
        let reply = self.call(peer, C::METHOD, payload.into(), deadline).await?;
        C::decode_reply(&reply).ok_or(CallError::MalformedReply(C::METHOD))
    }
}

/// The two ends of a call that is being handled.
pub struct Incoming {
    /// This member.
    pub member: Member,
    /// The authenticated caller.
    pub peer: MemberId,
}

/// A service that starts after the mesh. Its calls fail until it is set.
pub type Deferred<S> = Arc<OnceLock<Arc<S>>>;

type Responding = BoxFuture<'static, Result<Vec<u8>, String>>;

struct Row {
    method: &'static str,
    callers: Callers,
    respond: Box<dyn Fn(Incoming, &[u8]) -> Result<Responding, &'static str> + Send + Sync>,
}

/// The handlers of a member's calls.
#[derive(Default)]
pub struct CallTable {
    member: OnceLock<Member>,
    rows: Vec<Row>,
}

impl CallTable {
    /// Adds the handler of the call `C`. An error's text goes to the caller.
    pub fn add<S, C, F>(&mut self, service: &Arc<S>, handler: fn(Arc<S>, Incoming, C) -> F)
    where
        S: Send + Sync + 'static,
        C: MeshCall,
        F: Future<Output = Result<C::Reply, String>> + Send + 'static,
    {
        self.add_deferred(&Arc::new(OnceLock::from(Arc::clone(service))), handler);
    }

    /// Like [`Self::add`], for a service that does not exist yet.
    pub fn add_deferred<S, C, F>(&mut self, service: &Deferred<S>, handler: fn(Arc<S>, Incoming, C) -> F)
    where
        S: Send + Sync + 'static,
        C: MeshCall,
        F: Future<Output = Result<C::Reply, String>> + Send + 'static,
    {
        debug_assert!(self.find(C::METHOD).is_none(), "{} has two handlers", C::METHOD);
        let service = Arc::clone(service);
        let respond = move |incoming: Incoming, payload: &[u8]| -> Result<Responding, &'static str> {
            let service = Arc::clone(service.get().ok_or(STARTING)?);
            let request = C::decode(payload).ok_or("malformed or oversized request")?;
            Ok(Box::pin(async move {
                let reply = handler(service, incoming, request).await?;
                C::encode_reply(&reply).ok_or_else(|| "failed to encode the reply".to_owned())
            }))
        };
        self.rows.push(Row {
            method: C::METHOD,
            callers: C::CALLERS,
            respond: Box::new(respond),
        });
    }

    /// Supplies the member, which starts after the table is built. All calls fail until then.
    pub fn connect(&self, member: &Member) {
        self.member.get_or_init(|| member.clone());
    }

    /// Returns the methods that have a handler.
    pub fn methods(&self) -> impl Iterator<Item = &'static str> {
        self.rows.iter().map(|row| row.method)
    }

    fn find(&self, method: &str) -> Option<&Row> {
        self.rows.iter().find(|row| row.method == method)
    }
}

#[async_trait::async_trait]
impl CallHandler for CallTable {
    fn is_public(&self, method: &str) -> bool {
        self.find(method).is_some_and(|row| row.callers == Callers::All)
    }

    async fn call(&self, peer: MemberId, method: &str, payload: Bytes) -> Result<Bytes, String> {
        let member = self.member.get().ok_or(STARTING)?.clone();
        let version = env!("CARGO_PKG_VERSION");
        let row = self
            .find(method)
            .ok_or_else(|| format!("unknown method {method:?}: this member runs engenho {version}"))?;
        let responding = (row.respond)(Incoming { member, peer }, &payload)?;
        responding.await.map(Bytes::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_limited_and_an_empty_payload_is_null() {
        let decode = <Json<2> as Codec<Option<u64>>>::from_payload;
        assert_eq!(decode(b""), Some(None));
        assert_eq!(decode(b"12"), Some(Some(12)));
        assert_eq!(decode(b"123"), None);
        assert_eq!(decode(b"x"), None);
    }
}
