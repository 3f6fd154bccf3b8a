//! Reader for a file that an operator names. It may be a pipe or a device, so every wait has a limit.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};

/// Time that a FIFO may be without its first writer.
const WRITER_WAIT: Duration = Duration::from_secs(2);

/// Time that a writer may be silent. It may be asking for a PIN.
const SILENCE_MAX: Duration = Duration::from_secs(60);

const POLL: Duration = Duration::from_millis(1);

/// A file, pipe or device that is open for reading.
pub struct Input {
    file: File,
    /// True for a FIFO that has delivered nothing yet. Without a writer, it reads like an empty file.
    awaits_writer: bool,
}

impl Input {
    /// Opens `path` without waiting for a writer.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
        let awaits_writer = file.metadata()?.file_type().is_fifo();
        Ok(Self { file, awaits_writer })
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let started = Instant::now();
        loop {
            let limit = match self.file.read(buffer) {
                Ok(0) if self.awaits_writer && !buffer.is_empty() => WRITER_WAIT,
                Err(error) if error.kind() == ErrorKind::WouldBlock => SILENCE_MAX,
                read => {
                    self.awaits_writer = false;
                    return read;
                }
            };
            if started.elapsed() > limit {
                let message = format!("nothing was written to it for {} s", limit.as_secs());
                return Err(io::Error::new(ErrorKind::TimedOut, message));
            }
            std::thread::sleep(POLL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fifo_is_read_with_a_writer_and_fails_without_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fifo");
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, Mode::RUSR | Mode::WUSR).unwrap();
        let mut input = Input::open(&path).unwrap();
        assert_eq!(input.read(&mut [0]).unwrap_err().kind(), ErrorKind::TimedOut);
        std::fs::write(&path, "piped").unwrap();
        assert_eq!(io::read_to_string(input).unwrap(), "piped");
    }
}
