//! The shop's native services. `shop NAME [URL...]` serves on port 8080, and responds with its name and the responses of
//! the URLs. `shop METHOD URL...` is a client that prints one line for each URL.
//!
//! To show traffic policies, the query `?delay=MS` slows a response, and `?fail=N` fails N of every N + 1 requests.

use std::io::{BufRead, BufReader, Error, Read, Result, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(10);
const MESSAGE_BYTES_MAX: u64 = 65_536;
const THREADS: usize = 16;

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (name, urls) = args
        .split_first()
        .ok_or_else(|| Error::other("usage: shop NAME [URL...], or shop GET|POST URL..."))?;
    if name == "GET" || name == "POST" {
        urls.iter().for_each(|url| println!("{}", call(name, url)));
        return Ok(());
    }
    let listener = TcpListener::bind("[::]:8080").or_else(|_| TcpListener::bind("0.0.0.0:8080"))?;
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                listener
                    .incoming()
                    .filter_map(|stream| answer(stream.ok()?, name, urls).err())
                    .for_each(|error| eprintln!("{error}"))
            });
        }
    });
    Ok(())
}

fn answer(mut stream: TcpStream, name: &str, urls: &[String]) -> Result<()> {
    static FAILED: AtomicU64 = AtomicU64::new(0);
    stream.set_read_timeout(Some(TIMEOUT))?;
    let lines = BufReader::new(&stream)
        .take(MESSAGE_BYTES_MAX)
        .lines()
        .map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    // An empty request is a TCP probe.
    let Some(request) = head.first() else { return Ok(()) };
    let number = |key| {
        request
            .split([' ', '?', '&'])
            .find_map(|pair| pair.strip_prefix(key)?.parse().ok())
            .unwrap_or(0)
    };
    std::thread::sleep(Duration::from_millis(number("delay=")).min(TIMEOUT));
    let (status, body) = if FAILED.fetch_add(1, Ordering::Relaxed) < number("fail=") {
        ("500 Internal Server Error", format!("{name} failed"))
    } else {
        FAILED.store(0, Ordering::Relaxed);
        (
            "200 OK",
            urls.iter()
                .fold(name.to_owned(), |body, url| format!("{body} ({})", call("GET", url))),
        )
    };
    writeln!(
        stream,
        "HTTP/1.0 {status}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len() + 1
    )
}

/// Returns the status code and the body, or the error.
fn call(method: &str, url: &str) -> String {
    let exchange = || {
        let url = url.trim_start_matches("http://");
        let (host, path) = url.split_once('/').unwrap_or((url, ""));
        let address = host
            .to_socket_addrs()?
            .next()
            .ok_or_else(|| Error::other("the name has no address"))?;
        let (mut stream, mut response) = (TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?, String::new());
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(format!("{method} /{path} HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes())?;
        stream.take(MESSAGE_BYTES_MAX).read_to_string(&mut response)?;
        let (head, body) = response
            .split_once("\r\n\r\n")
            .ok_or_else(|| Error::other("no response"))?;
        Ok(format!(
            "{} {}",
            head.split(' ').nth(1).unwrap_or_default(),
            body.trim()
        ))
    };
    exchange().unwrap_or_else(|error: Error| error.to_string())
}
