//! Streams into pods as clients speak them to a kubelet: commands, attached processes, forwarded ports.
//!
//! A request that asks for one becomes a connection with several streams in it. [`command()`] and [`forward()`] look at
//! the request, and give the answer to it together with all that is to be done afterwards, as one future. Underneath:
//!
//! - `upgrade` reads what the client offers: SPDY/3.1, or WebSockets with channels, or SPDY inside of a WebSocket;
//! - `spdy` and `websocket` turn either into the same streams (`mux`);
//! - `process` and `ports` join these with what the runtime opens.
//!
//! Nothing here reads faster than the other side takes: a full buffer holds up whoever fills it.

mod idle;
mod mux;
mod ports;
mod process;
mod sizes;
mod spdy;
mod status;
mod upgrade;
mod websocket;

use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{Runtime, v1};
use futures_util::future::BoxFuture;
use http::{Request, Response};

pub use upgrade::Refusal;

/// How long clients may take, and how much they may open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// A connection on which nothing is sent or received for so long is closed.
    pub idle: Duration,
    /// So long a client may take to open the streams that belong together.
    pub creation: Duration,
    /// Most streams that are open at a time in one connection.
    pub streams_max: usize,
}

impl Default for Limits {
    /// The times of upstream's kubelet.
    fn default() -> Self {
        Self {
            idle: Duration::from_secs(4 * 60 * 60),
            creation: Duration::from_secs(30),
            streams_max: 1024,
        }
    }
}

/// A connection that becomes streams.
pub struct Upgrade {
    /// What the client is answered.
    pub response: Response<()>,
    /// All that follows; it ends with the connection. Dropping it closes the connection.
    pub serving: BoxFuture<'static, ()>,
}

/// Which streams a client wants of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Streams {
    /// What the process reads.
    pub stdin: bool,
    /// What it writes.
    pub stdout: bool,
    /// What it writes to its standard error.
    pub stderr: bool,
    /// Whether the client has a terminal.
    pub tty: bool,
}

impl Streams {
    /// Reads the parameters that kubelets know: `input`, `output`, `error` and `tty`, which are on when they are `1`.
    ///
    /// # Errors
    /// The client wants no stream at all.
    pub fn from_query(query: &str) -> Result<Self, Refusal> {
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
            // A terminal has one output.
            stderr: is_on("error") && !tty,
            tty,
        };
        if streams.stdin || streams.stdout || streams.stderr {
            return Ok(streams);
        }
        Err(Refusal::bad_request(
            "you must specify at least 1 of stdin, stdout, stderr",
        ))
    }
}

/// A process whose streams are wanted.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// A new one.
    Exec(v1::ExecRequest),
    /// That of a container.
    Attach(v1::AttachRequest),
}

/// Connects a client with a process. `streams` is what the client said that it will open; what the process has in
/// addition is not read, what it lacks is empty. The process is started when the client has opened its streams.
///
/// # Errors
/// The request is no upgrade that this server knows.
pub fn command<B>(
    request: &mut Request<B>,
    streams: Streams,
    command: Command,
    runtime: Arc<dyn Runtime>,
    limits: Limits,
) -> Result<Upgrade, Refusal> {
    let (offer, response) = upgrade::command(request.headers())?;
    let connection = hyper::upgrade::on(request);
    Ok(Upgrade {
        response,
        serving: Box::pin(process::serve(connection, offer, streams, command, runtime, limits)),
    })
}

/// A pod whose ports are wanted, as messages name it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// Its sandbox in the runtime.
    pub sandbox: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
}

impl Display for Pod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pod {}, uid {}", self.name, self.uid)
    }
}

/// Connects a client with ports of a pod. Clients that use the channels of a WebSocket name them in the parameter `port`
/// of the request; the others do for each connection.
///
/// # Errors
/// The request is no upgrade that this server knows, or it lacks ports.
pub fn forward<B>(
    request: &mut Request<B>,
    pod: Pod,
    runtime: Arc<dyn Runtime>,
    limits: Limits,
) -> Result<Upgrade, Refusal> {
    let (offer, response) = upgrade::ports(request.headers(), request.uri().query().unwrap_or_default())?;
    let connection = hyper::upgrade::on(request);
    Ok(Upgrade {
        response,
        serving: Box::pin(ports::serve(connection, offer, pod, runtime, limits)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_says_which_streams_it_opens() {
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
