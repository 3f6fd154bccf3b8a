//! The stream in which a repository's reader sends a list of backups, or a file or folder. Everything here blocks.
//!
//! Each record is a line of JSON. File content follows its record as raw bytes. A stream that lacks its last record is
//! incomplete.

use std::io::{BufRead, Read, Write};

use anyhow::{Context, Result, bail, ensure};
pub use engenho_restic::{Entry, EntryKind};
use serde::{Deserialize, Serialize};

use super::request::Source;

const LINE_BYTES_MAX: u64 = 64 << 10;
/// Limit of one piece of content. restic's blobs have at most 8 MiB.
const DATA_BYTES_MAX: usize = 64 << 20;

/// One message of the stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Record {
    /// A backup.
    Source(Box<Source>),
    /// The ID of a damaged snapshot, which may be a backup of any claim.
    Unlabelled(String),
    /// The number of entries, and the sum of the files' lengths.
    Size(u64, u64),
    /// The start of a file, folder or link.
    Entry(Entry),
    /// This many bytes of the latest file.
    Data(usize),
    /// The end of a complete stream.
    End,
    /// The end of an incomplete one, with the reason.
    Failed(String),
}

/// Receives each record before the last, with its content.
pub type Receiver<'a> = &'a mut dyn FnMut(Record, &[u8]) -> Result<()>;

/// Writes one record.
pub fn write(output: &mut impl Write, record: &Record, data: &[u8]) -> Result<()> {
    output.write_all(&crate::protocol::encode(record)?)?;
    Ok(output.write_all(data)?)
}

/// Reads a stream, and fails unless it is complete.
pub fn read(input: &mut impl BufRead, receive: Receiver<'_>) -> Result<()> {
    const BROKEN: &str = "the transfer from the backup repository was interrupted: try again";
    let mut line = Vec::new();
    let mut data = Vec::new();
    loop {
        line.clear();
        let read = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        read.context(BROKEN)?;
        ensure!(line.ends_with(b"\n"), BROKEN);
        let record =
            serde_json::from_slice(&line).context("failed to decode the response: use the cluster's release")?;
        let bytes = match record {
            Record::End => return Ok(()),
            Record::Failed(reason) => bail!("{reason}"),
            Record::Data(bytes) => bytes,
            _ => 0,
        };
        ensure!(bytes <= DATA_BYTES_MAX, "the response has an oversized piece of a file");
        data.resize(bytes, 0);
        input.read_exact(&mut data).context(BROKEN)?;
        receive(record, &data)?;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_a_whole_stream_is_accepted(content in prop::collection::vec(any::<u8>(), 0..40), cut: prop::sample::Index) {
            let mut stream = Vec::new();
            write(&mut stream, &Record::Data(content.len()), &content).unwrap();
            write(&mut stream, &Record::End, &[]).unwrap();
            let mut received = Vec::new();
            read(&mut &stream[..], &mut |_, data| Ok(received.write_all(data)?)).unwrap();
            prop_assert_eq!(received, content);
            prop_assert!(read(&mut &stream[..cut.index(stream.len())], &mut |_, _| Ok(())).is_err());
        }
    }
}
