//! Port-forward. Each forwarded connection is a pair of streams, one for data and one for errors.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_cri::Runtime;
use engenho_cri::spdy::Reason;
use foundation::task;
use futures_util::future;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::mux::{Input, Output};
use crate::spdy::{self, Opened};
use crate::upgrade::{self, PortForwardProtocol};
use crate::{Limits, Pod, websocket};

/// The target pod and its runtime.
struct Target {
    pod: Pod,
    runtime: Arc<dyn Runtime>,
}

/// Serves a port-forward session once the connection is upgraded.
pub(crate) async fn serve(
    connection: OnUpgrade,
    offer: PortForwardProtocol,
    pod: Pod,
    runtime: Arc<dyn Runtime>,
    limits: Limits,
) {
    let upgraded = match connection.await {
        Ok(upgraded) => upgraded,
        Err(error) => return tracing::debug!(%error, "failed to upgrade port-forward connection"),
    };
    let target = Arc::new(Target { pod, runtime });
    match offer {
        PortForwardProtocol::Spdy => {
            let (reader, sink) = spdy::split(TokioIo::new(upgraded));
            let work = |opened| StreamPairs::new(target, limits).serve(opened);
            spdy::serve(reader, sink, limits, work).await;
        }
        PortForwardProtocol::Tunnel => {
            let (reader, sink) = websocket::tunnel(websocket::open(upgraded).await);
            let work = |opened| StreamPairs::new(target, limits).serve(opened);
            spdy::serve(reader, sink, limits, work).await;
        }
        PortForwardProtocol::WebSocket(channels, ports) => {
            // Channels alternate: data of the first port, its errors, data of the second port, and so on.
            let readable = [true, false].repeat(ports.len());
            let work = |streams: Vec<(Input, Output)>| async move {
                let mut streams = streams.into_iter();
                let mut running = JoinSet::new();
                for port in ports {
                    let (Some(data), Some((_, errors))) = (streams.next(), streams.next()) else {
                        break;
                    };
                    // Each channel starts with its port number.
                    for output in [&data.1, &errors] {
                        let _ = output.send(Bytes::copy_from_slice(&port.to_le_bytes())).await;
                    }
                    task::isolated("WebSocket port forward", forward(target.clone(), port, data, errors))
                        .spawn_in(&mut running);
                }
                while running.join_next().await.is_some() {}
            };
            let socket = websocket::open(upgraded).await;
            websocket::serve(socket, channels, &readable, limits, work).await;
        }
    }
}

/// Matches the streams that a client opens into data and error pairs.
struct StreamPairs {
    target: Arc<Target>,
    creation: Duration,
    pairs_max: usize,
    /// Incomplete pairs, by request ID.
    halves: BTreeMap<String, PendingPair>,
    /// Forwarded connections, which are aborted on drop.
    running: JoinSet<()>,
}

struct PendingPair {
    until: Instant,
    data: Option<(u16, (Input, Output))>,
    errors: Option<Output>,
}

impl StreamPairs {
    fn new(target: Arc<Target>, limits: Limits) -> Self {
        Self {
            target,
            creation: limits.creation,
            pairs_max: limits.streams_max / 2,
            halves: BTreeMap::new(),
            running: JoinSet::new(),
        }
    }

    async fn serve(mut self, mut opened: mpsc::Receiver<Opened>) {
        loop {
            let first = self.halves.values().map(|half| half.until).min();
            let late = async {
                match first {
                    Some(until) => sleep_until(until).await,
                    None => future::pending().await,
                }
            };
            tokio::select! {
                stream = opened.recv() => match stream {
                    Some(stream) => self.take(stream).await,
                    None => return,
                },
                Some(_) = self.running.join_next() => {}
                () = late => self.give_up_late().await,
            }
        }
    }

