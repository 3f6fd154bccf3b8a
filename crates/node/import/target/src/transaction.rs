//! Transactions of many objects, which commit only if the import's record is unchanged.

use std::collections::BTreeSet;

use bytes::Bytes;
use engenho_apimachinery::json::text;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::import::{self, HOLD_KEY};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Status, object};
use engenho_catalog::Resource;
use engenho_store::{Compare, Op, Txn};
use serde_json::Value;

use crate::id::{Id, group_version};
use crate::state::{self, FORMAT, State};
use crate::wire::Phase;

/// Size and number of operations at which a transaction is full. The store's limits leave room for one more object,
/// even a Service with every node port.
const BYTES_FULL: usize = 1 << 20;
const OPS_FULL: usize = 1_000;

pub(crate) struct Transaction<'a> {
    server: &'a Loopback,
    state_revision: u64,
    fence: Option<u64>,
    txn: Txn,
    keys: BTreeSet<Bytes>,
    bytes: usize,
}

impl<'a> Transaction<'a> {
    /// Starts a transaction. `fence` is the term, for a write of the leader.
    pub(crate) fn new(server: &'a Loopback, state: &State, fence: Option<u64>) -> Self {
        Self {
            server,
            state_revision: state.revision,
            fence,
            txn: Txn::default(),
            keys: BTreeSet::new(),
            bytes: 0,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= BYTES_FULL || self.txn.success.len() >= OPS_FULL
    }

    /// Returns whether the transaction depends on a key. Reads do not see its writes.
    pub(crate) fn touches(&self, key: &str) -> bool {
        self.keys.contains(key.as_bytes())
    }

    /// Returns the number of bytes by which the store would grow.
    pub(crate) fn growth(&self) -> u64 {
        let store = &self.server.storage().client().store;
        let replaced = self.txn.success.iter().filter_map(|op| match op {
            Op::Put { key, .. } => store.get(key).map(|kv| key.len() + kv.value.len()),
            _ => None,
        });
        self.bytes.saturating_sub(replaced.sum()) as u64
    }

    pub(crate) fn add(&mut self, writes: TxnExtras) {
        let Txn { compares, success, .. } = writes.into_txn();
        self.keys
            .extend(compares.iter().map(|compare| compare.range.start.clone()));
        for op in &success {
            if let Op::Put { key, value, .. } = op {
                self.bytes += key.len() + value.len();
            }
        }
        self.txn.compares.extend(compares);
        self.txn.success.extend(success);
    }

    /// Adds an operation on a key that must still be at `revision`.
    pub(crate) fn change(&mut self, key: &str, revision: u64, op: Op) {
        let mut writes = TxnExtras::default();
        writes.replace(op, key.to_owned(), revision);
        self.add(writes);
    }

    /// Deletes a key that must still be at `revision`.
    pub(crate) fn delete(&mut self, key: &str, revision: u64) {
        self.change(key, revision, Op::delete(key.to_owned()));
    }

    /// Writes an object that is in its storage form.
    pub(crate) fn put(&mut self, resource: &Resource, key: &str, revision: u64, new: &Value) -> Result<(), Status> {
        let encoded = object::encode(new, &resource.kind, text(&new["apiVersion"]));
        self.change(key, revision, self.server.storage().put(resource, key, &encoded)?);
        Ok(())
    }

    /// Writes back an object that was read from the store, unless its kind is no longer served.
    pub(crate) fn update(&mut self, key: &str, changed: &Value) -> Result<(), Status> {
        let (catalog, (group, _)) = (self.server.catalog(), group_version(text(&changed["apiVersion"])));
        let mut resources = catalog.resources();
        match resources.find(|resource| *resource.group == *group && changed["kind"] == *resource.kind) {
            Some(resource) => self.put(resource, key, revision_of(changed), changed),
            None => Ok(()),
        }
    }

    /// Removes a stored object with its allocations, regardless of finalizers.
    pub(crate) fn remove(&mut self, key: &str, stored: &Value) -> Result<(), Status> {
        if Id::of(key).is_core("services")
            && let Some(services) = self.server.catalog().resource("", "v1", "services")
        {
            self.add(import::release(self.server, services, stored)?);
        }
        self.delete(key, revision_of(stored));
        Ok(())
    }

    /// Commits the writes so far, and waits until the local replica has them.
    pub(crate) async fn commit(&mut self) -> Result<(), Status> {
        let mut txn = std::mem::take(&mut self.txn);
        (self.keys, self.bytes) = Default::default();
        if txn.success.is_empty() {
            return Ok(());
        }
        txn.compares
            .push(Compare::mod_revision(state::KEY, self.state_revision));
        let has_succeeded = self.server.storage().txn(txn, self.fence).await?;
        linearize(self.server).await?;
        match has_succeeded {
            true => Ok(()),
            false => Err(Status::unavailable(
                "another writer changed the same objects; try again",
            )),
        }
    }

    /// Commits together with a new record, and holds or releases the controllers according to its phase.
    pub(crate) async fn commit_with(mut self, state: &State) -> Result<(), Status> {
        let record = FORMAT.encode(state).map_err(Status::internal)?;
        self.txn.success.push(Op::put(state::KEY, record));
        self.txn.success.extend(match state.progress.phase {
            Phase::Stopping => Some(Op::put(HOLD_KEY, "{}")),
            Phase::Copying | Phase::Copied | Phase::Finishing => None,
            Phase::Starting | Phase::Finished => Some(Op::delete(HOLD_KEY)),
        });
        self.commit().await
    }
}

fn revision_of(stored: &Value) -> u64 {
    object::resource_version(stored).parse().unwrap_or_default()
}

/// Waits until the local replica has every committed write.
pub(crate) async fn linearize(server: &Loopback) -> Result<(), Status> {
    let storage = server.storage();
    storage.linearize().await.map_err(|error| storage.read_status(&error))
}
