//! A part of a repository, for a client that must have neither its key nor its storage.
//!
//! The [`Relay`] shows the client a repository under a key of its own, which has only the snapshots of a [`Scope`] and the
//! blobs that they need. restic encrypts each blob by itself, so the relay converts packs without moving a blob. It
//! verifies all that the client writes, and writes the real index itself.

mod client;
mod packs;
mod server;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use rustic_core::Id;
use rustic_core::repofile::MasterKey;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::client::Link;
pub use self::server::{Relay, Right, Scope};
use crate::error::{Error, Result};

/// Maximum size of a request or a response.
pub const MESSAGE_BYTES_MAX: usize = 48 << 20;

/// A write is followed by the file's content.
#[derive(Serialize, Deserialize)]
enum Request {
    Open,
    List(String),
    Read(String, Option<Range<usize>>),
    Write(String),
    Remove(String),
}

#[derive(Serialize, Deserialize)]
enum Response {
    Opened {
        key: MasterKey,
        id: String,
        location: String,
    },
    Files(Vec<(Id, u64)>),
    /// The content follows.
    Found,
    Missing,
    Done,
    /// The real ID of a new snapshot, and a warning of damage to the repository.
    Saved(Id, Option<String>),
    Failed(Fault),
}

/// The errors that a client tells apart.
#[derive(Debug, Serialize, Deserialize)]
pub enum Fault {
    OverLimit,
    Locked(String),
    LostPack(String),
    DeletionRefused(String),
    Storage(String),
    Format(String),
    Other(String),
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        match error {
            Error::OverLimit => Self::OverLimit,
            Error::Locked { holder } => Self::Locked(holder),
            Error::LostPack { name } => Self::LostPack(name),
            Error::DeletionRefused(reason) => Self::DeletionRefused(reason),
            Error::Format(cause) => Self::Format(cause),
            Error::Storage(_) | Error::NoRepository { .. } => Self::Storage(error.to_string()),
            error => Self::Other(error.to_string()),
        }
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::OverLimit => Self::OverLimit,
            Fault::Locked(holder) => Self::Locked { holder },
            Fault::LostPack(name) => Self::LostPack { name },
            Fault::DeletionRefused(reason) => Self::DeletionRefused(reason),
            Fault::Storage(message) => Self::Storage(message),
            Fault::Format(cause) => Self::Format(cause),
            Fault::Other(message) => Self::Relay(message),
        }
    }
}

fn refusal(what: &str) -> Error {
    Error::Relay(format!("the control member refuses {what}"))
}

/// Returns a line of JSON, followed by `body`.
fn encode(head: &impl Serialize, body: &[u8]) -> Result<Bytes> {
    let mut message = serde_json::to_vec(head).map_err(|error| Error::system("encode a message", error))?;
    if message.len() + body.len() >= MESSAGE_BYTES_MAX {
        return Err(refusal("a file of that size: split the volume's largest directory"));
    }
    message.push(b'\n');
    message.extend_from_slice(body);
    Ok(message.into())
}

fn decode<T: DeserializeOwned>(message: &Bytes) -> Result<(T, Bytes)> {
    let parts = message.iter().position(|byte| *byte == b'\n').and_then(|end| {
        let head = serde_json::from_slice(&message[..end]).ok()?;
        Some((head, message.slice(end + 1..)))
    });
    parts.ok_or_else(|| Error::Relay("failed to decode a message of the backup relay".to_owned()))
}
