//! `/containerLogs` (`kubectl logs`): serves and follows a container's log, including its rotated files.
//!
//! `options` parses the query, `reader` finds the files and the first line, `printer` decodes the CRI log format, and
//! `watcher` waits for new output. The next chunk is read only after the client has consumed the previous one.

mod changes;
mod printer;
mod source;
mod wanted;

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

use self::changes::Changes;
use self::printer::Printer;
use self::source::Source;
use self::wanted::Wanted;
use super::answer::{Body, Problem};
use super::{Inner, Target, uid_of};
use crate::handle::LookupError;
use crate::shared::Shared;

/// Target size of a response chunk, in bytes.
const PIECE_BYTES: usize = 64 * 1024;
/// Maximum bytes read in one step, so that a disconnected client is noticed even if all lines are filtered out.
const STEP_BYTES: usize = 4 * 1024 * 1024;
/// Wait after a container exits, because its last lines may be written slightly later.
const LAST_WORDS: Duration = Duration::from_millis(250);
/// Time for which new lines are batched, to bound the cost of following a busy container.
const GATHER: Duration = Duration::from_millis(10);

impl Inner {
    /// Handles `/containerLogs`.
    pub(super) async fn container_logs(&self, target: &Target, query: &str) -> Result<Response<Body>, Problem> {
        let wanted = Wanted::read(query, Timestamp::now())?;
        let pod = self.agent.pod(&target.namespace, &target.pod, None);
        let view = pod.map_err(|_| Problem::not_found(format!("pod {:?} does not exist", target.pod)))?;
        let run = self.agent.logged(&view, &target.container, wanted.previous);
        let run = run.map_err(|error| match error {
            LookupError::NoContainer { pod, container } => {
                Problem::not_found(format!("container {container:?} not found in pod {pod:?}"))
            }
            other => Problem::bad_request(other.to_string()),
        })?;
        let (log, tail, follow) = (run.log.clone(), wanted.tail_lines, wanted.follow);
        // Start watching before opening the log, so that no write is missed.
        let folder = run.log.parent().map(PathBuf::from).unwrap_or_default();
        let changes = follow.then(|| Changes::of(&folder, &self.watches));
        let opened = tokio::task::spawn_blocking(move || Source::open(log, tail, follow)).await;
        let opened = opened.map_err(|error| Problem::internal(error.to_string()))?;
        let source = opened.map_err(|error| {
            let log = run.log.display();
            Problem::bad_request(format!("failed to open log file \"{log}\": {error}"))
        })?;
        let writer = Writer {
            shared: self.shared().clone(),
            pod: uid_of(&view.pod).to_owned(),
            id: run.id,
        };
        let sending = Sending {
            log: Some(Log {
                source,
                printer: Printer::new(&wanted),
                buffer: Vec::new(),
                is_followed: follow,
            }),
            changes,
            stop: self.shared().stop.clone(),
            writer,
            has_ended: false,
        };
        let pieces = stream::unfold(sending, |mut sending| async move {
            let piece = sending.next().await?;
            Some((piece.map(Frame::data), sending))
        });
        let mut response = Response::new(StreamBody::new(pieces).boxed_unsync());
        let plain = HeaderValue::from_static("text/plain");
        response.headers_mut().insert(header::CONTENT_TYPE, plain);
        Ok(response)
    }
}

/// A log that is read in bounded steps.
struct Log {
    source: Source,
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
            let read = self.source.read(&mut self.buffer)?;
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
struct Writer {
    shared: Arc<Shared>,
    pod: String,
    id: String,
}

impl Writer {
    fn is_running(&self) -> bool {
        let view = self.shared.table.get(&self.pod);
        view.is_some_and(|view| {
            let mut runs = view.containers.iter();
            runs.any(|run| run.id == self.id && run.state == ContainerState::ContainerRunning)
        })
    }
}

/// The state of a log response.
struct Sending {
    /// `None` while a blocking read owns the log.
    log: Option<Log>,
    changes: Option<Changes>,
    stop: CancellationToken,
    writer: Writer,
    has_ended: bool,
}

impl Sending {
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
                        return None;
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
        let Some(changes) = &self.changes else { return false };
        if self.has_ended {
            return false;
        }
        let changed = async {
            if self.writer.is_running() {
                changes.next().await;
                tokio::time::sleep(GATHER).await;
                return false;
            }
            tokio::time::sleep(LAST_WORDS).await;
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
