//! Receipts in the chain: their batches, seals and retention.

mod batches;
mod retention;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_controller_runtime::Manager;
use engenho_tameshi::ReceiptProof;
use revoada::Member;

pub(crate) use self::batches::Batches;

/// Timeout for the block of a batch to be sealed.
const SEAL_DEADLINE: Duration = Duration::from_secs(9);

/// Adds the controllers that record and delete receipts.
pub(crate) fn add_controllers(manager: &mut Manager, batches: Batches) {
    let retention = retention::Retention {
        server: batches.server.clone(),
        term: batches.term,
        namespaces: Default::default(),
    };
    manager.add_reconciler(batches);
    manager.add_reconciler(retention);
}

/// Waits until the blocks of `proofs` are sealed. Fails if there is none, naming the selector `wanted`.
pub(crate) async fn wait_for_seal(member: &Member, proofs: &[ReceiptProof], wanted: &str) -> Result<()> {
    let last = proofs.iter().map(|proof| proof.status.block).max();
    let last = last.with_context(|| format!("no receipt matches {wanted:?}: see `kubectl get receipts -o wide`"))?;
    let mut views = member.watch_membership_view();
    let is_sealed = tokio::time::timeout(
        SEAL_DEADLINE,
        views.wait_for(|view| view.chain().sealed_height() >= last),
    )
    .await
    .is_ok();
    ensure!(
        is_sealed,
        "too few members are alive to seal block {last}: check `engenho status`"
    );
    Ok(())
}
