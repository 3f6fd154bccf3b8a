//! The `ask` command: concurrent HTTP, TCP and UDP requests, each over its own connection.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use crate::dns;

/// Timeout of one request. It is short because denied packets are usually dropped, so many tests wait for all of it.
pub(crate) const DEADLINE: Duration = Duration::from_millis(1500);
/// Maximum size of a response.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Protocol {
    Http,
    Tcp,
    Udp,
}

/// The destination and protocol of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Target {
    protocol: Protocol,
    host: String,
    port: u16,
    path: String,
}

impl Target {
    /// Parses `http://HOST:PORT/PATH`, `tcp://HOST:PORT` or `udp://HOST:PORT[/PAYLOAD]`.
    pub(crate) fn read(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?}: want http://HOST:PORT/PATH, tcp://HOST:PORT or udp://HOST:PORT");
        let (protocol, rest) = text.split_once("://").ok_or_else(wrong)?;
        let protocol = match protocol {
            "http" => Protocol::Http,
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => return Err(wrong()),
        };
        let (place, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (host, port) = match place.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse().map_err(|_| wrong())?),
            _ if protocol == Protocol::Http => (place, 80),
            _ => return Err(wrong()),
        };
        Ok(Self {
            protocol,
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            path: if path.is_empty() {
                "/".to_owned()
            } else {
                path.to_owned()
            },
        })
    }

    /// Resolves the host to its first address.
    pub(crate) fn address(&self) -> Result<SocketAddr, String> {
        let ip = match self.host.parse::<IpAddr>() {
            Ok(ip) => ip,
            Err(_) => *dns::addresses(&self.host)?.first().ok_or("the name has no address")?,
        };
        Ok(SocketAddr::new(ip, self.port))
    }

    /// Sends a request to `address`, and returns the response without its trailing newline.
    pub(crate) fn ask(&self, address: SocketAddr, deadline: Duration) -> Result<String, String> {
        let answered = match self.protocol {
            Protocol::Udp => ask_udp(address, &self.path, deadline),
            Protocol::Http | Protocol::Tcp => self.ask_tcp(address, deadline),
        };
        answered.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => "no answer in time".to_owned(),
            _ => error.to_string(),
        })
    }

    fn ask_tcp(&self, address: SocketAddr, deadline: Duration) -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&address, deadline)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(deadline))?;
        stream.set_write_timeout(Some(deadline))?;
        if self.protocol == Protocol::Tcp {
            stream.write_all(b"?")?;
            let mut buffer = [0; 1024];
            return match stream.read(&mut buffer)? {
                0 => Err(io::ErrorKind::UnexpectedEof.into()),
                read => Ok(String::from_utf8_lossy(&buffer[..read]).trim_end().to_owned()),
            };
        }
        let request = format!(
            "GET {} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
            self.path, self.host
        );
        stream.write_all(request.as_bytes())?;
        let mut answer = Vec::new();
        stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer)?;
        let answer = String::from_utf8_lossy(&answer);
        let (head, body) = answer.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let status = head.split(' ').nth(1).unwrap_or_default();
        match status {
            "200" => Ok(body.trim_end().to_owned()),
            _ => Err(io::Error::other(format!("status {status}: {}", body.trim_end()))),
        }
    }
}

/// Retries once after half the timeout, because a busy machine may drop a packet.
fn ask_udp(address: SocketAddr, payload: &str, deadline: Duration) -> io::Result<String> {
    let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(address)?;
    socket.set_read_timeout(Some(deadline / 2))?;
    let mut buffer = [0; 1024];
    let mut answered = Err(io::ErrorKind::TimedOut.into());
    for _ in 0..2 {
        socket.send(payload.as_bytes())?;
        answered = socket.recv(&mut buffer);
        if answered.is_ok() {
            break;
        }
    }
    Ok(String::from_utf8_lossy(&buffer[..answered?]).trim_end().to_owned())
}

/// Sends all requests concurrently and prints one line for each, in order. Exits with 0 even if they fail.
pub(crate) fn run(questions: &[String]) -> ExitCode {
    let ask = |text: &str| -> Result<String, String> {
        let question = Target::read(text)?;
        question.ask(question.address()?, DEADLINE)
    };
    let answers: Vec<_> = thread::scope(|scope| {
        let asking: Vec<_> = questions.iter().map(|text| scope.spawn(move || ask(text))).collect();
        asking
            .into_iter()
            .map(|one| one.join().unwrap_or_else(|_| Err("the request panicked".to_owned())))
            .collect()
    });
    for (question, answer) in questions.iter().zip(answers) {
        match answer {
            Ok(answer) => println!("{question} ok {answer}"),
            Err(reason) => println!("{question} failed {reason}"),
        }
    }
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(protocol: Protocol, host: &str, port: u16, path: &str) -> Target {
        Target {
            protocol,
            host: host.to_owned(),
            port,
            path: path.to_owned(),
        }
    }

    #[test]
    fn urls_are_parsed() {
        for (text, want) in [
            ("http://web", question(Protocol::Http, "web", 80, "/")),
            (
                "http://web:81/healthz/off",
                question(Protocol::Http, "web", 81, "/healthz/off"),
            ),
            ("tcp://10.0.0.1:7000", question(Protocol::Tcp, "10.0.0.1", 7000, "/")),
            ("http://[fd00::1]/a", question(Protocol::Http, "fd00::1", 80, "/a")),
            ("udp://[fd00::1]:7000", question(Protocol::Udp, "fd00::1", 7000, "/")),
        ] {
            assert_eq!(Target::read(text), Ok(want));
        }
        for wrong in ["web", "tcp://web", "ftp://web:1", "udp://web:x"] {
            assert!(Target::read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn http_error_status_is_reported_as_failure() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let _ = stream.read(&mut [0; 1024]);
            stream.write_all(b"HTTP/1.1 503 No\r\n\r\nturned off\n").unwrap();
        });
        let question = Target::read(&format!("http://{address}/healthz")).unwrap();
        let answer = question.ask(question.address().unwrap(), DEADLINE);
        assert_eq!(answer, Err("status 503: turned off".to_owned()));
    }
}
