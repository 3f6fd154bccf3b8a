//! The web console: static pages from `web/`, and a read-only proxy to the Kubernetes API with the user's credentials.
//!
//! It runs in `engenho ui`, not in a member. `guard` decides which requests it serves, and `upstream` follows a healthy
//! member.

mod guard;
mod upstream;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_client::KubeContext;
use foundation::task;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use self::guard::Guard;
use self::upstream::Upstream;

type Body = UnsyncBoxBody<Bytes, kube::Error>;

const CONNECTIONS_MAX: usize = 256;

const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// Returns the content type and content of a file of `web/`.
fn asset(path: &str) -> Option<(&'static str, &'static str)> {
    macro_rules! assets {
        ($($module:literal)*) => {
            match path {
                "/" => ("text/html; charset=utf-8", include_str!("../web/index.html")),
                "/style.css" => ("text/css", include_str!("../web/style.css")),
                "/icon.svg" => ("image/svg+xml", include_str!("../web/icon.svg")),
                $(concat!("/", $module, ".js") => ("text/javascript", include_str!(concat!("../web/", $module, ".js"))),)*
                _ => return None,
            }
        };
    }
    Some(assets!(
        "api" "applications" "backups" "blake3" "borsh" "chain" "cluster" "compliance" "dom" "health" "images" "kinds"
        "main" "members" "metrics" "object" "overview" "place" "pod" "problems" "resources" "table" "timeline" "usage"
        "verify" "volumes"
    ))
}

/// A console that is connected to a cluster.
pub struct Console {
    guard: Guard,
    upstream: Upstream,
}

impl Console {
    /// Fails if the kubeconfig is unusable or its server does not answer.
    pub fn connect(context: KubeContext) -> LocalBoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(async {
            Ok(Self {
                guard: Guard::new()?,
                upstream: Upstream::connect(context).await?,
            })
        })
    }

    /// Returns the URL to open. Its fragment has the token, so a browser sends it nowhere by itself.
    pub fn url(&self, address: SocketAddr) -> String {
        format!("http://{address}/#token={}", self.guard.token)
    }

    /// Serves browsers. Never returns.
    pub fn serve(self, listener: TcpListener) -> BoxFuture<'static, ()> {
        let console = Arc::new(self);
        Box::pin(async move {
            tokio::join!(console.upstream.follow(), console.accept(listener));
        })
    }

    async fn accept(self: &Arc<Self>, listener: TcpListener) {
        let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        while let Ok(permit) = Arc::clone(&free).acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let _ = stream.set_nodelay(true);
            let console = Arc::clone(self);
            let service = hyper::service::service_fn(move |request| Arc::clone(&console).respond(request));
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service);
            task::isolated("console connection", async move { drop((connection.await, permit)) }).spawn();
        }
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let asset = asset(request.uri().path());
        let mut response = match (self.guard.check(&request, asset.is_some()), asset) {
            (Err((status, message)), _) => error(status, message),
            (Ok(()), Some((content_type, content))) => full(StatusCode::OK, content_type, content.into()),
            (Ok(()), None) if request.uri().path() == "/context" => {
                let context = serde_json::json!({"namespace": self.upstream.namespace()});
                full(StatusCode::OK, "application/json", context.to_string().into())
            }
            (Ok(()), None) => self.upstream.forward(request).await.unwrap_or_else(|cause| {
                error(
                    StatusCode::BAD_GATEWAY,
                    &format!("The member does not answer ({}). Reconnecting.", cause.root_cause()),
                )
            }),
        };
        for (name, value) in HEADERS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        Ok(response)
    }
}

fn error(status: StatusCode, message: &str) -> Response<Body> {
    full(
        status,
        "application/json",
        serde_json::json!({"message": message}).to_string().into(),
    )
}

fn full(status: StatusCode, content_type: &'static str, content: Bytes) -> Response<Body> {
    response(
        status,
        content_type,
        Full::new(content).map_err(|never| match never {}).boxed_unsync(),
    )
}

fn response(status: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
