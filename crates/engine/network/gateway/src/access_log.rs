//! The access log: one JSON object per line, written by a thread of its own and rotated by size.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use foundation::task::Thread;
use serde::Serialize;

/// Size at which the file is rotated. One earlier file is kept.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Number of unwritten lines. A slow disk loses further lines, and delays no request.
const QUEUE_MAX: usize = 8_192;
/// Length at which the client's texts are cut.
const TEXT_BYTES_MAX: usize = 2_048;

/// One request, connection or UDP flow.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub route: Arc<str>,
    pub client: SocketAddr,
    #[serde(flatten)]
    pub request: Option<RequestLine>,
    pub status: Option<u16>,
    pub endpoint: Option<SocketAddr>,
    pub duration_ms: f64,
    /// The reason that the gateway failed the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The request of a record. The query is left out, because it often holds credentials.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RequestLine {
    method: String,
    host: String,
    path: String,
    user_agent: String,
}

impl RequestLine {
    pub(crate) fn of(head: &http::request::Parts) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]).into_owned();
        let header = |name| head.headers.get(name).map(|value| text(value.as_bytes()));
        let authority = head
            .uri
            .authority()
            .map(|authority| text(authority.as_str().as_bytes()));
        Self {
            method: text(head.method.as_str().as_bytes()),
            host: authority.or_else(|| header(http::header::HOST)).unwrap_or_default(),
            path: text(head.uri.path().as_bytes()),
            user_agent: header(http::header::USER_AGENT).unwrap_or_default(),
        }
    }
}

#[derive(Serialize)]
struct Line {
    time: String,
    #[serde(flatten)]
    record: Record,
}

/// The handle of the writer thread, which ends when this is dropped.
pub(crate) struct AccessLog(SyncSender<(jiff::Timestamp, Record)>);

impl AccessLog {
    pub(crate) fn start(path: PathBuf) -> io::Result<Self> {
        let (sender, records) = sync_channel(QUEUE_MAX);
        let writer = move || {
            // After a failure, the next record opens the file again.
            while let Ok(first) = records.recv() {
                let _ = write_batch(&path, first, &records);
            }
        };
        Thread::critical("access-log").spawn(writer)?;
        Ok(Self(sender))
    }

    pub(crate) fn write(&self, record: Record) {
        let _ = self.0.try_send((jiff::Timestamp::now(), record));
    }
}

fn write_batch(
    path: &Path,
    first: (jiff::Timestamp, Record),
    more: &Receiver<(jiff::Timestamp, Record)>,
) -> io::Result<()> {
    let mut file = BufWriter::new(open(path)?);
    for (time, record) in [first].into_iter().chain(more.try_iter().take(QUEUE_MAX)) {
        let time = format!("{time:.3}");
        serde_json::to_writer(&mut file, &Line { time, record })?;
        file.write_all(b"\n")?;
    }
    file.flush()?;
    // Lets records accumulate, so that a busy gateway writes few large batches.
    std::thread::sleep(std::time::Duration::from_millis(20));
    Ok(())
}

fn open(path: &Path) -> io::Result<File> {
    if std::fs::metadata(path).is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
        std::fs::rename(path, path.with_extension("log.1"))?;
    }
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}
