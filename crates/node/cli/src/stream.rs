//! Standard input, pipes and process substitutions as the input of a command.
//!
//! Their paths mean something else to a member, which is another process, and they can be read only once.

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

use foundation::task::Thread;

use crate::output::CommandError;

/// Time that a FIFO may be without a writer.
const WRITER_WAIT: Duration = Duration::from_secs(10);
/// Time that a writer may be silent. `docker save` prepares a large image before it writes anything.
const SILENCE_MAX: Duration = Duration::from_secs(15 * 60);
const CHUNK_BYTES: usize = 128 << 10;
const CHUNKS_MAX: usize = 8;

/// Prefix of the temporary directories in which `image import` keeps a stream.
pub const SPOOL_PREFIX: &str = ".stream-";

/// Returns whether a path names standard input.
pub fn is_stdin(path: &Path) -> bool {
    ["-", "/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"]
        .map(Path::new)
        .contains(&path)
}

/// Returns whether a path names a pipe or a file descriptor of this process.
pub fn is_transient(path: &Path) -> bool {
    let is_own = ["/dev/stdin", "/dev/stdout", "/dev/fd", "/proc/self"]
        .iter()
        .any(|own| path.starts_with(own));
    is_own || is_stdin(path) || path.metadata().is_ok_and(|found| found.file_type().is_fifo())
}

/// Refuses a pipe or a file descriptor as a path that the member opens.
pub fn require_file(path: &Path) -> Result<(), CommandError> {
    match is_transient(path) {
        true => Err(CommandError::usage(
            format!(
                "{} is a pipe or a file descriptor, which the member cannot open",
                path.display()
            ),
            "pass the path of a regular file",
        )),
        false => Ok(()),
    }
}

/// Adds the way out to an error about `-`, or about a process substitution that sudo has closed.
pub fn explain(mut error: CommandError) -> CommandError {
    if error.io_kind == Some(io::ErrorKind::NotFound) {
        let arguments = Vec::from_iter(std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()));
        let mut values = arguments.iter().filter_map(|argument| argument.rsplit('=').next());
        let is_closed = |value: &str| value.starts_with("/dev/fd/") && !Path::new(value).exists();
        if values.clone().any(is_closed) {
            error.hint = "sudo closes the pipe of `<(COMMAND)`: pipe COMMAND into sudo, and pass /dev/stdin".to_owned();
        } else if values.any(|value| value == "-") {
            error.hint = "pass /dev/stdin to read standard input".to_owned();
        }
    }
    error
}

/// A stream whose waits are limited. A thread reads it, because standard input is shared and must stay blocking.
pub struct Stream {
    chunks: Receiver<io::Result<Vec<u8>>>,
    unread: io::Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Stream {
    /// Opens standard input, a pipe or a device. A terminal is refused.
    pub fn open(path: &Path) -> io::Result<Self> {
        let (sender, chunks) = mpsc::sync_channel(CHUNKS_MAX);
        let path = path.to_owned();
        Thread::isolated("input stream").spawn(move || {
            if let Err(error) = forward(path, &sender) {
                // The receiver may have given up.
                let _ = sender.send(Err(error));
            }
        })?;
        // The first chunk is empty, and reports that the stream is open.
        let unread = io::Cursor::new(receive(&chunks, WRITER_WAIT)?);
        Ok(Self {
            chunks,
            unread,
            has_ended: false,
        })
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.has_ended && self.unread.position() == self.unread.get_ref().len() as u64 {
            self.unread = io::Cursor::new(receive(&self.chunks, SILENCE_MAX)?);
            self.has_ended = self.unread.get_ref().is_empty();
        }
        self.unread.read(buffer)
    }
}

fn receive(chunks: &Receiver<io::Result<Vec<u8>>>, limit: Duration) -> io::Result<Vec<u8>> {
    chunks.recv_timeout(limit).map_err(|error| match error {
        RecvTimeoutError::Timeout => io::Error::new(
            ErrorKind::TimedOut,
            format!("nothing was written to it for {} s", limit.as_secs()),
        ),
        RecvTimeoutError::Disconnected => io::Error::other("its reader has stopped"),
    })?
}

/// Sends an empty chunk, the content, and another empty chunk.
fn forward(path: PathBuf, sender: &SyncSender<io::Result<Vec<u8>>>) -> io::Result<()> {
    use std::os::fd::AsFd as _;
    // Standard input cannot be opened by its path if it is a socket, or another user's pipe.
    let mut file = match is_stdin(&path) {
        true => File::from(io::stdin().as_fd().try_clone_to_owned()?),
        false => File::open(path)?,
    };
    if file.is_terminal() {
        return Err(io::Error::new(ErrorKind::InvalidInput, "it is a terminal"));
    }
    let send = |chunk: &[u8]| {
        sender
            .send(Ok(chunk.to_vec()))
            .map_err(|_| io::Error::from(ErrorKind::BrokenPipe))
    };
    send(&[])?;
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return send(&[]),
            Ok(length) => send(&buffer[..length])?,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            // The parent left the descriptor non-blocking.
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(Duration::from_millis(1)),
            Err(error) => return Err(error),
        }
    }
}
