//! The demo's web server: a hidden subcommand that runs in its pods.

use std::io;
use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::time::Duration;

use foundation::task;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

pub const COMMAND: &str = "demo-server";
pub(super) const PORT: u16 = 8080;
/// Variable with the text of every response.
pub(super) const GREETING: &str = "GREETING";
const CONNECTIONS_MAX: usize = 256;
const REQUEST_BYTES_MAX: u64 = 64 * 1024;
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// Serves until SIGTERM.
pub fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(serve())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: failed to serve the demo: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn serve() -> io::Result<()> {
    let greeting = std::env::var(GREETING).map_err(|_| io::Error::other("start it with `engenho dev --demo`"))?;
    // Each request gets a new connection, so that a reload in a browser can reach another pod.
    let response = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nCache-Control: no-store\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n{greeting}\n",
        greeting.len() + 1
    );
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut open = JoinSet::new();
    loop {
        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            Some(_) = open.join_next() => {}
            accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => {
                let exchange = tokio::time::timeout(REQUEST_DEADLINE, respond(accepted?.0, response.clone()));
                task::isolated("demo connection", exchange).spawn_in(&mut open);
            }
        }
    }
}

async fn respond(mut stream: TcpStream, response: String) -> io::Result<()> {
    let mut head = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    while head.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    stream.write_all(response.as_bytes()).await
}