    async fn take(&mut self, stream: Opened) {
        let Some((port, is_data, request)) = purpose(&stream) else {
            return stream.refuse().await;
        };
        let is_new = !self.halves.contains_key(&request);
        if is_new && self.halves.len() + self.running.len() >= self.pairs_max {
            return stream.refuse().await;
        }
        let half = self.halves.entry(request.clone()).or_insert_with(|| PendingPair {
            until: Instant::now() + self.creation,
            data: None,
            errors: None,
        });
        let is_there = if is_data {
            half.data.is_some()
        } else {
            half.errors.is_some()
        };
        if is_there {
            return stream.refuse().await;
        }
        let taken = stream.accept().await;
        if is_data {
            half.data = Some((port, taken));
        } else {
            half.errors = Some(taken.1);
        }
        if half.data.is_some()
            && half.errors.is_some()
            && let Some(half) = self.halves.remove(&request)
            && let (Some((port, data)), Some(errors)) = (half.data, half.errors)
        {
            task::isolated("SPDY port forward", forward(self.target.clone(), port, data, errors))
                .spawn_in(&mut self.running);
        }
    }

    async fn give_up_late(&mut self) {
        let now = Instant::now();
        let late: Vec<String> = {
            let late = self.halves.iter().filter(|(_, half)| half.until <= now);
            late.map(|(request, _)| request.clone()).collect()
        };
        for request in late {
            let Some(half) = self.halves.remove(&request) else {
                continue;
            };
            if let Some((_, (_, output))) = half.data {
                output.reset(Reason::Cancel).await;
            }
            if let Some(errors) = half.errors {
                let message = format!("(request={request}) timed out waiting for streams");
                let _ = errors.send(message.into()).await;
                errors.end().await;
            }
        }
    }
}

/// Returns a stream's port, whether it is the data stream, and its request ID.
fn purpose(stream: &Opened) -> Option<(u16, bool, String)> {
    let port = upgrade::port(stream.headers.get("port")?).ok()?;
    let is_data = match stream.headers.get("streamtype")? {
        "data" => true,
        "error" => false,
        _ => return None,
    };
    let request = match stream.headers.get("requestid") {
        Some(request) if !request.is_empty() => request.to_owned(),
        // Old clients send no request ID, and open the data stream directly after the error stream.
        _ if is_data => stream.id.saturating_sub(2).to_string(),
        _ => stream.id.to_string(),
    };
    Some((port, is_data, request))
}

/// Serves one forwarded connection.
async fn forward(target: Arc<Target>, port: u16, data: (Input, Output), errors: Output) {
    let (input, output) = data;
    let given_up = input.given_up();
    let joined = given_up.run_until_cancelled(join(&target, port, input, &output)).await;
    if let Some(Err(problem)) = joined {
        let message = format!("error forwarding port {port} to {}: {problem}", target.pod);
        tracing::debug!("{message}");
        let _ = errors.send(message.into()).await;
        output.reset(Reason::Cancel).await;
    } else {
        output.end().await;
    }
    errors.end().await;
}

/// Copies data in both directions until the pod closes the connection.
///
/// # Errors
/// The connection could not be established. A later failure only closes the stream, because clients abort all their
/// connections on any reported error.
async fn join(target: &Target, port: u16, mut input: Input, output: &Output) -> Result<(), String> {
    let connection = target.runtime.port_forward(&target.pod.sandbox, port).await;
    let (mut from, mut to) = tokio::io::split(connection.map_err(|error| error.to_string())?);
    let sending = async {
        let mut is_open = true;
        while let Some(data) = input.next().await {
            // Once the pod stops reading, discard the input so that other connections are not blocked.
            is_open = is_open && to.write_all(&data).await.is_ok() && to.flush().await.is_ok();
        }
        let _ = to.shutdown().await;
        // The pod may still send data.
        future::pending::<()>().await;
    };
    let received = tokio::select! {
        received = output.send_all(&mut from) => received,
        () = sending => Ok(()),
    };
    match received {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Err(error.to_string()),
        Err(error) => {
            tracing::debug!(%error, port, pod = %target.pod, "port-forward connection to pod failed");
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}
