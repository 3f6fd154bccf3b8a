//! Snapshot transfer: the leader offers the chunk hashes, and the follower fetches the chunks from all replicas that
//! have them.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_log::{CHUNK_BYTES, Hash, ReceiveError, SnapshotRef, SnapshotStore, chunk_hash};
use serde::{Deserialize, Serialize};

use super::network::Network;
use super::v1::Vote;
use crate::blocking;
use crate::rpc::pb;

/// Chunks per request, and the number of concurrent requests: 8 MiB in flight in total.
const PART_CHUNKS: usize = 8;
const PARTS_AT_ONCE: usize = 4;
/// Timeout of one request: to the leader, and to another replica, for which the leader is the fallback.
const LEADER_DEADLINE: Duration = Duration::from_secs(120);
const HELPER_DEADLINE: Duration = Duration::from_secs(5);

/// A snapshot's metadata and chunk hashes, without its data.
#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotOffer {
    pub vote: Vote,
    pub position: u64,
    pub hash: Hash,
    pub meta: Vec<u8>,
    pub chunks: Vec<Hash>,
}

/// Reads the chunks that a peer requests. Blocks.
pub(super) fn read(store: &SnapshotStore, asked: &pb::SnapshotPartRequest) -> io::Result<pb::SnapshotPart> {
    let hash = Hash::try_from(&asked.hash[..]).map_err(io::Error::other)?;
    let chunks = store
        .chunks_by_hash(asked.position, &hash, asked.offset)?
        .take(PART_CHUNKS);
    Ok(pb::SnapshotPart {
        chunks: chunks.map(|chunk| Ok(chunk?.data)).collect::<io::Result<_>>()?,
    })
}

/// Download of an offered snapshot.
pub(super) struct SnapshotFetch<'a> {
    pub network: &'a Network,
    pub offer: &'a SnapshotOffer,
    pub leader: MemberId,
    /// The other replicas. One that fails is not asked again.
    pub helpers: Mutex<Vec<MemberId>>,
}

impl SnapshotFetch<'_> {
    pub(crate) async fn into_store(self, store: SnapshotStore) -> Result<SnapshotRef, ReceiveError> {
        let SnapshotOffer {
            position,
            hash,
            ref meta,
            ref chunks,
            ..
        } = *self.offer;
        let mut receiver = blocking::run(move || store.receive())
            .await
            .map_err(io::Error::other)??;
        let numbers = futures_util::stream::iter(0..chunks.len().div_ceil(PART_CHUNKS));
        let (mut parts, mut sources) = (
            numbers.map(|number| self.part(number)).buffered(PARTS_AT_ONCE),
            BTreeSet::new(),
        );
        while let Some((source, part)) = parts.try_next().await? {
            sources.insert(source);
            let push = move || {
                let pushed = part
                    .iter()
                    .try_for_each(|(data, hash)| receiver.push(receiver.next_offset(), data, hash));
                pushed.map(|()| receiver)
            };
            receiver = blocking::run(push).await.map_err(io::Error::other)??;
        }
        tracing::info!(
            position,
            bytes = receiver.next_offset(),
            "got a snapshot from {} replicas",
            sources.len()
        );
        let meta = meta.clone();
        blocking::run(move || receiver.finish(&meta, &hash, position))
            .await
            .map_err(io::Error::other)?
    }

    /// Fetches one part. Sources are used round-robin, starting with the leader.
    async fn part(&self, number: usize) -> io::Result<(MemberId, Vec<(Bytes, Hash)>)> {
        let helper = {
            let helpers = self.helpers.lock();
            (number % (helpers.len() + 1))
                .checked_sub(1)
                .map(|place| helpers[place])
        };
        if let Some(helper) = helper {
            match self.ask(helper, number, HELPER_DEADLINE).await {
                Ok(part) => return Ok((helper, part)),
                Err(error) => {
                    tracing::debug!(%error, "failed to fetch snapshot chunks from a replica; falling back to the leader")
                }
            }
            self.helpers.lock().retain(|other| *other != helper);
        }
        Ok((self.leader, self.ask(self.leader, number, LEADER_DEADLINE).await?))
    }

    async fn ask(&self, peer: MemberId, number: usize, deadline: Duration) -> io::Result<Vec<(Bytes, Hash)>> {
        let first = number * PART_CHUNKS;
        let asked = pb::SnapshotPartRequest {
            position: self.offer.position,
            hash: Bytes::copy_from_slice(&self.offer.hash),
            offset: first as u64 * CHUNK_BYTES as u64,
        };
        let part = self
            .network
            .read_snapshot(peer, asked, deadline)
            .await
            .map_err(io::Error::other)?;
        let hashes = self.offer.chunks[first..].iter().take(PART_CHUNKS).copied();
        if !part.chunks.iter().map(|data| chunk_hash(data)).eq(hashes.clone()) {
            return Err(io::Error::other(format!(
                "{} sent chunks that do not match the leader's hashes",
                peer.short()
            )));
        }
        Ok(part.chunks.into_iter().zip(hashes).collect())
    }
}
