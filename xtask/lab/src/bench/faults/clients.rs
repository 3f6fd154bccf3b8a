//! Open-loop clients: each request starts on time, on a new connection, and is never repeated.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::results::Request;

/// A request that takes longer has failed.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);
/// The application's host name.
pub(crate) const HOST: &str = "web.example.test";

/// Sends requests until it is dropped.
pub(crate) struct Client(Arc<Mutex<Vec<(Instant, Instant, Option<String>)>>>);

impl Client {
    /// Calls `send` with each request's number, on a thread of its own.
    pub(crate) fn start(per_s: u32, send: impl Fn(usize) -> anyhow::Result<()> + Send + Sync + 'static) -> Self {
        let (client, send) = (Self(Arc::default()), Arc::new(send));
        let record = Arc::downgrade(&client.0);
        std::thread::spawn(move || {
            for number in 0.. {
                if record.strong_count() == 0 {
                    return;
                }
                let (send, record, started) = (Arc::clone(&send), record.clone(), Instant::now());
                std::thread::spawn(move || {
                    let error = send(number).err().map(|error| format!("{error:#}"));
                    let error = error.or_else(|| (started.elapsed() > TIMEOUT).then(|| "answered late".to_owned()));
                    if let Some(record) = record.upgrade() {
                        let mut record = record.lock().unwrap_or_else(PoisonError::into_inner);
                        record.push((started, Instant::now(), error));
                    }
                });
                std::thread::sleep(Duration::from_secs(1) / per_s);
            }
        });
        client
    }

    /// Returns the ended requests that started after `zero`, with their times from then.
    pub(crate) fn since(&self, zero: Instant) -> Vec<Request> {
        let record = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let later = record.iter().filter(|(started, ..)| *started >= zero);
        Vec::from_iter(later.map(|(started, ended, error)| Request {
            started_s: seconds(*started - zero),
            ended_s: seconds(*ended - zero),
            error: error.clone(),
        }))
    }
}

/// Returns a time in seconds, to the millisecond.
pub(crate) fn seconds(time: Duration) -> f64 {
    time.as_millis() as f64 / 1000.0
}

/// Requests a page, and fails unless a pod of the application answers. The cookie needs full-size packets, and the path
/// lets the gateway pool its connections.
pub(crate) fn get(address: SocketAddr) -> anyhow::Result<()> {
    let (deadline, cookie) = (Instant::now() + TIMEOUT, "c".repeat(2000));
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).context("failed to connect")?;
    stream.write_all(format!("GET /keep-alive HTTP/1.1\r\nHost: {HOST}\r\nCookie: c={cookie}\r\n\r\n").as_bytes())?;
    let (mut answer, mut buffer) = (String::new(), [0; 1024]);
    // The body is one line.
    while !answer
        .split_once("\r\n\r\n")
        .is_some_and(|(_, body)| body.contains('\n'))
    {
        let left = deadline.saturating_duration_since(Instant::now());
        stream.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        let read = stream
            .read(&mut buffer)
            .with_context(|| format!("no answer after {answer:?}"))?;
        ensure!(read > 0, "closed after {answer:?}");
        answer += &String::from_utf8_lossy(&buffer[..read]);
    }
    let is_right = answer.starts_with("HTTP/1.1 200") && answer.contains("\r\n\r\nweb-");
    ensure!(is_right, "wrong answer {answer:?}");
    Ok(())
}
