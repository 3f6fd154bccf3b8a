//! Authentication at the listener: front proxy headers, client certificates, bearer tokens and anonymous requests.

use std::collections::BTreeSet;

use http::{Request, header};

use super::{Listener, PeerCertificate, front_proxy, websocket};
use crate::authorizer::Identity;
use crate::protocol::body::Body;
use crate::protocol::identity;
use crate::protocol::status::Status;
use crate::tokens::{BearerToken, Header, TokenError};

/// Upstream's warning about an ignored token.
const SPACED: &str = "the provided Authorization header contains extra space before the bearer token, and is ignored";

/// Anonymous authentication: the paths at which requests without credentials are served as `system:anonymous`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Anonymous {
    /// All paths.
    Everywhere,
    /// Only these paths.
    Paths(BTreeSet<String>),
    /// No path.
    Nowhere,
}

impl Anonymous {
    fn admits(&self, path: &str) -> bool {
        match self {
            Self::Everywhere => true,
            Self::Paths(paths) => paths.contains(path),
            Self::Nowhere => false,
        }
    }
}

/// The requester, as far as the listener can authenticate it.
#[derive(Clone)]
pub(super) enum Requester {
    /// An authenticated or anonymous user.
    User(Identity),
    /// A bearer token that a member with a replica has to verify.
    Token(BearerToken),
}

impl Requester {
    /// Stores the requester in the request's extensions, for the local API server.
    pub(crate) fn to_extensions(&self, request: &mut Request<Body>) {
        match self {
            Self::User(identity) => drop(request.extensions_mut().insert(identity.clone())),
            Self::Token(token) => drop(request.extensions_mut().insert(token.clone())),
        }
    }

    /// Writes the requester into the headers of a forwarded request. A token is sent without a user.
    pub(crate) fn to_headers(&self, request: &mut Request<Body>) {
        match self {
            Self::User(identity) => identity::identity_to_headers(identity, request.headers_mut()),
            Self::Token(token) => token.put(request.headers_mut()),
        }
    }
}

/// Result of authentication, with a warning for the client.
pub(super) struct Authenticated {
    pub requester: Requester,
    pub warning: Option<&'static str>,
}

impl Listener {
    /// Authenticates a request and removes its credential headers. The first valid credential wins. Fails with a 401 if
    /// there are only invalid credentials, or none while anonymous access is disabled.
    pub(super) async fn authenticate(
        &self,
        request: &mut Request<Body>,
        certificate: Option<&PeerCertificate>,
    ) -> Result<Authenticated, Status> {
        let as_user = |user| Authenticated {
            requester: Requester::User(user),
            warning: None,
        };
        let mut refused = false;
        let now_ms = self.deps.clock.unix_ms();
        let proxied = match &self.deps.front_proxy {
            Some(proxy) => proxy.identity(request.headers(), certificate, now_ms),
            None => Ok(None),
        };
        front_proxy::strip(request.headers_mut());
        let authorization = request.headers_mut().remove(header::AUTHORIZATION);
        match proxied {
            Ok(Some(user)) => return Ok(as_user(identity::authenticated(user))),
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(%error, "front proxy authentication failed");
                refused = true;
            }
        }
        if let Some(certificate) = certificate {
            self.deps
                .observers
                .listener
                .saw_certificate(certificate.not_after_ms().saturating_sub(now_ms));
            match certificate.identity(&self.deps.client_roots, now_ms) {
                Ok(user) => return Ok(as_user(identity::authenticated(user))),
                Err(error) => {
                    tracing::debug!(%error, "client certificate authentication failed");
                    refused = true;
                }
            }
        }
        let authorization = authorization.as_ref().and_then(|value| value.to_str().ok());
        let mut warning = None;
        let mut token = None;
        match authorization.map(Header::read) {
            Some(Header::Token(text)) => token = Some(text.to_owned()),
            Some(Header::Spaced) => warning = Some(SPACED),
            Some(Header::Other) | None => {}
        }
        // Browsers cannot set headers on a WebSocket, so they send the token as a subprotocol.
        match websocket::take_token(request.headers_mut()) {
            Ok(found) => token = token.or(found),
            Err(error) => {
                tracing::debug!(error, "malformed bearer token in WebSocket subprotocol");
                refused = true;
            }
        }
        if let Some(token) = token {
            return match self.deps.tokens.authenticate(&token, &[]).await {
                Ok(accepted) => Ok(as_user(identity::authenticated(accepted.identity))),
                Err(TokenError::Unavailable { reason }) => Err(Status::unavailable(&reason)),
                Err(TokenError::Unknown | TokenError::Invalid { .. }) => {
                    let token = BearerToken::new(token).ok_or_else(Status::unauthorized)?;
                    Ok(Authenticated {
                        requester: Requester::Token(token),
                        warning: None,
                    })
                }
            };
        }
        if refused || !self.anonymous.read().admits(request.uri().path()) {
            return Err(Status::unauthorized());
        }
        Ok(Authenticated {
            warning,
            ..as_user(identity::anonymous())
        })
    }
}
