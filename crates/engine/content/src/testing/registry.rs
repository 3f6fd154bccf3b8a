//! Test registry on loopback, with fault injection.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::{StreamExt as _, stream};
use http::header::{AUTHORIZATION, CONTENT_RANGE, CONTENT_TYPE, RANGE, WWW_AUTHENTICATE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::TestImage;
use crate::digest::Digest;

/// Size of each body chunk.
const PIECE_BYTES: usize = 16 << 10;

/// The authentication that the registry requires.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Access {
    /// None: anonymous pulls are allowed.
    #[default]
    Free,
    /// HTTP Basic with this username and password.
    Basic(String, String),
    /// A bearer token, issued for this username and password or for the identity token `identity-token`.
    Token(String, String),
}

/// Faults to inject.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Faults {
    /// Number of further blob responses that are aborted after `cut_bytes`.
    pub cuts: u32,
    /// See `cuts`.
    pub cut_bytes: usize,
    /// Blob responses hang after this many bytes.
    pub stall_bytes: Option<usize>,
    /// `Range` headers are ignored.
    pub no_ranges: bool,
    /// The first byte of each blob is corrupted.
    pub lies: bool,
    /// Manifest and blob requests fail with 503.
    pub broken: bool,
}

#[derive(Default)]
struct State {
    /// Manifests by `repository:tag`.
    tags: BTreeMap<String, Digest>,
    /// Media types of manifests.
    manifests: HashMap<Digest, &'static str>,
    blobs: HashMap<Digest, Bytes>,
    access: Access,
    faults: Faults,
    requests: Vec<String>,
}

/// A registry that stops when dropped.
pub struct TestRegistry {
    /// The listen address.
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
    _stop: DropGuard,
}

const LOOPBACK: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));

type Body = BoxBody<Bytes, io::Error>;

impl TestRegistry {
    /// Starts an empty registry that serves plain HTTP.
    pub async fn start() -> io::Result<TestRegistry> {
        TestRegistry::listen(LOOPBACK, None).await
    }

    /// Starts an empty registry that serves plain HTTP at `address`.
    pub async fn start_at(address: SocketAddr) -> io::Result<TestRegistry> {
        TestRegistry::listen(address, None).await
    }

    /// Starts an empty registry that serves TLS.
    pub async fn start_tls(tls: Arc<rustls::ServerConfig>) -> io::Result<TestRegistry> {
        TestRegistry::listen(LOOPBACK, Some(tls)).await
    }

