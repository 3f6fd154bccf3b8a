//! The protocol between the member and the data plane, on a Unix socket.
//!
//! Each connection carries one request and one response. A message is its length, its JSON, and then one byte with a
//! file descriptor for each socket that it lists. A member also talks to the data plane of the previous release, so
//! fields and requests may only be added. A process closes the connection after a request that it does not know.

use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use engenho_gateway_config::outside::Faults;
use engenho_gateway_config::{Delta, Socket};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::os;
use crate::stats::RouteStats;

const MESSAGE_BYTES_MAX: u32 = 256 << 20;

/// Listening sockets with their addresses.
pub(crate) type Sockets = Vec<(Socket, OwnedFd)>;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Request {
    /// The response carries the listening sockets.
    Hello,
    /// The request carries the new sockets.
    Update {
        delta: Delta,
        access_log: bool,
        /// The mark of requests for outside servers.
        #[serde(default)]
        mark: Option<String>,
    },
    Stats,
    /// Replaces the CIDRs to avoid.
    Avoid {
        unreachable: Vec<String>,
        degraded: Vec<String>,
    },
    /// Closes the HTTP connections to these addresses after their current requests.
    Leave {
        addresses: Vec<IpAddr>,
    },
    /// Stops accepting, and exits once the connections have ended.
    Drain,
    /// Exits at once.
    Stop,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Response {
    /// The data plane's [`foundation::helper::binary`].
    pub binary: (u64, u64),
    pub stats: Vec<RouteStats>,
    /// Set in the response to an update.
    pub faults: Faults,
    pub error: Option<String>,
}

pub(crate) fn send(mut stream: &UnixStream, message: &impl Serialize, sockets: &[(Socket, OwnedFd)]) -> io::Result<()> {
    let listed: Vec<&Socket> = sockets.iter().map(|(socket, _)| socket).collect();
    let json = serde_json::to_vec(&(message, listed))?;
    stream.write_all(&u32::try_from(json.len()).map_err(io::Error::other)?.to_le_bytes())?;
    stream.write_all(&json)?;
    sockets.iter().try_for_each(|(_, fd)| os::send_fd(stream, fd))
}

pub(crate) fn receive<T: DeserializeOwned>(mut stream: &UnixStream) -> io::Result<(T, Sockets)> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("the message is too large"));
    }
    let mut json = vec![0; length as usize];
    stream.read_exact(&mut json)?;
    let (message, listed): (T, Vec<Socket>) = serde_json::from_slice(&json)?;
    let with_fd = |socket| Ok((socket, os::receive_fd(stream)?));
    Ok((message, listed.into_iter().map(with_fd).collect::<io::Result<_>>()?))
}
