//! The `serve` command: HTTP, TCP and UDP servers that reply with their host name, their name and the client's address.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::journal::Journal;
use crate::{Arguments, os};

/// Read timeout of an HTTP client.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the request headers.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// Stack size of a connection's thread, which does little.
const STACK_BYTES: usize = 64 << 10;

struct Server {
    host: String,
    name: String,
    healthy: AtomicBool,
    journal: Option<Journal>,
}

impl Server {
    fn answer(&self, client: SocketAddr) -> String {
        format!("{} {} {}", self.host, self.name, client.ip().to_canonical())
    }
}

/// Serves until SIGTERM, and for `--drain-ms` after it.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, String> {
    let port = |name: &str, otherwise| {
        let port = arguments.number(name, otherwise)?;
        u16::try_from(port).map_err(|_| format!("--{name} {port} is not a valid port"))
    };
    let (http, echo) = (port("http", 80)?, port("echo", 7000)?);
    let drain = Duration::from_millis(arguments.number("drain-ms", 0)?);
    let variable = |name| std::env::var(name).ok();
    let open = |path| Journal::open(path).map_err(|error| format!("failed to open {path}: {error}"));
    let server = Arc::new(Server {
        journal: arguments.flag("journal").map(open).transpose()?,
        host: std::fs::read_to_string("/proc/sys/kernel/hostname")
            .map_or_else(|_| "?".to_owned(), |of| of.trim().to_owned()),
        name: arguments
            .flag("name")
            .map(str::to_owned)
            .or_else(|| variable("NAME"))
            .unwrap_or_else(|| "-".to_owned()),
        healthy: AtomicBool::new(true),
    });
    let (mut term, pipe) = io::pipe().map_err(|error| format!("failed to create a pipe: {error}"))?;
    os::notify_on_term(pipe);

    let listen = |port| {
        let everywhere = TcpListener::bind(("::", port)).or_else(|_| TcpListener::bind(("0.0.0.0", port)));
        everywhere.map_err(|error| format!("failed to bind port {port}/TCP: {error}"))
    };
    let udp = UdpSocket::bind(("::", echo)).or_else(|_| UdpSocket::bind(("0.0.0.0", echo)));
    let udp = udp.map_err(|error| format!("failed to bind port {echo}/UDP: {error}"))?;
    accept(listen(http)?, Arc::clone(&server), answer_http);
    accept(listen(echo)?, Arc::clone(&server), answer_tcp);
    let of_udp = Arc::clone(&server);
    thread::spawn(move || answer_udp(&udp, &of_udp));
    println!("serving HTTP at {http}, TCP and UDP at {echo}");

    // A read error also stops the server.
    let _ = term.read(&mut [0]);
    println!("asked to end, going on for {} ms", drain.as_millis());
    thread::sleep(drain);
    Ok(ExitCode::SUCCESS)
}

fn accept(listener: TcpListener, server: Arc<Server>, answer: fn(TcpStream, &Server) -> io::Result<()>) {
    thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(stream) = stream else {
                // Most likely out of file descriptors. Wait for some to be closed.
                thread::sleep(Duration::from_millis(5));
                continue;
            };
            let server = Arc::clone(&server);
            let work = move || {
                // Clients may disconnect at any time.
                let _ = answer(stream, &server);
            };
            // If no thread can be started, the connection is closed.
            let _ = thread::Builder::new().stack_size(STACK_BYTES).spawn(work);
        }
    });
}

fn answer_http(mut stream: TcpStream, server: &Server) -> io::Result<()> {
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    while answer_request(&mut stream, server)? {}
    Ok(())
}

/// Returns true if the connection stays open.
fn answer_request(stream: &mut TcpStream, server: &Server) -> io::Result<bool> {
    let mut head = Vec::new();
    let mut buffer = [0; 1024];
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        let read = stream.read(&mut buffer)?;
        if read == 0 || head.len() > HEAD_BYTES_MAX {
            return Ok(false);
        }
        head.extend_from_slice(&buffer[..read]);
    }
    let head = String::from_utf8_lossy(&head);
    let path = head.split(' ').nth(1).unwrap_or_default();
    let (status, text) = match path {
        "/healthz/on" | "/healthz/off" => {
            server.healthy.store(path.ends_with("on"), Ordering::Relaxed);
            ("200 OK", "done".to_owned())
        }
        "/healthz" if server.healthy.load(Ordering::Relaxed) => ("200 OK", "ok".to_owned()),
        "/healthz" => ("503 Service Unavailable", "turned off".to_owned()),
        _ => match server.journal.as_ref().and_then(|journal| journal.respond(path)) {
            Some(Ok(text)) => ("200 OK", text),
            Some(Err(error)) => ("507 Insufficient Storage", error.to_string()),
            None => ("200 OK", server.answer(stream.peer_addr()?)),
        },
    };
    let length = text.len() + 1;
    let is_kept = path == "/keep-alive";
    let connection = if is_kept { "keep-alive" } else { "close" };
    let answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: {connection}\r\n\r\n{text}\n"
    );
    stream.write_all(answer.as_bytes()).map(|()| is_kept)
}

/// Replies to each chunk received.
fn answer_tcp(mut stream: TcpStream, server: &Server) -> io::Result<()> {
    let answer = format!("{}\n", server.answer(stream.peer_addr()?));
    let mut buffer = [0; 1024];
    while stream.read(&mut buffer)? > 0 {
        stream.write_all(answer.as_bytes())?;
    }
    Ok(())
}

fn answer_udp(socket: &UdpSocket, server: &Server) {
    let mut buffer = [0; 1024];
    loop {
        match socket.recv_from(&mut buffer) {
            Ok((_, client)) => {
                // The client retries if the reply is lost.
                let _ = socket.send_to(format!("{}\n", server.answer(client)).as_bytes(), client);
            }
            Err(_) => thread::sleep(Duration::from_millis(5)),
        }
    }
}
