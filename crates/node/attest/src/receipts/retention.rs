//! The controller that deletes the receipts beyond the limits of their retention, whether they are sealed or not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apiserver::extension::Loopback;
use engenho_controller_runtime::{ControlError, Key, Reconciler, Requeue, Watches};
use engenho_store::{Op, Txn};
use engenho_tameshi::retention::{self, Stored};
use engenho_tameshi::{PREFIX, Workload};
use serde::Deserialize;
use tokio::sync::Mutex;

/// Pause after a reconcile, so that a stream of receipts causes few scans.
const PAUSE: Duration = Duration::from_millis(200);
const DELETES_PER_TXN: usize = 100;

pub(crate) struct Retention {
    pub server: Loopback,
    pub term: u64,
    /// The namespace of each receipt, by the revision at which it was created and its key.
    pub namespaces: Mutex<BTreeMap<(u64, Vec<u8>), String>>,
}

#[derive(Deserialize)]
struct Object {
    spec: Spec,
}

#[derive(Deserialize)]
struct Spec {
    workload: Workload,
}

impl Reconciler for Retention {
    const NAME: &'static str = "receipt-retention";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(PREFIX);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let storage = self.server.storage();
        let listed = storage.list(PREFIX)?.kvs;
        let mut known = self.namespaces.lock().await;
        let mut namespaces = Vec::with_capacity(listed.len());
        for kv in &listed {
            let id = (kv.create_revision, kv.key.to_vec());
            let namespace = known.remove(&id).unwrap_or_else(|| {
                let object = storage
                    .open(kv)
                    .ok()
                    .and_then(|stored| serde_json::from_slice(&stored.bytes).ok());
                object.map_or_else(String::new, |object: Object| object.spec.workload.namespace)
            });
            namespaces.push((id, namespace));
            tokio::task::consume_budget().await;
        }
        let stored = listed.iter().zip(&namespaces).map(|(kv, (_, namespace))| Stored {
            namespace,
            revision: kv.create_revision,
            bytes: (kv.key.len() + kv.value.len()) as u64,
        });
        let surplus = retention::surplus(&Vec::from_iter(stored), self.server.store_quota().get());
        *known = namespaces.into_iter().collect();
        for batch in surplus.chunks(DELETES_PER_TXN) {
            let txn = Txn {
                success: batch.iter().map(|at| Op::delete(listed[*at].key.clone())).collect(),
                ..Txn::default()
            };
            storage.txn(txn, Some(self.term)).await?;
        }
        if !surplus.is_empty() {
            tracing::info!(
                receipts = surplus.len(),
                "deleted the oldest receipts beyond the retention limits"
            );
        }
        if !listed.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(Requeue::OnChange)
    }
}
