//! OTLP span export, against mock collectors on loopback.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use engenho_harness::{Cluster, eventually, run_cli};
use http::{Request, Response, header};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::support::{READY, binary, create, side_by_side};

/// Maximum time until a finished span reaches the collector, or a failed export reaches the log.
const EXPORTED: Duration = Duration::from_secs(30);
/// Maximum time for a member to stop.
const STOPPED: Duration = Duration::from_secs(10);

/// The concatenated bodies of all export requests.
type Received = Arc<Mutex<Vec<u8>>>;

/// Starts a collector that accepts every request, and runs until the test's runtime ends.
async fn collector() -> anyhow::Result<(SocketAddr, Received)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (address, received) = (listener.local_addr()?, Received::default());
    let sink = Arc::clone(&received);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let sink = Arc::clone(&sink);
            let service = hyper::service::service_fn(move |request| receive(request, Arc::clone(&sink)));
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    Ok((address, received))
}

async fn receive(request: Request<Incoming>, sink: Received) -> Result<Response<Empty<Bytes>>, Infallible> {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let is_otlp =
        request.uri().path() == "/v1/traces" && content_type.is_some_and(|kind| kind == "application/x-protobuf");
    if let Ok(body) = request.into_body().collect().await
        && is_otlp
    {
        sink.lock().extend_from_slice(&body.to_bytes());
    }
    Ok(Response::new(Empty::new()))
}

/// Returns whether the protobuf data has a span with this name. `Span.name` is field 5, with wire type 2.
fn has_span(received: &Received, name: &str) -> bool {
    let field = [[0x2a, name.len() as u8].as_slice(), name.as_bytes()].concat();
    memchr::memmem::find(&received.lock(), &field).is_some()
}

async fn exporting_member(collector: SocketAddr, log_level: &str) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::empty(binary())?;
    let mut member = cluster.next_member();
    member.flags.extend([
        format!("--otlp-endpoint=http://{collector}"),
        format!("--log-level={log_level}"),
    ]);
    member
        .environment
        .push(("NO_PROXY".to_owned(), collector.ip().to_string()));
    member.up()?;
    member.ready(READY).await?;
    cluster.members.push(member);
    Ok(cluster)
}

#[test]
fn request_and_reconcile_spans_are_exported_at_any_log_level() {
    side_by_side(async || {
        let (address, received) = collector().await?;
        let cluster = exporting_member(address, "error").await?;
        create(&cluster.members[0].api()?, "traced").await?;
        for name in ["request", "reconcile"] {
            eventually(&format!("a {name} span arrives"), EXPORTED, async || {
                ensure!(has_span(&received, name), "{} bytes arrived", received.lock().len());
                Ok(())
            })
            .await?;
        }
        cluster.finish().await
    });
}

#[test]
fn unresponsive_collector_is_logged_once_and_blocks_nothing() {
    const WARNING: &str = "failed to export spans";
    side_by_side(async || {
        // The kernel completes connections to this socket, and no response ever follows.
        let silent = TcpListener::bind("127.0.0.1:0").await?;
        let mut cluster = exporting_member(silent.local_addr()?, "debug").await?;
        let member = &mut cluster.members[0];
        let (api, log) = (member.api()?, member.log());
        eventually("the failed export is logged", EXPORTED, async || {
            ensure!(std::fs::read_to_string(&log)?.contains(WARNING));
            Ok(())
        })
        .await?;
        create(&api, "still-served").await?;
        member.stop(STOPPED).await?;
        let log = std::fs::read_to_string(&log)?;
        ensure!(log.matches(WARNING).count() == 1, "{log}");
        ensure!(
            !log.contains("request{") && !log.contains("reconcile{"),
            "exported spans appear in log lines:\n{log}"
        );
        cluster.finish().await
    });
}

#[test]
fn invalid_endpoint_is_a_usage_error() {
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let data_dir = dir.path().to_string_lossy();
        let line = ["up", "--otlp-endpoint", "localhost:4318", "--data-dir", &data_dir];
        let error = run_cli(binary(), &line).await?.refused(2)?;
        ensure!(
            error.contains("--otlp-endpoint") && error.contains("http://localhost:4318"),
            "{error}"
        );
        Ok(())
    });
}
