//! Fenced-write workload: imitates a controller that is slow to notice that its member lost leadership.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_member::api::Stores;
use engenho_store::{Op, StoreClient, Txn};
use foundation::task;
use revoada::Member;
use tokio_util::sync::CancellationToken;

use super::host::Host;

/// Interval between writes.
const EVERY: Duration = Duration::from_millis(400);

/// Time for which each write is retried, across leader changes.
const DEADLINE: Duration = Duration::from_secs(4);

/// Issues writes fenced with the current term while the member leads. In-flight writes continue into later terms.
pub(crate) async fn write(host: Arc<Host>, member: Member, stores: Arc<Stores>, stop: CancellationToken) {
    let leadership = member.watch_leadership();
    let mut count = 0_u64;
    loop {
        tokio::select! {
            () = tokio::time::sleep(EVERY) => {}
            () = stop.cancelled() => return,
        }
        let (Some(term), Some(store)) = (*leadership.borrow(), stores.current()) else {
            continue;
        };
        if !host.fenced_writes.load(Ordering::Relaxed) {
            continue;
        }
        count += 1;
        let txn = Txn {
            success: vec![Op::put("/sim/leader", format!("{term}-{count}"))],
            ..Txn::default()
        };
        let client = StoreClient::new(store, member.consensus());
        member.run(task::isolated("fenced write", async move {
            // The record shows whether the write took effect.
            let _ = client.txn(txn, Some(term), DEADLINE).await;
        }));
    }
}
