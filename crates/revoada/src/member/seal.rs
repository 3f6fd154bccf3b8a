//! Seal collection: the leader gathers members' signatures for new blocks and commits the seals.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use revoada_core::chain::{Seal, Signature, seal_quorum, sign_seal};
use revoada_core::command::MeshCommand;
use revoada_core::{ClusterId, Hash32, MemberId};

use super::Shared;
use crate::membership::MembershipView;
use crate::rpc::{call, pb};

/// Maximum number of blocks sealed in one round.
const ROUND_MAX: usize = 64;

/// Maximum number of concurrent signature requests. A seal needs three signatures at most.
const REQUESTS_MAX: usize = 12;

/// Timeout of a signature request to one member.
const SIGN_DEADLINE: Duration = Duration::from_secs(3);

/// Retry delay after a round with too few signatures.
const PAUSE: Duration = Duration::from_secs(2);

/// Starts a round for the unsealed blocks, unless one is in progress.
pub(super) fn start(shared: &Arc<Shared>, membership: &Arc<MembershipView>) {
    let waiting: Vec<(u64, Hash32)> = membership.chain().unsealed().take(ROUND_MAX).collect();
    if waiting.is_empty() || std::mem::replace(&mut *shared.sealing.lock(), true) {
        return;
    }
    let (owner, membership) = (Arc::clone(shared), Arc::clone(membership));
    // Critical, because no further round would start after a panic.
    shared.spawn("seal round", async move {
        let shared = owner;
        let complete = tokio::select! {
            complete = round(&shared, &membership, waiting) => complete,
            () = shared.stop.cancelled() => false,
        };
        if !complete {
            tokio::select! {
                () = tokio::time::sleep(PAUSE) => {}
                () = shared.stop.cancelled() => {}
            }
        }
        *shared.sealing.lock() = false;
    });
}

/// The signatures collected for one block. Only members that were admitted as of that block may sign it.
struct PendingSeal {
    index: u64,
    hash: Hash32,
    sealers: Vec<MemberId>,
    signatures: Vec<Signature>,
}

impl PendingSeal {
    fn complete(&self) -> bool {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("seal-unverified") {
            return true;
        }
        self.signatures.len() >= seal_quorum(self.sealers.len())
    }

    fn add(&mut self, cluster: ClusterId, signature: Signature) {
        if self.complete() || !self.sealers.contains(&signature.member) {
            return;
        }
        match revoada_core::chain::verify_signature(&signature, cluster, self.index, self.hash) {
            Ok(()) => self.signatures.push(signature),
            Err(error) => {
                tracing::warn!(peer = %signature.member.short(), block = self.index, %error, "peer sent an invalid seal signature");
            }
        }
    }
}

/// Runs one round. Returns true if every block was sealed.
async fn round(shared: &Arc<Shared>, membership: &MembershipView, blocks: Vec<(u64, Hash32)>) -> bool {
    let chain = membership.chain();
    let key = &shared.options.key;
    let mut collecting: Vec<PendingSeal> = blocks
        .iter()
        .map(|(index, hash)| {
            let sealers = chain.sealers(*index).map(<[MemberId]>::to_vec).unwrap_or_default();
            let mut block = PendingSeal {
                index: *index,
                hash: *hash,
                sealers,
                signatures: Vec::new(),
            };
            block.add(shared.cluster, sign_seal(key, shared.cluster, *index, *hash));
            block
        })
        .collect();
    let mut peers = membership.members();
    peers.retain(|id| *id != shared.me && !shared.is_dead(id));
    // Replicas have a block first.
    peers.sort_by_key(|id| !membership.config().contains(id));
    let mut asked = futures_util::stream::iter(peers)
        .map(|id| ask(shared, id, &blocks))
        .buffer_unordered(REQUESTS_MAX);
    while collecting.iter().any(|block| !block.complete()) {
        let Some((peer, answer)) = asked.next().await else {
            break;
        };
        for (block, raw) in collecting.iter_mut().zip(answer.unwrap_or_default()) {
            if let Ok(signature) = <[u8; 64]>::try_from(raw.as_ref()) {
                block.add(
                    shared.cluster,
                    Signature {
                        member: peer,
                        signature,
                    },
                );
            }
        }
    }
    let mut complete = true;
    for block in collecting {
        let (index, wanted) = (block.index, seal_quorum(block.sealers.len()));
        if !block.complete() {
            tracing::debug!(
                block = index,
                signatures = block.signatures.len(),
                wanted,
                "too few signatures to seal a block"
            );
            complete = false;
            continue;
        }
        let seal = Seal::assemble(index, block.hash, block.signatures);
        if let Err(error) = shared
            .propose_mesh(MeshCommand::Seal { seal }, Duration::from_secs(5))
            .await
        {
            tracing::debug!(block = index, %error, "failed to commit a seal");
            complete = false;
        }
    }
    complete
}

async fn ask(shared: &Shared, peer: MemberId, blocks: &[(u64, Hash32)]) -> (MemberId, Option<Vec<Bytes>>) {
    let targets = blocks
        .iter()
        .map(|(index, hash)| pb::SealTarget {
            index: *index,
            hash: Bytes::copy_from_slice(hash.as_bytes()),
        })
        .collect();
    let mut client = shared.rpc.peer(peer);
    let reply = call(peer, SIGN_DEADLINE, client.sign_seals(pb::SignSealsRequest { targets })).await;
    (peer, reply.ok().map(|reply| reply.signatures))
}

impl Shared {
    /// Signs a block if this member has the same block. Otherwise returns empty bytes.
    pub(crate) fn sign_block(&self, index: u64, hash: &[u8]) -> Bytes {
        let membership = self.trust.membership_view();
        let at = index.checked_sub(1).and_then(|at| usize::try_from(at).ok());
        let mine = at
            .and_then(|at| membership.state().blocks().get(at))
            .map(|block| block.hash());
        match mine {
            Some(mine) if mine.as_bytes().as_slice() == hash => {
                Bytes::copy_from_slice(&sign_seal(&self.options.key, self.cluster, index, mine).signature)
            }
            // This member follows a recovery or restore, and still has the old epoch's chain.
            Some(_) if self.trust.epoch() > membership.version().epoch => Bytes::new(),
            Some(mine) => {
                tracing::error!(block = index, mine = %mine.short(), "refused to sign a block that differs from the local chain");
                Bytes::new()
            }
            None => Bytes::new(),
        }
    }
}
