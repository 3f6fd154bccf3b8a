//! The stand-in for etcd. It answers envtest's health check, and tells the API server its settings.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use engenho_apiserver::outbound::{self, Call, Destination, Outbound};
use engenho_apiserver::{Body, ServeOptions, body, serve_stream};
use engenho_cli::logging::{LogFlags, LogFormat};
use engenho_cli::output::{CommandError, print};
use engenho_host::VERSION;
use foundation::{Wait, task};
use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use rustix::fs::Access;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::flags::Rule::{Honoured, Irrelevant, Only};
use super::flags::{Flags, Parsed, Program, invalid, switch, value};
use super::journal;
use super::lifetime::{self, End, Lifetime};

/// The hidden subcommand.
pub(crate) const COMMAND: &str = "envtest-etcd";

/// The path at which the API server asks for the directory of its store.
const STORE_PATH: &str = "/engenho/store";
/// Name of that directory in the data directory.
const STORE_DIR: &str = "engenho";
/// The header of that response which has `--max-request-bytes`.
const LIMIT_HEADER: &str = "engenho-max-request-bytes";
/// The default of `--max-request-bytes`.
const REQUEST_BYTES_MAX: usize = 3 << 19;
/// The default of `--quota-backend-bytes`.
const QUOTA_BYTES: u64 = 2 << 30;
/// Time that either server waits for the other.
const PEER_DEADLINE: Duration = Duration::from_secs(10);

const NO_PEERS: &str = "there are no peers";
const NO_FILES: &str = "it tunes etcd's own files";

static PROGRAM: Program = Program {
    name: "etcd",
    flags: &[
        value("data-dir", Honoured("Directory of the API server's objects")),
        value("listen-client-urls", Honoured("HTTP URLs of the health check")),
        value("log-level", Honoured("debug, info, warn or error")),
        switch("unsafe-no-fsync", Only("true")),
        value("auto-compaction-retention", Only("0")),
        value("initial-cluster-state", Only("new")),
        value("log-outputs", Only("stderr")),
        value("advertise-client-urls", Irrelevant("there is no member list")),
        value("name", Irrelevant("there is no member list")),
        value("listen-peer-urls", Irrelevant(NO_PEERS)),
        value("initial-advertise-peer-urls", Irrelevant(NO_PEERS)),
        value("initial-cluster", Irrelevant(NO_PEERS)),
        value("initial-cluster-token", Irrelevant(NO_PEERS)),
        value("heartbeat-interval", Irrelevant(NO_PEERS)),
        value("election-timeout", Irrelevant(NO_PEERS)),
        value("snapshot-count", Irrelevant(NO_FILES)),
        value("max-snapshots", Irrelevant(NO_FILES)),
        value("max-wals", Irrelevant(NO_FILES)),
        value("backend-batch-interval", Irrelevant(NO_FILES)),
        value("backend-batch-limit", Irrelevant(NO_FILES)),
        value("auto-compaction-mode", Irrelevant("only the API server compacts")),
        value(
            "max-request-bytes",
            Honoured("Size limit of an object [default: 1572864]"),
        ),
        value(
            "quota-backend-bytes",
            Honoured("Must not be below etcd's default; the store has no quota"),
        ),
    ],
};

/// Runs `etcd` with the arguments that follow the subcommand.
pub(crate) fn main(arguments: &[OsString]) -> ExitCode {
    let result = PROGRAM.parse(arguments).and_then(|parsed| match parsed {
        Parsed::Help => print(&PROGRAM.help()),
        Parsed::Version => print(&format!("engenho {VERSION}, standing in for etcd")),
        Parsed::Run(flags) => run(&flags),
    });
    super::finish(result, PROGRAM.name)
}

fn run(flags: &Flags) -> Result<(), CommandError> {
    let (log, log_level) = (LogFormat::Text, flags.text("log-level").unwrap_or("info").to_owned());
    engenho_cli::logging::start(&LogFlags { log, log_level }, None)?;
    // Suites raise the quota to be rid of it. One that lowers it expects errors that would not come.
    let quota = flags.parsed::<u64>("quota-backend-bytes")?;
    if let Some(quota) = quota.filter(|quota| (1..QUOTA_BYTES).contains(quota)) {
        return Err(invalid(
            "quota-backend-bytes",
            &quota.to_string(),
            &"engenho cannot lower this limit",
        )
        .into());
    }
    let data_dir = flags.path("data-dir").unwrap_or_else(|| "default.etcd".into());
    let created = std::path::absolute(&data_dir).and_then(|dir| std::fs::create_dir_all(&dir).map(|()| dir));
    let data_dir = created.with_context(|| format!("failed to create {}; check --data-dir", data_dir.display()))?;
    if lifetime::run(1, async |lifetime| serve(flags, &data_dir, lifetime).await)? == End::Orphaned {
        // The API server is ending too, and may still write there.
        let store = data_dir.join(STORE_DIR);
        let stopped = Wait::new("the API server to stop", PEER_DEADLINE);
        if stopped
            .block_until_true(|| !store.exists() || journal::lock(&store).is_ok())
            .is_ok()
        {
            lifetime::remove_if_temporary(&data_dir);
        }
    }
    Ok(())
}

