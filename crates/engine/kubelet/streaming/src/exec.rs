//! Exec and attach sessions.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use engenho_cri::{Runtime, RuntimeError, Session, TerminalSize};
use futures_util::future::{self, BoxFuture};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::mux::{self, Input, Output};
use crate::resize::ResizeDecoder;
use crate::spdy::{self, Opened};
use crate::status::{self, Kind};
use crate::upgrade::{CommandProtocol, Version};
use crate::{Command, Limits, Streams, websocket};

/// After a process exits, its background children may hold its output open. The output is closed after this long
/// without data.
const REST_TIMEOUT: Duration = Duration::from_secs(2);
const _: () = assert!(
    REST_TIMEOUT.as_secs() < 30,
    "a background process must not hold a session open"
);
/// Stream types in the order of their WebSocket channel numbers.
const CHANNELS: [&str; 5] = ["stdin", "stdout", "stderr", "error", "resize"];

/// The client's streams of one session.
#[derive(Default)]
struct Client {
    stdin: Option<Input>,
    stdout: Option<Output>,
    stderr: Option<Output>,
    /// The error stream, which carries the exit status.
    errors: Option<Output>,
    sizes: Option<Input>,
    /// True if the exit status is sent as a `Status` object.
    has_status: bool,
}

/// The last step of a session's setup, after which the client considers itself connected.
type Handshake = BoxFuture<'static, Client>;

impl Client {
    /// Collects the opened streams by their stream type.
    fn new(mut opened: BTreeMap<&str, (Input, Output)>, has_status: bool) -> Self {
        let mut take = |name| opened.remove(name).unzip();
        Self {
            stdin: take("stdin").0,
            stdout: take("stdout").1,
            stderr: take("stderr").1,
            errors: take("error").1,
            sizes: take("resize").0,
            has_status,
        }
    }

    /// Sends the empty message that tells a WebSocket client that the session is established.
    async fn greet(self) -> Self {
        if let Some(first) = self.stdout.as_ref().or(self.stderr.as_ref()).or(self.errors.as_ref()) {
            let _ = first.send(bytes::Bytes::new()).await;
        }
        self
    }
}

impl Streams {
    /// Returns the types of the streams that the client will open.
    fn names(self, has_sizes: bool) -> Vec<&'static str> {
        let all = [
            ("error", true),
            ("stdin", self.stdin),
            ("stdout", self.stdout),
            ("stderr", self.stderr),
            ("resize", self.tty && has_sizes),
        ];
        let wanted = all.into_iter().filter(|(_, is_wanted)| *is_wanted);
        wanted.map(|(name, _)| name).collect()
    }
}

/// Serves an exec or attach session once the connection is upgraded.
pub(crate) async fn serve(
    connection: OnUpgrade,
    offer: CommandProtocol,
    streams: Streams,
    command: Command,
    runtime: Arc<dyn Runtime>,
    limits: Limits,
) {
    let upgraded = match connection.await {
        Ok(upgraded) => upgraded,
        Err(error) => return tracing::debug!(%error, "failed to upgrade exec or attach connection"),
    };
    match offer {
        CommandProtocol::Spdy(version) => {
            let (reader, sink) = spdy::split(TokioIo::new(upgraded));
            let work = |opened| async move {
                let collecting = collect(opened, streams, version);
                match tokio::time::timeout(limits.creation, collecting).await {
                    Ok(Some(handshake)) => run_session(handshake, command, &*runtime).await,
                    Ok(None) => {}
                    Err(_) => tracing::debug!("timed out waiting for client to create streams"),
                }
            };
            spdy::serve(reader, sink, limits, work).await;
        }
        CommandProtocol::WebSocket(channels) => {
            let wanted = streams.names(true);
            let readable = CHANNELS.map(|name| matches!(name, "stdin" | "resize") && wanted.contains(&name));
            let work = |all: Vec<(Input, Output)>| async move {
                let opened = CHANNELS.into_iter().zip(all);
                let opened = opened.filter(|(name, _)| wanted.contains(name)).collect();
                let client = Client::new(opened, channels.has_status);
                run_session(Box::pin(client.greet()), command, &*runtime).await;
            };
            let socket = websocket::open(upgraded).await;
            websocket::serve(socket, channels, &readable, limits, work).await;
        }
    }
}

