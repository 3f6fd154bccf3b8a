//! The declaration of an admin call: its request type, route and reply.

use std::time::Duration;

use http::Method;
use revoada_core::chain::BUNDLE_BYTES_MAX;

/// Default limit of a request body.
pub const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a response that the client reads: the size of a whole chain.
pub(crate) const RESPONSE_BYTES_MAX: usize = BUNDLE_BYTES_MAX;

/// The request of one admin call. Implement it with [`call!`](crate::call!).
///
/// The codecs are not generic, so that serde's code is compiled once, in the crate that declares the call.
pub trait Call: Sized + Send + 'static {
    /// The method, path and limits.
    const ROUTE: Route;
    /// The body of a successful response.
    type Reply;

    /// Returns true if this request needs the member's socket, although its route has a wider [`Reach`].
    fn is_local_only(&self) -> bool {
        false
    }

    /// Encodes the request.
    fn encode(&self) -> serde_json::Result<Vec<u8>>;
    /// Decodes a request.
    fn decode(body: &[u8]) -> serde_json::Result<Self>;
    /// Encodes a reply.
    fn encode_reply(reply: &Self::Reply) -> serde_json::Result<Vec<u8>>;
    /// Decodes a reply.
    fn decode_reply(body: &[u8]) -> serde_json::Result<Self::Reply>;
}

/// Implements [`Call`] with JSON bodies: `call!(REQUEST => REPLY, ROUTE)`. A further `local_only: PATTERN` names the
/// requests for which [`Call::is_local_only`] is true.
#[macro_export]
macro_rules! call {
    ($request:ty => $reply:ty, $route:expr $(, local_only: $local:pat)?) => {
        impl $crate::Call for $request {
            const ROUTE: $crate::Route = $route;
            type Reply = $reply;

            $(fn is_local_only(&self) -> bool {
                matches!(self, $local)
            })?

            fn encode(&self) -> ::serde_json::Result<Vec<u8>> {
                ::serde_json::to_vec(self)
            }

            fn decode(body: &[u8]) -> ::serde_json::Result<Self> {
                ::serde_json::from_slice(body)
            }

            fn encode_reply(reply: &Self::Reply) -> ::serde_json::Result<Vec<u8>> {
                ::serde_json::to_vec(reply)
            }

            fn decode_reply(body: &[u8]) -> ::serde_json::Result<Self::Reply> {
                ::serde_json::from_slice(body)
            }
        }
    };
}

/// Who may make a call. The member's socket accepts every call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Only the socket. This is for calls that use one machine's files or process, because any replica may get a remote
    /// request.
    Member,
    /// Also users of the Kubernetes API whom RBAC allows the URL.
    Cluster,
    /// Like `Cluster`, but the user must also have every verb on every resource.
    ClusterAdmin,
}

/// How long a call may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timeout {
    /// A read.
    Read,
    /// A change of the cluster. A recovery waits up to 30 s for an election, and as long again for its block.
    Change,
    /// A call that writes or transfers a large file.
    File,
}

impl Timeout {
    /// Returns the client's timeout.
    pub(crate) fn client(self) -> Duration {
        Duration::from_secs(match self {
            Self::Read => 10,
            Self::Change => 130,
            Self::File => 3600,
        })
    }

    /// Returns the timeout of a handler on the member's socket.
    pub(crate) fn server(self) -> Duration {
        Duration::from_secs(match self {
            Self::Read | Self::Change => 120,
            Self::File => 3600,
        })
    }
}

/// The method, path and limits of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The HTTP method. RBAC uses it as the verb.
    pub method: &'static Method,
    /// The URL path on the member's socket.
    pub path: &'static str,
    /// Who may make the call.
    pub reach: Reach,
    /// How long the call may take.
    pub timeout: Timeout,
    /// Maximum size of the request body.
    pub request_bytes_max: usize,
}

impl Route {
    /// Returns the route of a call that changes nothing. Its request is a unit struct, and is not sent.
    pub const fn get(path: &'static str, reach: Reach) -> Self {
        Self {
            method: &Method::GET,
            timeout: Timeout::Read,
            ..Self::post(path, reach)
        }
    }

    /// Returns the route of a `POST`.
    pub const fn post(path: &'static str, reach: Reach) -> Self {
        Self {
            method: &Method::POST,
            path,
            reach,
            timeout: Timeout::Change,
            request_bytes_max: REQUEST_BYTES_MAX,
        }
    }

    /// Returns the route of a `PUT`.
    pub const fn put(path: &'static str, reach: Reach) -> Self {
        Self {
            method: &Method::PUT,
            ..Self::post(path, reach)
        }
    }

    /// Replaces the timeout.
    pub const fn timeout(self, timeout: Timeout) -> Self {
        Self { timeout, ..self }
    }

    /// Replaces the limit of the request body.
    pub const fn request_bytes_max(self, request_bytes_max: usize) -> Self {
        Self {
            request_bytes_max,
            ..self
        }
    }
}
