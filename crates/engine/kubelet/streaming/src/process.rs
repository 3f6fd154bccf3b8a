//! Commands in containers, and containers that a client attaches to.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use engenho_cri::{Runtime, RuntimeError, Session, TerminalSize};
use futures_util::future;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::mux::{self, Input, Output};
use crate::sizes::Sizes;
use crate::spdy::{self, Opened};
use crate::status::{self, Kind};
use crate::upgrade::{ForCommand, Version};
use crate::{Command, Limits, Streams, websocket};

/// When a process has ended, what it left running may hold its output open. So long nothing may come before it is closed.
const REST_TIMEOUT: Duration = Duration::from_secs(2);
/// Numbers of the channels in a WebSocket, where these are fixed.
const CHANNELS: [&str; 5] = ["stdin", "stdout", "stderr", "error", "resize"];

/// The client's ends of the streams.
#[derive(Default)]
struct Client {
    stdin: Option<Input>,
    stdout: Option<Output>,
    stderr: Option<Output>,
    /// How the process ended.
    errors: Option<Output>,
    sizes: Option<Input>,
    /// Whether the end is told as a `Status`.
    has_status: bool,
}

impl Client {
    /// What the client opened, by its names for the types of streams.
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
}

impl Streams {
    /// Types of the streams that the client opens.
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

/// Serves the client when its connection is upgraded.
pub(crate) async fn serve(
    connection: OnUpgrade,
    offer: ForCommand,
    streams: Streams,
    command: Command,
    runtime: Arc<dyn Runtime>,
    limits: Limits,
) {
    let upgraded = match connection.await {
        Ok(upgraded) => upgraded,
        Err(error) => return tracing::debug!(%error, "a client left before its streams were opened"),
    };
    match offer {
        ForCommand::Spdy(version) => {
            let (reader, writer) = tokio::io::split(TokioIo::new(upgraded));
            let work = |opened| async move {
                let client = collect(opened, streams, version);
                match tokio::time::timeout(limits.creation, client).await {
                    Ok(Some(client)) => carry(client, command, &*runtime).await,
                    Ok(None) => {}
                    Err(_) => tracing::debug!("timed out waiting for client to create streams"),
                }
            };
            spdy::serve(reader, writer, limits, work).await;
        }
        ForCommand::WebSocket(channels) => {
            let wanted = streams.names(true);
            let readable = CHANNELS.map(|name| matches!(name, "stdin" | "resize") && wanted.contains(&name));
            let work = |all: Vec<(Input, Output)>| async move {
                let opened = CHANNELS.into_iter().zip(all);
                let opened = opened.filter(|(name, _)| wanted.contains(name)).collect();
                let client = Client::new(opened, channels.has_status);
                // An empty message shows that the connection stands.
                let first = client
                    .stdout
                    .as_ref()
                    .or(client.stderr.as_ref())
                    .or(client.errors.as_ref());
                if let Some(first) = first {
                    let _ = first.send(bytes::Bytes::new()).await;
                }
                carry(client, command, &*runtime).await;
            };
            let socket = websocket::open(upgraded).await;
            websocket::serve(socket, channels, &readable, limits, work).await;
        }
    }
}

/// Takes the streams that the client opens until all are there. `None` if it leaves.
async fn collect(mut opened: mpsc::Receiver<Opened>, streams: Streams, version: Version) -> Option<Client> {
    let mut missing = streams.names(version.has_sizes);
    let mut taken = BTreeMap::new();
    while !missing.is_empty() {
        let stream = opened.recv().await?;
        let kind = stream.headers.get("streamtype").unwrap_or_default();
        match missing.iter().position(|name| *name == kind) {
            Some(at) => {
                let name = missing.swap_remove(at);
                taken.insert(name, stream.accept().await);
            }
            None => stream.refuse().await,
        }
    }
    Some(Client::new(taken, version.has_status))
}

/// Runs the process and joins the streams.
async fn carry(client: Client, command: Command, runtime: &dyn Runtime) {
    let (kind, session) = match command {
        Command::Exec(request) => (Kind::Exec, runtime.exec(request).await),
        Command::Attach(request) => (Kind::Attach, runtime.attach(request).await),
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
        tracing::debug!(%error, "a process could not be served");
    }
    for output in [&stdout, &stderr].into_iter().flatten() {
        output.end().await;
    }
    if let Some(errors) = errors {
        if let Some(words) = status::last_words(kind, &end, has_status) {
            let _ = errors.send(words).await;
        }
        errors.end().await;
    }
}

/// Carries all streams until the process has ended and its output was sent. Gives its exit code.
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
                "the runtime did not say how the process ended".to_owned(),
            ))
        })
    };
    let outputs = future::join(
        carry_output(session.stdout, stdout, &ended),
        carry_output(session.stderr, stderr, &ended),
    );
    let inputs = future::join(carry_input(input, session.stdin), carry_sizes(sizes, session.resize));
    let inputs = async {
        inputs.await;
        // The process may go on without.
        future::pending::<()>().await;
    };
    tokio::select! {
        (_, code) = future::join(outputs, exit) => code,
        () = inputs => Ok(0),
    }
}

async fn carry_output(from: Option<Pin<Box<dyn AsyncRead + Send>>>, to: Option<&Output>, ended: &CancellationToken) {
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
            Err(error) => return tracing::debug!(%error, "the output of a process ends early"),
        }
    }
}

async fn carry_input(from: Option<Input>, to: Option<Pin<Box<dyn AsyncWrite + Send>>>) {
    let (Some(mut from), Some(mut to)) = (from, to) else {
        return;
    };
    while let Some(data) = from.next().await {
        let written = async {
            to.write_all(&data).await?;
            to.flush().await
        };
        if written.await.is_err() {
            // The process reads no more. What the client still sends is dropped.
            return;
        }
    }
    let _ = to.shutdown().await;
}

async fn carry_sizes(from: Option<Input>, to: Option<mpsc::Sender<TerminalSize>>) {
    let (Some(mut from), Some(to)) = (from, to) else { return };
    let mut sizes = Sizes::default();
    while let Some(data) = from.next().await {
        match sizes.take(&data) {
            Ok(Some(size)) => {
                if to.send(size).await.is_err() {
                    return;
                }
            }
            Ok(None) => {}
            Err(error) => return tracing::debug!(%error, "a client sends no sizes of a terminal"),
        }
    }
}
