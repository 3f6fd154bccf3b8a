//! `/containerLogs` (`kubectl logs`): serves and follows a container's log, including its rotated files.
//!
//! `options` parses the query, `reader` finds the files and the first line, `printer` decodes the CRI log format, and
//! `watcher` waits for new output. The next chunk is read only after the client has consumed the previous one.

mod options;
mod printer;
mod reader;
mod watcher;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_cri::v1::ContainerState;
use futures_util::stream;
use http::{HeaderValue, Response, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use k8s_openapi::jiff::Timestamp;
use tokio_util::sync::CancellationToken;

use self::options::LogOptions;
use self::printer::Printer;
use self::reader::LogReader;
use self::watcher::LogWatcher;
use super::response::{Body, RequestError};
use super::{Inner, Target};
use crate::pod_cache::PodCache;
use crate::pod_view::LookupError;

/// Target size of a response chunk, in bytes. Each chunk costs a switch to a blocking thread and back.
const PIECE_BYTES: usize = 256 * 1024;
/// Maximum bytes read in one step, so that a disconnected client is noticed even if all lines are filtered out.
const STEP_BYTES: usize = 4 * 1024 * 1024;
/// Wait after a container exits, because its last lines may be written slightly later.
const EXIT_FLUSH_DELAY: Duration = Duration::from_millis(250);
/// Time for which new lines are batched, to bound the cost of following a busy container.
const BATCH_DELAY: Duration = Duration::from_millis(10);

impl Inner {
    /// Handles `/containerLogs`.
    pub(super) async fn container_logs(&self, target: &Target, query: &str) -> Result<Response<Body>, RequestError> {
        let options = LogOptions::read(query, Timestamp::now())?;
        let pod = self.kubelet.pod(&target.namespace, &target.pod, None);
        let view = pod.map_err(|_| RequestError::not_found(format!("pod {:?} does not exist", target.pod)))?;
        let run = self.kubelet.logged(&view, &target.container, options.previous);
        let run = run.map_err(|error| match error {
            LookupError::NoContainer { pod, container } => {
                RequestError::not_found(format!("container {container:?} not found in pod {pod:?}"))
            }
            other => RequestError::bad_request(other.to_string()),
        })?;
        let (log, tail, follow) = (run.log.clone(), options.tail_lines, options.follow);
        // Start watching before opening the log, so that no write is missed.
        let folder = run.log.parent().map(PathBuf::from).unwrap_or_default();
        let watcher = follow.then(|| LogWatcher::of(&folder, &self.watches));
        let opened = tokio::task::spawn_blocking(move || LogReader::open(log, tail, follow)).await;
        let opened = opened.map_err(|error| RequestError::internal(error.to_string()))?;
        let reader = opened.map_err(|error| {
            let log = run.log.display();
            RequestError::bad_request(format!("failed to open log file \"{log}\": {error}"))
        })?;
        let writer = LogOwner {
            pod_cache: self.kubelet.pod_cache.clone(),
            pod: view.uid().to_owned(),
            id: run.id,
        };
        let log_stream = LogStream {
            log: Some(Log {
                reader,
                printer: Printer::new(&options),
                buffer: Vec::new(),
                is_followed: follow,
            }),
            watcher,
            stop: self.deps().stop.clone(),
            writer,
            has_ended: false,
        };
        let pieces = stream::unfold(log_stream, |mut log_stream| async move {
            let piece = log_stream.next().await?;
            Some((piece.map(Frame::data), log_stream))
        });
        let mut response = Response::new(StreamBody::new(pieces).boxed_unsync());
        let plain = HeaderValue::from_static("text/plain");
        response.headers_mut().insert(header::CONTENT_TYPE, plain);
        Ok(response)
    }
}

/// A log that is read in bounded steps.
struct Log {
    reader: LogReader,
    printer: Printer,
    /// An incomplete line that awaits its remainder.
    buffer: Vec<u8>,
    is_followed: bool,
}

/// The result of one step.
enum Step {
    /// A chunk to send. It is empty if the step only yields, to notice a disconnected client.
    Piece(Vec<u8>),
    /// The current end of the log was reached.
    End,
    /// `limitBytes` was reached.
    Done,
}

impl Log {
    /// Reads until there is a full chunk, or a limit or the end of the log is reached.
    fn step(&mut self) -> io::Result<Step> {
        let (mut out, mut seen) = (Vec::new(), 0);
        loop {
            if self.printer.is_done() {
                return Ok(if out.is_empty() { Step::Done } else { Step::Piece(out) });
            }
            let read = self.reader.read(&mut self.buffer)?;
            // Unless the log is followed, an incomplete line at the end is printed too.
            let is_last = read == 0 && !self.is_followed;
            let used = self.printer.print(&self.buffer, is_last, &mut out);
            self.buffer.drain(..used);
            seen += read;
            if read == 0 {
                return Ok(if out.is_empty() { Step::End } else { Step::Piece(out) });
            }
            if out.len() >= PIECE_BYTES || seen >= STEP_BYTES {
                return Ok(Step::Piece(out));
            }
        }
    }
}

/// The container that writes a log.
struct LogOwner {
    pod_cache: Arc<PodCache>,
    pod: String,
    id: String,
}

impl LogOwner {
    fn is_running(&self) -> bool {
        let view = self.pod_cache.get(&self.pod);
        view.is_some_and(|view| {
            let mut runs = view.containers.iter();
            runs.any(|run| run.id == self.id && run.state == ContainerState::ContainerRunning)
        })
    }
}

/// The state of a log response.
struct LogStream {
    /// `None` while a blocking read owns the log.
    log: Option<Log>,
    watcher: Option<LogWatcher>,
    stop: CancellationToken,
    writer: LogOwner,
    has_ended: bool,
}

impl LogStream {
    async fn next(&mut self) -> Option<io::Result<Bytes>> {
        loop {
            let mut log = self.log.take()?;
            let stepped = tokio::task::spawn_blocking(move || {
                let step = log.step();
                (log, step)
            });
            let (log, step) = stepped.await.ok()?;
            match step {
                Ok(Step::Piece(piece)) => {
                    self.log = Some(log);
                    // An empty chunk would end the response.
                    if !piece.is_empty() {
                        return Some(Ok(piece.into()));
                    }
                    tokio::task::yield_now().await;
                }
                Ok(Step::End) => {
                    if !self.wait().await {
                        // The container may write more, so the response must not look complete.
                        let is_cut = self.watcher.is_some() && !self.has_ended;
                        return is_cut.then(|| Err(io::Error::other("the kubelet is stopping")));
                    }
                    self.log = Some(log);
                }
                Ok(Step::Done) => return None,
                // The log is not put back, so the stream ends after this error.
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// Waits until there may be more output. Returns false if there will be none.
    async fn wait(&mut self) -> bool {
        let Some(watcher) = &self.watcher else { return false };
        if self.has_ended {
            return false;
        }
        let changed = async {
            if self.writer.is_running() {
                watcher.next().await;
                tokio::time::sleep(BATCH_DELAY).await;
                return false;
            }
            tokio::time::sleep(EXIT_FLUSH_DELAY).await;
            true
        };
        match self.stop.run_until_cancelled(changed).await {
            Some(has_ended) => {
                self.has_ended = has_ended;
                true
            }
            None => false,
        }
    }
}
