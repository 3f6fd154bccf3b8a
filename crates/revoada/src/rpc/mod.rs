//! gRPC between members: tonic services over mesh streams.

mod client;
mod heartbeats;
mod server;

pub use client::RpcError;
pub(crate) use client::{RpcClient, call, from_status};
pub(crate) use heartbeats::{HeartbeatCalls, HeartbeatError};
pub(crate) use server::{JOIN_SERVER, MESH_SERVER, RpcPeer, join_server, mesh_server};
pub use server::{JoinPeer, PeerStream};

/// Generated messages and services.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub(crate) mod pb {
    tonic::include_proto!("engenho.mesh.v1");
}

/// Maximum size of one RPC message.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;
