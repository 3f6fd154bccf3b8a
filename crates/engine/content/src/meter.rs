//! Progress reporting for the file that an import is reading.

use std::fs::File;
use std::io::{self, Read};

use tokio::sync::watch;

use crate::pull::Progress;

/// Publishes read progress. The default value has no receiver.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProgressMeter(pub(crate) watch::Sender<Progress>);

impl ProgressMeter {
    /// Resets the progress to the size of `file`, and returns a reader that updates it.
    pub(crate) fn reading(&self, file: File) -> io::Result<impl Read> {
        self.0.send_replace(Progress {
            bytes: file.metadata()?.len(),
            ..Progress::default()
        });
        Ok(Metered(file, &self.0))
    }
}

struct Metered<'a>(File, &'a watch::Sender<Progress>);

impl Read for Metered<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        self.1.send_modify(|progress| progress.bytes_done += read as u64);
        Ok(read)
    }
}