    async fn listen(address: SocketAddr, tls: Option<Arc<rustls::ServerConfig>>) -> io::Result<TestRegistry> {
        let listener = TcpListener::bind(address).await?;
        let (address, state, stop) = (
            listener.local_addr()?,
            Arc::<Mutex<State>>::default(),
            CancellationToken::new(),
        );
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (shared, stopped) = (state.clone(), stop.clone());
        let acceptor = tls.map(tokio_rustls::TlsAcceptor::from);
        tokio::spawn(stopped.clone().run_until_cancelled_owned(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (state, acceptor) = (shared.clone(), acceptor.clone());
                let realm = format!("{scheme}://{address}/token");
                tokio::spawn(stopped.clone().run_until_cancelled_owned(async move {
                    match acceptor {
                        None => serve(stream, state, realm).await,
                        Some(acceptor) => {
                            if let Ok(stream) = acceptor.accept(stream).await {
                                serve(stream, state, realm).await;
                            }
                        }
                    }
                }));
            }
        }));
        Ok(TestRegistry {
            address,
            state,
            _stop: stop.drop_guard(),
        })
    }

    /// Stores an image as `repository:tag`, and returns its full reference.
    pub fn push(&self, name: &str, image: &TestImage) -> String {
        let mut state = self.state.lock();
        state.tags.insert(name.to_owned(), image.manifest.clone());
        for (digest, content) in &image.blobs {
            state.blobs.insert(digest.clone(), Bytes::from(content.clone()));
            // Detect manifests by content: no other blob parses as a manifest or index.
            if let Ok(parsed) = crate::manifest::Manifest::parse(content) {
                let media_type = match parsed {
                    crate::manifest::Manifest::Image(_) => "application/vnd.oci.image.manifest.v1+json",
                    crate::manifest::Manifest::Index(_) => "application/vnd.oci.image.index.v1+json",
                };
                state.manifests.insert(digest.clone(), media_type);
            }
        }
        format!("{}/{name}", self.address)
    }

    /// Sets the required authentication.
    pub fn allow(&self, access: Access) {
        self.state.lock().access = access;
    }

    /// Sets the injected faults.
    pub fn fail(&self, faults: Faults) {
        self.state.lock().faults = faults;
    }

    /// Returns the method, path and optional range of every request so far.
    pub fn requests(&self) -> Vec<String> {
        self.state.lock().requests.clone()
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin, state: Arc<Mutex<State>>, realm: String) {
    let service = service_fn(|request: Request<Incoming>| {
        let (state, realm) = (state.clone(), realm.clone());
        async move { Ok::<_, Infallible>(handle(request, &state, &realm).await) }
    });
    // Clients may disconnect at any time.
    let _ = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

async fn handle(request: Request<Incoming>, state: &Mutex<State>, realm: &str) -> Response<Body> {
    let (head, body) = request.into_parts();
    let range = head
        .headers
        .get(RANGE)
        .and_then(|range| range.to_str().ok())
        .map(str::to_owned);
    let authorization = head
        .headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let path = head.uri.path().to_owned();
    let access = {
        let mut state = state.lock();
        let request = format!("{} {path} {}", head.method, range.as_deref().unwrap_or_default());
        state.requests.push(request.trim_end().to_owned());
        state.access.clone()
    };
    let basic =
        |name: &str, password: &str| format!("Basic {}", BASE64.encode(format!("{name}:{password}").as_bytes()));
    if path == "/token" {
        let form = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        let allowed = match &access {
            Access::Token(name, password) if head.method == Method::GET => authorization == basic(name, password),
            Access::Token(..) => form.windows(14).any(|part| part == b"identity-token"),
            _ => false,
        };
        return match allowed {
            true => text(StatusCode::OK, r#"{"token":"pass"}"#),
            false => error_response(
                StatusCode::UNAUTHORIZED,
                "UNAUTHORIZED",
                "incorrect username or password",
            ),
        };
    }
    let (allowed, challenge) = match &access {
        Access::Free => (true, String::new()),
        Access::Basic(name, password) => (
            authorization == basic(name, password),
            "Basic realm=\"test\"".to_owned(),
        ),
        Access::Token(..) => (
            authorization == "Bearer pass",
            format!("Bearer realm=\"{realm}\",service=\"test\",scope=\"repository:any:pull\""),
        ),
    };
    if !allowed {
        let mut response = error_response(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", "authentication required");
        if let Ok(challenge) = challenge.parse() {
            response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        }
        return response;
    }
    if state.lock().faults.broken {
        return error_response(StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE", "service unavailable");
    }
    content(&path, range.as_deref(), state, head.method == Method::HEAD)
}

fn content(path: &str, range: Option<&str>, state: &Mutex<State>, is_head: bool) -> Response<Body> {
    let mut state = state.lock();
    let parts = path.strip_prefix("/v2/").unwrap_or_default();
    if let Some((repository, version)) = parts.rsplit_once("/manifests/") {
        let digest = version
            .parse()
            .ok()
            .or_else(|| state.tags.get(&format!("{repository}:{version}")).cloned());
        let found = digest.and_then(|digest| Some((state.manifests.get(&digest)?, state.blobs.get(&digest)?, digest)));
        let Some((media_type, content, digest)) = found else {
            return error_response(StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN", "manifest unknown");
        };
        let content = if is_head { Bytes::new() } else { content.clone() };
        let response = Response::builder()
            .header(CONTENT_TYPE, *media_type)
            .header("docker-content-digest", digest.to_string());
        return finish(response, pieces(content, None, None));
    }
    let digest = parts
        .rsplit_once("/blobs/")
        .and_then(|(_, digest)| digest.parse::<Digest>().ok());
    let Some(mut content) = digest.and_then(|digest| state.blobs.get(&digest)).cloned() else {
        return error_response(StatusCode::NOT_FOUND, "BLOB_UNKNOWN", "blob unknown to registry");
    };
    let faults = state.faults;
    if faults.lies && !content.is_empty() {
        content = [&[!content[0]], &content[1..]].concat().into();
    }
    let cut = match faults.cuts {
        0 => None,
        _ => {
            state.faults.cuts -= 1;
            Some(faults.cut_bytes)
        }
    };
    let first: Option<usize> = range
        .filter(|_| !faults.no_ranges)
        .and_then(|range| range.strip_prefix("bytes=")?.split('-').next()?.parse().ok());
    let response = Response::builder();
    match first {
        None => finish(response, pieces(content, cut, faults.stall_bytes)),
        Some(first) if first < content.len() => {
            let range = format!("bytes {first}-{}/{}", content.len() - 1, content.len());
            let response = response
                .status(StatusCode::PARTIAL_CONTENT)
                .header(CONTENT_RANGE, range);
            finish(response, pieces(content.slice(first..), cut, faults.stall_bytes))
        }
        Some(_) => error_response(StatusCode::RANGE_NOT_SATISFIABLE, "RANGE", "range not satisfiable"),
    }
}

/// Returns a body that is optionally aborted or stalls.
fn pieces(content: Bytes, cut: Option<usize>, stall: Option<usize>) -> Body {
    let length = cut.or(stall).unwrap_or(content.len()).min(content.len());
    let sent: Vec<Result<Frame<Bytes>, io::Error>> = content[..length]
        .chunks(PIECE_BYTES)
        .map(|piece| Ok(Frame::data(Bytes::copy_from_slice(piece))))
        .collect();
    let sent = stream::iter(sent);
    match (cut, stall) {
        (Some(_), _) => {
            // Let the data so far be flushed before the abort.
            let broken = stream::once(async {
                tokio::task::yield_now().await;
                Err(io::Error::other("cut"))
            });
            BodyExt::boxed(StreamBody::new(sent.chain(broken)))
        }
        (None, Some(_)) => BodyExt::boxed(StreamBody::new(sent.chain(stream::pending()))),
        (None, None) => BodyExt::boxed(StreamBody::new(sent)),
    }
}

fn finish(response: http::response::Builder, body: Body) -> Response<Body> {
    response.body(body).expect("headers are valid")
}

fn text(status: StatusCode, text: &str) -> Response<Body> {
    finish(
        Response::builder().status(status),
        pieces(Bytes::copy_from_slice(text.as_bytes()), None, None),
    )
}

fn error_response(status: StatusCode, code: &str, message: &str) -> Response<Body> {
    text(
        status,
        &serde_json::json!({ "errors": [{ "code": code, "message": message }] }).to_string(),
    )
}
