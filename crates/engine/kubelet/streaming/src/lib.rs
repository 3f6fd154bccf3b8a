//! Kubelet streaming server: exec, attach and port-forward over SPDY and WebSocket.
//!
//! A request is upgraded to a connection with several streams. [`command()`] and [`forward()`] validate the request,
//! and return the response together with a future that serves the connection. The layers are:
//!
//! - `upgrade` negotiates the protocol: SPDY/3.1, WebSocket channels, or SPDY tunnelled in a WebSocket;
//! - `spdy` and `websocket` map either transport to the same streams (`mux`);
//! - `exec` and `port_forward` connect these streams to the runtime.
//!
//! All buffers are bounded: a slow reader applies backpressure to its writer. A connection stays open until the client
//! has read all output.
//!
//! [`CriServer`] serves a whole runtime, including these streams, to crictl.

mod cri_server;
mod exec;
mod idle;
mod mux;
mod port_forward;
mod resize;
mod spdy;
mod status;
mod upgrade;
mod websocket;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{Runtime, v1};
use futures_util::future::BoxFuture;
use http::{Request, Response};

pub use cri_server::CriServer;
pub use upgrade::UpgradeError;

/// Timeouts and limits of a streaming connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// A connection without traffic in either direction for this long is closed.
    pub idle: Duration,
    /// Time allowed for a client to open all streams of a session.
    pub creation: Duration,
    /// Maximum number of concurrent streams per connection.
    pub streams_max: usize,
}

impl Default for Limits {
    /// Uses the upstream kubelet's timeouts.
    fn default() -> Self {
        Self {
            idle: Duration::from_secs(4 * 60 * 60),
            creation: Duration::from_secs(30),
            streams_max: 1024,
        }
    }
}

/// An accepted upgrade request.
pub struct Upgrade {
    /// The response to send to the client.
    pub response: Response<()>,
    /// Serves the upgraded connection until it closes. Dropping the future closes the connection.
    pub serving: BoxFuture<'static, ()>,
}

/// The streams that a client requests for exec or attach.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Streams {
    /// Standard input.
    pub stdin: bool,
    /// Standard output.
    pub stdout: bool,
    /// Standard error.
    pub stderr: bool,
    /// True if the session uses a TTY.
    pub tty: bool,
}

impl Streams {
    /// Parses the kubelet's query parameters `input`, `output`, `error` and `tty`, each enabled by the value `1`.
    ///
    /// # Errors
    /// No stream is requested.
    pub fn from_query(query: &str) -> Result<Self, UpgradeError> {
        let is_on = |name: &str| {
            let mut pairs = form_urlencoded::parse(query.as_bytes());
            pairs
                .find(|(own, _)| own == name)
                .is_some_and(|(_, value)| value == "1")
        };
        let tty = is_on("tty");
        let streams = Self {
            stdin: is_on("input"),
            stdout: is_on("output"),
            // A TTY merges stderr into stdout.
            stderr: is_on("error") && !tty,
            tty,
        };
        if streams.stdin || streams.stdout || streams.stderr {
            return Ok(streams);
        }
        Err(UpgradeError::bad_request(
            "you must specify at least 1 of stdin, stdout, stderr",
        ))
    }
}

/// The process to connect a client to.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Exec a new process.
    Exec(v1::ExecRequest),
    /// Attach to a container's main process.
    Attach(v1::AttachRequest),
}

/// Accepts an exec or attach request. `streams` lists the streams that the client will open; any other stream of the
/// process is not read, and a stream that the process lacks is empty. The process starts once the client has opened its
/// streams.
///
/// # Errors
/// The request is not an upgrade to a supported protocol.
pub fn command<B>(
    request: &mut Request<B>,
    streams: Streams,
    command: Command,
    runtime: Arc<dyn Runtime>,
    limits: Limits,
) -> Result<Upgrade, UpgradeError> {
    let (offer, response) = upgrade::command(request.headers())?;
    let connection = hyper::upgrade::on(request);
    Ok(Upgrade {
        response,
        serving: Box::pin(exec::serve(connection, offer, streams, command, runtime, limits)),
    })
}

/// The target pod of a port-forward.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// Sandbox ID.
    pub sandbox: String,
    /// Pod name, for messages.
    pub name: String,
    /// Pod UID, for messages.
    pub uid: String,
}

impl Display for Pod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pod {}, uid {}", self.name, self.uid)
    }
}

/// Accepts a port-forward request. Clients that use WebSocket channels list the ports in the `port` query parameter;
/// SPDY clients name the port per stream.
///
/// # Errors
/// The request is not an upgrade to a supported protocol, or has no valid ports.
pub fn forward<B>(
    request: &mut Request<B>,
    pod: Pod,
    runtime: Arc<dyn Runtime>,
    limits: Limits,
) -> Result<Upgrade, UpgradeError> {
    let (offer, response) = upgrade::ports(request.headers(), request.uri().query().unwrap_or_default())?;
    let connection = hyper::upgrade::on(request);
    Ok(Upgrade {
        response,
        serving: Box::pin(port_forward::serve(connection, offer, pod, runtime, limits)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_parsed_from_the_query() {
        let streams = |query| Streams::from_query(query).map_err(|refusal| refusal.message);
        let all = Streams {
            stdin: true,
            stdout: true,
            stderr: true,
            tty: false,
        };
        assert_eq!(streams("input=1&output=1&error=1&command=ls&tty=0"), Ok(all));
        let terminal = Streams {
            stderr: false,
            tty: true,
            ..all
        };
        assert_eq!(streams("input=1&output=1&error=1&tty=1"), Ok(terminal));
        let nothing = "you must specify at least 1 of stdin, stdout, stderr";
        assert_eq!(streams("input=true&tty=1"), Err(nothing.to_owned()));
    }
}
