//! The simulated mesh's handshakes and datagrams, and their framing on TCP.

use std::net::SocketAddr;

use revoada_core::{ClusterId, MemberId};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;

const FRAME_BYTES_MAX: usize = 256 * 1024;

#[derive(Serialize, Deserialize)]
pub(super) enum HandshakeRequest {
    Join {
        from: MemberId,
    },
    Stream {
        from: MemberId,
        class: u8,
        hello: Hello,
        /// Epoch of the link that the caller believes to be established.
        linked: Option<u64>,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum HandshakeResponse {
    Join {
        me: MemberId,
    },
    Stream {
        me: MemberId,
        hello: Hello,
        refused: Option<(u32, String)>,
        evidence: Vec<u8>,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Hello {
    pub cluster: ClusterId,
    pub epoch: u64,
    pub boot: u64,
    pub unix_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Datagram {
    pub from: MemberId,
    pub boot: u64,
    pub cluster: ClusterId,
    pub epoch: u64,
    pub sent_ms: u64,
    pub listens: SocketAddr,
    pub payload: Payload,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Payload {
    KeepAlive,
    Gossip(Vec<u8>),
    Heartbeat(Vec<u8>),
}

pub(super) async fn write_frame<T: Serialize>(stream: &mut TcpStream, value: &T) -> std::io::Result<()> {
    let raw = postcard::to_stdvec(value).map_err(std::io::Error::other)?;
    stream.write_all(&(raw.len() as u32).to_le_bytes()).await?;
    stream.write_all(&raw).await
}

pub(super) async fn read_frame<T: serde::de::DeserializeOwned>(stream: &mut TcpStream) -> std::io::Result<T> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await?;
    let length = u32::from_le_bytes(length) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(std::io::Error::other("frame too large"));
    }
    let mut raw = vec![0; length];
    stream.read_exact(&mut raw).await?;
    postcard::from_bytes(&raw).map_err(std::io::Error::other)
}
