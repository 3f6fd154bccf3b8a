//! The controller that records receipts in the chain, a batch at a time.
//!
//! The block comes first, and then each receipt's proof. If the leader fails in between, the next one puts the remaining
//! receipts into another batch.

use std::sync::Arc;
use std::time::Duration;

use engenho_apiserver::extension::Loopback;
use engenho_apiserver::storage::TxnExtras;
use engenho_controller_runtime::{ControlError, Key, Reconciler, Requeue, Watches};
use engenho_store::{KeyRange, RangeRequest};
use engenho_tameshi::tree::Tree;
use engenho_tameshi::{GROUP, Inclusion, PREFIX, Receipt, ReceiptProof};
use revoada::Member;
use revoada_core::Hash32;
use revoada_core::chain::{AccessChange, Block, Event};
use serde::Deserialize;
use serde_json::{Value, json};

/// Minimum time between scheduled batches. Every member holds the whole chain, so it must grow slowly.
const INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// Time for the other receipts of one deployment to arrive.
const GATHER: Duration = Duration::from_secs(5);
/// Size above which a receipt gets no proof.
const SEALED_BYTES_MAX: usize = 1 << 20;
const WRITES_PER_TXN: usize = 32;
/// Size above which receipts are written one by one, to stay within the limit of a log entry.
const TXN_BYTES_MAX: usize = 512 << 10;

type Selection = (Vec<(Value, Receipt)>, Result<(), ControlError>);

#[derive(Clone)]
pub(crate) struct Batches {
    pub member: Member,
    pub server: Loopback,
    pub term: u64,
    /// Shared with exports, which also start batches.
    pub sealing: Arc<tokio::sync::Mutex<()>>,
}

impl Reconciler for Batches {
    const NAME: &'static str = "receipt-batches";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(PREFIX);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let first = RangeRequest::new(KeyRange::prefix(PREFIX)).limit(1);
        if self.server.storage().client().store.range_page(&first)?.kvs.is_empty() {
            return Ok(Requeue::OnChange);
        }
        let last_ms = self
            .last_block(|change| matches!(change, AccessChange::Receipts { .. }))
            .map_or(0, |block| block.proposed_ms);
        let wait = INTERVAL.saturating_sub(Duration::from_millis(self.server.now_unix_ms().abs_diff(last_ms)));
        if !wait.is_zero() {
            return Ok(Requeue::After(wait));
        }
        tokio::time::sleep(GATHER).await;
        self.seal().await?;
        Ok(Requeue::OnChange)
    }
}

impl Batches {
    fn last_block(&self, is_it: impl Fn(&AccessChange) -> bool) -> Option<Block> {
        let view = self.member.membership_view();
        view.state()
            .blocks()
            .iter()
            .rfind(|block| matches!(&block.event, Event::Access { change, .. } if is_it(change)))
            .cloned()
    }

    /// Returns the stored receipts that `keep` selects, and an error for those that cannot be read.
    async fn select(&self, keep: impl Fn(&Value, &Receipt) -> bool) -> Result<Selection, ControlError> {
        let mut selected = Vec::new();
        let mut errors = Vec::new();
        let mut total = 0;
        for object in self.server.list(PREFIX)? {
            total += 1;
            let Ok(object) = object.map_err(|error| errors.push(error.into())) else {
                continue;
            };
            selected.extend(
                Receipt::deserialize(&object["spec"])
                    .ok()
                    .filter(|receipt| keep(&object, receipt))
                    .map(|receipt| (object, receipt)),
            );
            tokio::task::consume_budget().await;
        }
        Ok((
            selected,
            ControlError::partial("Receipts", total, errors).map_or(Ok(()), Err),
        ))
    }

    /// Puts all receipts that have no proof yet into one block.
    async fn seal(&self) -> Result<(), ControlError> {
        let _only = self.sealing.lock().await;
        // Earlier releases stored receipts of any size, to which a proof cannot always be added.
        let is_pending = |object: &Value, _: &Receipt| {
            let key = format!("{PREFIX}{}", engenho_apiserver::object::name(object));
            object["status"].is_null() && self.size(&key) <= SEALED_BYTES_MAX
        };
        let (pending, skipped) = self.select(is_pending).await?;
        if pending.is_empty() {
            return skipped;
        }
        let tree = Tree::new(pending.iter().map(|(_, receipt)| receipt.root()));
        let change = AccessChange::Receipts {
            root: Hash32(tree.root().0),
            count: pending.len() as u32,
        };
        let failed = |reason: String| ControlError::Other {
            what: format!("failed to record receipts in the chain: {reason}"),
        };
        // A retry after a failed write of the proofs needs no second block.
        if self.last_block(|recorded| *recorded == change).is_none() {
            self.member
                .change_access(change.clone(), "admitted under image policies")
                .await
                .map_err(|error| failed(error.to_string()))?;
        }
        let block = self
            .last_block(|recorded| *recorded == change)
            .ok_or_else(|| failed("the block has not arrived".to_owned()))?
            .index;
        let mut writes = Vec::new();
        for (index, (mut object, _)) in pending.into_iter().enumerate() {
            object["status"] = json!(Inclusion {
                block,
                index,
                path: tree.path(index)
            });
            let key = format!("{PREFIX}{}", engenho_apiserver::object::name(&object));
            writes.push((key, self.server.put(GROUP, "receipts", object)?));
        }
        self.commit(writes).await.and(skipped)
    }

    /// Writes receipts, except those that were deleted meanwhile.
    async fn commit(&self, writes: Vec<(String, TxnExtras)>) -> Result<(), ControlError> {
        let storage = self.server.storage();
        for writes in writes.chunks(WRITES_PER_TXN) {
            let mut together = TxnExtras::default();
            writes.iter().for_each(|(_, write)| together.and(write.clone()));
            let is_small = writes.iter().map(|(key, _)| self.size(key)).sum::<usize>() <= TXN_BYTES_MAX;
            if is_small && storage.txn(together.into_txn(), Some(self.term)).await? {
                continue;
            }
            for (key, write) in writes {
                if !storage.txn(write.clone().into_txn(), Some(self.term)).await? && self.size(key) > 0 {
                    return Err(ControlError::Other {
                        what: "a receipt changed while it was written; try again".to_owned(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Returns the size of a stored receipt, or zero.
    fn size(&self, key: &str) -> usize {
        let stored = self.server.storage().client().store.get(key.as_bytes());
        stored.map_or(0, |kv| kv.value.len())
    }

    /// Returns the proofs for an image digest, `NAMESPACE/WORKLOAD`, a receipt's name, or `all`.
    pub(crate) async fn proofs(&self, wanted: &str) -> Result<Vec<ReceiptProof>, ControlError> {
        let digest = format!("@{}", wanted.rsplit('@').next().unwrap_or_default());
        let matches = |object: &Value, receipt: &Receipt| {
            wanted == "all"
                || object["metadata"]["name"] == wanted
                || wanted.split_once('/') == Some((&receipt.workload.namespace, &receipt.workload.name))
                || receipt.verdicts.iter().any(|verdict| verdict.image.ends_with(&digest))
        };
        let (mut selected, skipped) = self.select(matches).await?;
        // An export must not lack a receipt.
        skipped?;
        if selected.iter().any(|(object, _)| object["status"].is_null()) {
            self.seal().await?;
            selected = self.select(matches).await?.0;
        }
        selected.sort_by(|(_, a), (_, b)| a.admitted_at.cmp(&b.admitted_at));
        Ok(selected
            .iter()
            .filter_map(|(object, _)| ReceiptProof::deserialize(object).ok())
            .collect())
    }
}
