//! Forwarding of streaming requests (exec, attach, port-forward, proxy). Each gets its own connection to a replica and
//! is never retried.

use engenho_apiserver::outbound::reverse_proxy::{is_upgrade, join};
use engenho_apiserver::retry::take_unclear;
use engenho_apiserver::stale_read::take_behind;
use engenho_apiserver::{Body, RemoteError, body};
use foundation::task;
use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::client::conn::http1::SendRequest;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use revoada::Member;
use revoada_core::MemberId;
use revoada_mesh::StreamClass;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{MeshApi, NO_REPLICA, member_name};

impl MeshApi {
    /// Sends a request to the first reachable replica.
    pub(super) async fn send_streaming(&self, request: Request<Body>) -> Result<Response<Body>, RemoteError> {
        let (reason, missing) = self.unavailable_reason();
        let mut last = RemoteError::NoReplica { reason, missing };
        for peer in self.candidates() {
            let member = member_name(&self.member, &peer);
            match self.connect(peer).await {
                Ok(session) => return self.exchange_streaming(peer, member, session, request).await,
                Err(reason) => last = RemoteError::Unreachable { member, reason },
            }
        }
        Err(last)
    }

    async fn connect(&self, peer: MemberId) -> Result<SendRequest<Body>, String> {
        let stream = self.member.mesh().open(peer, StreamClass::Api).await;
        let stream = stream.map_err(|error| error.to_string())?;
        session(&self.member, stream).await.map_err(|error| error.to_string())
    }

    async fn exchange_streaming(
        &self,
        peer: MemberId,
        member: String,
        mut session: SendRequest<Body>,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, RemoteError> {
        let client = request.extensions_mut().remove::<OnUpgrade>();
        // There is no timeout, because a pod may take arbitrarily long. Only the replica has to stay alive.
        let answered = tokio::select! {
            answered = session.send_request(outgoing(request)) => answered,
            reason = super::replicas::lost(&self.member, peer) => {
                let reason = reason.to_owned();
                return Err(RemoteError::Broken { member, reason });
            }
        };
        let mut response = match answered {
            Ok(response) => response,
            Err(error) => {
                let reason = error.to_string();
                return Err(RemoteError::Broken { member, reason });
            }
        };
        if response.headers().contains_key(NO_REPLICA) {
            let reason = "the member no longer has a replica".to_owned();
            return Err(RemoteError::Unreachable { member, reason });
        }
        // The request cannot be retried, so strip the retry markers and return the response as it is.
        take_behind(response.headers_mut());
        take_unclear(response.headers_mut());
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            for name in [header::CONNECTION, header::TRANSFER_ENCODING] {
                response.headers_mut().remove(name);
            }
        } else if let Some(client) = client {
            let replica = hyper::upgrade::on(&mut response);
            let stop = self.member.stop_token();
            self.member.run(task::isolated("upgraded stream relay", async move {
                tokio::select! {
                    () = join(client, replica) => {}
                    () = stop.cancelled() => {}
                }
            }));
        }
        // Keep the connection open until the response body is dropped.
        Ok(response.map(|answer| body::until_dropped(body::boxed(answer), session)))
    }
}

/// Opens an HTTP/1.1 client connection over `stream`, for one request that may be upgraded.
pub async fn session(
    member: &Member,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> hyper::Result<SendRequest<Body>> {
    let (session, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let stop = member.stop_token();
    member.run(task::isolated("streaming request connection", async move {
        tokio::select! {
            ended = connection.with_upgrades() => if let Err(error) = ended {
                tracing::debug!(%error, "connection of a forwarded streaming request failed");
            },
            () = stop.cancelled() => {}
        }
    }));
    Ok(session)
}

/// Converts a request to HTTP/1.1 form: a path-only URI and a `Host` header.
fn outgoing(request: Request<Body>) -> Request<Body> {
    let (mut parts, body) = request.into_parts();
    if !is_upgrade(&parts.headers) {
        parts.headers.remove(header::CONNECTION);
        parts.headers.remove(header::UPGRADE);
    }
    parts.headers.remove(header::TRANSFER_ENCODING);
    if !parts.headers.contains_key(header::HOST) {
        let host = parts.uri.authority().map_or("", |authority| authority.as_str());
        let host = HeaderValue::from_str(host).unwrap_or_else(|_| HeaderValue::from_static(""));
        parts.headers.insert(header::HOST, host);
    }
    let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let mut outgoing = Request::new(body);
    *outgoing.uri_mut() = path.parse().unwrap_or_default();
    *outgoing.method_mut() = parts.method;
    *outgoing.headers_mut() = parts.headers;
    outgoing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http2_authority_becomes_host_header() {
        let request = Request::builder()
            .method("PUT")
            .uri("https://k8s.example:6443/api/v1/nodes/n/proxy/a?b=c")
            .header("connection", "keep-alive")
            .body(body::empty())
            .expect("a request");
        let sent = outgoing(request);
        assert_eq!(sent.uri(), "/api/v1/nodes/n/proxy/a?b=c");
        assert_eq!(
            (sent.headers()["host"].as_bytes(), sent.headers().len()),
            (&b"k8s.example:6443"[..], 1)
        );
    }
}
