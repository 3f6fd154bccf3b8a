//! An append-only file that stands in for a database: a record is acknowledged after its fsync.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// An open journal.
pub(crate) struct Journal {
    path: PathBuf,
    file: File,
}

impl Journal {
    /// Opens the journal. Like a database, it initialises an empty directory without complaint.
    pub(crate) fn open(path: &str) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let directory = Path::new(path).parent().unwrap_or(Path::new("/"));
        File::open(directory)?.sync_all()?;
        Ok(Self {
            path: path.into(),
            file,
        })
    }

    /// Returns the response body for an HTTP path, or `None` if the path is not the journal's.
    pub(crate) fn respond(&self, path: &str) -> Option<io::Result<String>> {
        match path.strip_prefix("/append/") {
            Some(record) => Some(self.append(record).map(|()| record.to_owned())),
            None if path == "/journal" => Some(fs::read(&self.path).map(|all| String::from_utf8_lossy(&all).into())),
            None => None,
        }
    }

    fn append(&self, record: &str) -> io::Result<()> {
        // The first newline ends a record that a power cut or a full disk left incomplete.
        (&self.file).write_all(format!("\n{record}\n").as_bytes())?;
        self.file.sync_data()
    }
}