/// Returns the host and port of an HTTP URL in a flag.
fn address(flag: &str, url: &str) -> Result<(String, u16)> {
    let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("http"));
    let address = uri.and_then(|uri| Some((uri.host()?.trim_matches(['[', ']']).to_owned(), uri.port_u16()?)));
    address.ok_or_else(|| invalid(flag, url, &"expected http://HOST:PORT"))
}

async fn serve(flags: &Flags, data_dir: &Path, mut lifetime: Lifetime) -> Result<End> {
    let mut urls = flags.list("listen-client-urls");
    if urls.is_empty() {
        urls.push("http://127.0.0.1:2379");
    }
    let limit = flags.parsed::<usize>("max-request-bytes")?.filter(|limit| *limit > 0);
    let limit = limit.unwrap_or(REQUEST_BYTES_MAX);
    for url in urls {
        let bound = TcpListener::bind(address("listen-client-urls", url)?).await;
        let socket = bound.with_context(|| format!("failed to listen on {url}; check --listen-client-urls"))?;
        task::critical("etcd listener", accept(socket, data_dir.into(), limit)).spawn();
    }
    Ok(lifetime.end().await)
}

async fn accept(socket: TcpListener, data_dir: Arc<Path>, request_bytes_max: usize) {
    loop {
        let stream = match socket.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let data_dir = Arc::clone(&data_dir);
        let service = tower::service_fn(move |request: Request<Body>| {
            std::future::ready(Ok::<_, Infallible>(respond(&request, &data_dir, request_bytes_max)))
        });
        let serving = serve_stream(stream, service, &ServeOptions::default(), CancellationToken::new());
        task::isolated("etcd connection", serving).spawn();
    }
}

fn respond(request: &Request<Body>, data_dir: &Path, request_bytes_max: usize) -> Response<Body> {
    const NO_API: &str = "the etcd of `engenho envtest` has no etcd API, and works only with its own kube-apiserver";
    let reply = |status: StatusCode, content: &[u8]| {
        let mut response = Response::new(body::full(content.to_vec()));
        *response.status_mut() = status;
        response
    };
    match request.uri().path() {
        "/health" => match rustix::fs::access(data_dir, Access::WRITE_OK) {
            Ok(()) => reply(StatusCode::OK, br#"{"health":"true","reason":""}"#),
            Err(_) => reply(
                StatusCode::SERVICE_UNAVAILABLE,
                br#"{"health":"false","reason":"the data directory is not writable"}"#,
            ),
        },
        STORE_PATH => {
            let mut response = reply(StatusCode::OK, data_dir.join(STORE_DIR).as_os_str().as_bytes());
            response.headers_mut().insert(LIMIT_HEADER, request_bytes_max.into());
            response
        }
        path if path.starts_with("/etcdserverpb.") => {
            tracing::warn!(path, "{NO_API}");
            let mut response = Response::new(body::empty());
            let headers = response.headers_mut();
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            // UNIMPLEMENTED
            headers.insert("grpc-status", HeaderValue::from_static("12"));
            headers.insert("grpc-message", HeaderValue::from_static(NO_API));
            response
        }
        _ => reply(StatusCode::NOT_FOUND, NO_API.as_bytes()),
    }
}

/// The stand-in's settings that the API server applies.
pub(super) struct StoreSettings {
    pub dir: PathBuf,
    pub request_bytes_max: Option<usize>,
}

/// Asks the stand-in at `url` for its settings.
pub(super) async fn store_settings(outbound: &dyn Outbound, url: &str) -> Result<StoreSettings> {
    let (host, port) = address("etcd-servers", url)?;
    let to = Destination {
        host,
        port,
        tls: None,
        node: None,
    };
    let ask = || {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static(STORE_PATH);
        let call = Call {
            to: &to,
            request,
            timeout: PEER_DEADLINE,
            response_bytes_max: 64 << 10,
        };
        outbound::call(outbound, call)
    };
    // Some harnesses start both servers at once.
    let deadline = tokio::time::Instant::now() + PEER_DEADLINE;
    let response = loop {
        match ask().await {
            Err(_) if tokio::time::Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(20)).await,
            result => break result.with_context(|| format!("failed to reach etcd at {url}; start it first"))?,
        }
    };
    ensure!(
        response.status() == StatusCode::OK && response.body().starts_with(b"/"),
        "the server at {url} is not the etcd of `engenho envtest`; use both programs from its folder, and unset \
         TEST_ASSET_ETCD"
    );
    let limit = response.headers().get(LIMIT_HEADER);
    Ok(StoreSettings {
        dir: OsStr::from_bytes(response.body()).into(),
        request_bytes_max: limit.and_then(|limit| limit.to_str().ok()?.parse().ok()),
    })
}
