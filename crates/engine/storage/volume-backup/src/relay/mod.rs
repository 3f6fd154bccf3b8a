//! Backups and restores of a member of the class node, which has no credentials for the cluster's repositories.
//!
//! Its job or command opens a repository through its member, which forwards each request over the mesh to a control
//! member. That member's [`Relay`] decides what the node may do, and starts a child process that shows it only that part
//! of the repository. It runs checks, prunes and deletions itself.

pub(crate) mod child;
pub(crate) mod client;
mod plan;
mod server;
mod sessions;

use std::io::{self, Read, Write};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use engenho_restic::relay::MESSAGE_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub use self::client::open_for_restore;
pub use self::server::{METHOD, Relay};
use crate::ClaimName;
use crate::fault::Fault;
use crate::identity::Expected;
use crate::job::Report;
use crate::share::Room;
use crate::verify::ReadBack;

/// A session ends if its node has not called for this long.
const IDLE_MAX: Duration = Duration::from_secs(180);
pub(crate) const PING_PERIOD: Duration = Duration::from_secs(30);
/// The namespace of the Secrets with which an administrator allows a restore, and their annotation with the node's name.
const GRANT_NAMESPACE: &str = "kube-system";
const GRANT_ANNOTATION: &str = "engenho.io/restore-on-node";

/// The use that a node wants to make of a repository.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// With the location of the schedule's repository.
    Schedule(String, Errand),
    /// With the name of a task that the leader has given to the node.
    Task(String),
}

/// A use of the schedule's repository.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Errand {
    Backup {
        claim: ClaimName,
        expected: Expected,
        may_create: bool,
    },
    /// With the name of an administrator's Secret.
    Restore(String),
    /// This and the next have the ID that the repository must have.
    Prune(String),
    Check(String, ReadBack),
}

/// A node's call. The request of an exchange follows it.
#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    /// With the IDs of the node's last backups. The reply is an [`Opened`].
    Open(Box<Purpose>, Vec<String>),
    Exchange(u64),
    /// Keeps a session open. It succeeds for any number.
    Ping(u64),
    Close(u64),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Opened {
    Session(u64, Room),
    /// The control member has done the work itself.
    Done(Box<Report>),
    Busy,
    Failed(Fault),
}

impl Call {
    pub(crate) fn encode(&self, request: &[u8]) -> Result<Bytes> {
        let mut payload = crate::protocol::encode(self)?;
        payload.extend_from_slice(request);
        Ok(payload.into())
    }

    fn decode(payload: &Bytes) -> Result<(Self, Bytes)> {
        let mut start = payload.iter().take(crate::protocol::LINE_BYTES_MAX as usize);
        let end = start.position(|byte| *byte == b'\n').context("the call is malformed")?;
        Ok((parse(&payload[..end])?, payload.slice(end + 1..)))
    }
}

pub(crate) fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).context("failed to decode a message of the backup relay: finish the upgrade")
}

/// Returns the length of a frame from its first four bytes.
fn frame_bytes(header: [u8; 4]) -> io::Result<usize> {
    let bytes = Some(u32::from_be_bytes(header) as usize).filter(|bytes| *bytes <= MESSAGE_BYTES_MAX);
    bytes.ok_or_else(|| io::Error::other("a message of the backup relay is too long"))
}

fn frame_header(content: &[u8]) -> [u8; 4] {
    u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes()
}

fn read_frame(input: &mut impl Read) -> io::Result<Bytes> {
    let mut header = [0; 4];
    input.read_exact(&mut header)?;
    let mut content = vec![0; frame_bytes(header)?];
    input.read_exact(&mut content)?;
    Ok(content.into())
}

fn write_frame(output: &mut impl Write, content: &[u8]) -> io::Result<()> {
    output.write_all(&frame_header(content))?;
    output.write_all(content)?;
    output.flush()
}

pub(crate) async fn receive_frame(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let mut header = [0; 4];
    input.read_exact(&mut header).await?;
    let mut content = vec![0; frame_bytes(header)?];
    input.read_exact(&mut content).await?;
    Ok(content.into())
}

pub(crate) async fn send_frame(output: &mut (impl AsyncWrite + Unpin), content: &[u8]) -> io::Result<()> {
    output.write_all(&frame_header(content)).await?;
    output.write_all(content).await
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn call_and_frame_keep_their_content(id: u64, request in prop::collection::vec(any::<u8>(), 0..40)) {
            let mut stream = Vec::new();
            write_frame(&mut stream, &Call::Exchange(id).encode(&request).unwrap()).unwrap();
            prop_assert!(read_frame(&mut &stream[..stream.len() - 1]).is_err());
            let (call, rest) = Call::decode(&read_frame(&mut &stream[..]).unwrap()).unwrap();
            prop_assert!(matches!(call, Call::Exchange(found) if found == id));
            prop_assert_eq!(&rest[..], &request[..]);
        }
    }
}