/// Accepts the expected streams, and leaves the last one to the handshake. Returns `None` if the client disconnects.
async fn collect(mut opened: mpsc::Receiver<Opened>, streams: Streams, version: Version) -> Option<Handshake> {
    let mut missing = streams.names(version.has_sizes);
    let mut taken = BTreeMap::new();
    loop {
        let stream = opened.recv().await?;
        let kind = stream.headers.get("streamtype").unwrap_or_default();
        let Some(at) = missing.iter().position(|name| *name == kind) else {
            stream.refuse().await;
            continue;
        };
        let name = missing.swap_remove(at);
        if missing.is_empty() {
            let handshake: Handshake = Box::pin(async move {
                taken.insert(name, stream.accept().await);
                Client::new(taken, version.has_status)
            });
            return Some(handshake);
        }
        taken.insert(name, stream.accept().await);
    }
}

/// Starts the exec or attach, copies its streams, and sends the exit status.
async fn run_session(handshake: Handshake, command: Command, runtime: &dyn Runtime) {
    let (kind, client, session) = match command {
        // A slow start must not run into the client's timeout for the handshake.
        Command::Exec(request) => (Kind::Exec, handshake.await, runtime.exec(request).await),
        // Attach first, so that a connected client misses no output.
        Command::Attach(request) => {
            let session = runtime.attach(request).await;
            (Kind::Attach, handshake.await, session)
        }
    };
    let Client {
        stdin,
        stdout,
        stderr,
        errors,
        sizes,
        has_status,
    } = client;
    let end = match session {
        Ok(session) => join(session, stdin, sizes, stdout.as_ref(), stderr.as_ref()).await,
        Err(error) => Err(error),
    };
    if let Err(error) = &end {
        tracing::debug!(%error, "exec or attach failed");
    }
    for output in [&stdout, &stderr].into_iter().flatten() {
        output.end().await;
    }
    if let Some(errors) = errors {
        if let Some(words) = status::exit_message(kind, &end, has_status) {
            let _ = errors.send(words).await;
        }
        errors.end().await;
    }
}

/// Copies all streams until the process has exited and its output is sent. Returns the exit code.
async fn join(
    session: Session,
    input: Option<Input>,
    sizes: Option<Input>,
    stdout: Option<&Output>,
    stderr: Option<&Output>,
) -> Result<i32, RuntimeError> {
    let ended = CancellationToken::new();
    let exit = async {
        let told = session.exit.await;
        ended.cancel();
        told.unwrap_or_else(|_| {
            Err(RuntimeError::Unavailable(
                "container runtime closed the session without an exit code".to_owned(),
            ))
        })
    };
    let outputs = future::join(
        copy_output(session.stdout, stdout, &ended),
        copy_output(session.stderr, stderr, &ended),
    );
    let inputs = future::join(copy_input(input, session.stdin), forward_resizes(sizes, session.resize));
    let inputs = async {
        inputs.await;
        // The process keeps running after its input closes.
        future::pending::<()>().await;
    };
    tokio::select! {
        (_, code) = future::join(outputs, exit) => code,
        () = inputs => Ok(0),
    }
}

async fn copy_output(from: Option<Pin<Box<dyn AsyncRead + Send>>>, to: Option<&Output>, ended: &CancellationToken) {
    let (Some(mut from), Some(to)) = (from, to) else { return };
    let mut buffer = BytesMut::new();
    loop {
        let rest = async {
            ended.cancelled().await;
            tokio::time::sleep(REST_TIMEOUT).await;
        };
        let data = tokio::select! {
            biased;
            read = mux::read(&mut from, &mut buffer) => read,
            () = rest => return,
        };
        match data {
            Ok(Some(data)) => {
                if to.send(data).await.is_err() {
                    return;
                }
            }
            Ok(None) => return,
            Err(error) => return tracing::debug!(%error, "failed to read process output"),
        }
    }
}

async fn copy_input(from: Option<Input>, to: Option<Pin<Box<dyn AsyncWrite + Send>>>) {
    let (Some(mut from), Some(mut to)) = (from, to) else {
        return;
    };
    while let Some(data) = from.next().await {
        let written = async {
            to.write_all(&data).await?;
            to.flush().await
        };
        if written.await.is_err() {
            // The process has closed its stdin. Further input is discarded.
            return;
        }
    }
    let _ = to.shutdown().await;
}

async fn forward_resizes(from: Option<Input>, to: Option<mpsc::Sender<TerminalSize>>) {
    let (Some(mut from), Some(to)) = (from, to) else { return };
    let mut sizes = ResizeDecoder::default();
    while let Some(data) = from.next().await {
        match sizes.take(&data) {
            Ok(Some(size)) => {
                if to.send(size).await.is_err() {
                    return;
                }
            }
            Ok(None) => {}
            Err(error) => return tracing::debug!(%error, "failed to decode terminal resize message"),
        }
    }
}
