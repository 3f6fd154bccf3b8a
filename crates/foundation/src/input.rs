//! Reads of whole files, limited in size and in the time that a pipe may stay silent.
//!
//! A path that a user gives can name a disk image or `/dev/zero`. Pipes are accepted, for `<(command)` and `/dev/stdin`.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::text;

pub const KIB: u64 = 1024;
pub const MIB: u64 = 1024 * KIB;

/// Limit for a configuration or state file whose format has none of its own.
pub const FILE_BYTES_MAX: u64 = 64 * MIB;

/// Time that a FIFO may be without its first writer.
const WRITER_WAIT: Duration = Duration::from_secs(2);

/// Time that a writer may be silent. It may be asking for a PIN.
const SILENCE_MAX: Duration = Duration::from_secs(60);

const POLL: Duration = Duration::from_millis(1);

/// A file, pipe or device that is open for reading. Every wait for a writer has a limit.
pub struct Input {
    file: File,
    /// True for a FIFO that has delivered nothing yet. Without a writer, it reads like an empty file.
    awaits_writer: bool,
}

impl Input {
    /// Opens `path` without waiting for a writer.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let file = match rustix::fs::open(path, flags, Mode::empty()) {
            // A file server holds a lease on this regular file. The kernel limits the wait for it.
            Err(Errno::WOULDBLOCK) => File::open(path)?,
            opened => File::from(opened?),
        };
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

/// Reads the file at `path`. Fails with [`ErrorKind::FileTooLarge`] if it has more than `bytes_max` bytes.
///
/// As with [`std::fs::read`], an error does not name the path.
pub fn read(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_path(path.as_ref(), bytes_max)
}

/// [`read`] for text, which [`text::decode`] decodes. Other content fails with [`ErrorKind::InvalidData`].
pub fn read_to_string(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<String> {
    Ok(text::decode(&read_path(path.as_ref(), bytes_max)?)?.into_owned())
}

/// [`read`] for an open file or a stream, such as standard input. Consumes at most one byte more than `bytes_max`.
pub fn read_from(reader: &mut dyn Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_sized(reader, 0, bytes_max)
}

fn read_path(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut input = Input::open(path)?;
    let metadata = input.file.metadata()?;
    let bytes_expected = if metadata.is_file() { metadata.len() } else { 0 };
    read_sized(&mut input, bytes_expected, bytes_max)
}

fn read_sized(reader: &mut dyn Read, bytes_expected: u64, bytes_max: u64) -> io::Result<Vec<u8>> {
    if bytes_expected > bytes_max {
        return Err(too_large(bytes_max));
    }
    // One allocation, so that a growing buffer leaves no copy of a key behind.
    let mut content = Vec::new();
    content.try_reserve_exact(usize::try_from(bytes_expected).unwrap_or(usize::MAX))?;
    (&mut *reader).take(bytes_max).read_to_end(&mut content)?;
    if content.len() as u64 == bytes_max && io::copy(&mut reader.take(1), &mut io::sink())? > 0 {
        return Err(too_large(bytes_max));
    }
    Ok(content)
}

fn too_large(bytes_max: u64) -> io::Error {
    io::Error::new(
        ErrorKind::FileTooLarge,
        format!("the file is larger than {bytes_max} bytes"),
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn content_is_returned_whole_or_refused(content in prop::collection::vec(any::<u8>(), 0..16), bytes_max in 0..16u64) {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), &content).unwrap();
            let expected = if content.len() as u64 <= bytes_max { Ok(content.clone()) } else { Err(ErrorKind::FileTooLarge) };
            prop_assert_eq!(&read(file.path(), bytes_max).map_err(|error| error.kind()), &expected);
            prop_assert_eq!(&read_from(&mut content.as_slice(), bytes_max).map_err(|error| error.kind()), &expected);
        }
    }

    #[test]
    fn endless_device_is_refused() {
        let error = read("/dev/zero", KIB).unwrap_err();
        assert_eq!(error.to_string(), "the file is larger than 1024 bytes");
    }

    #[test]
    fn other_errors_keep_their_kind() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("text");
        assert_eq!(read(directory.path(), 1).unwrap_err().kind(), ErrorKind::IsADirectory);
        assert_eq!(read(&path, KIB).unwrap_err().kind(), ErrorKind::NotFound);
        std::fs::write(&path, b"caf\xe9").unwrap();
        assert_eq!(read_to_string(&path, KIB).unwrap_err().kind(), ErrorKind::InvalidData);
    }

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
