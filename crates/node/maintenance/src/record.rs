//! The stored record of the latest drain or reboot.
//!
//! It holds a command for the hosts, so it is no object of the API: its key has no further slash that a CRD could match.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_apimachinery::storage_key;
use engenho_member::api::Stores;
use engenho_store::{Compare, Op, StoreClient, Txn};
use revoada::Member;

use crate::api::Operation;

const KEY: &str = "maintenance.engenho.io/operation";
const DEADLINE: Duration = Duration::from_secs(3);

pub(crate) struct Record {
    member: Member,
    stores: Arc<Stores>,
}

fn key() -> String {
    storage_key::cluster_scoped(storage_key::ROOT, KEY)
}

impl Record {
    pub(crate) fn new(member: Member, stores: Arc<Stores>) -> Self {
        Self { member, stores }
    }

    fn client(&self) -> Result<StoreClient> {
        let store = self.stores.current().context("this member has no replica")?;
        Ok(StoreClient::new(store, self.member.consensus()))
    }

    /// Returns the operation in the local replica, and the revision of its key.
    pub(crate) fn last_known(&self) -> (Option<Operation>, u64) {
        let Some(stored) = self.stores.current().and_then(|store| store.get(key().as_bytes())) else {
            return (None, 0);
        };
        let epoch = self.member.membership_view().version().epoch;
        let operation = serde_json::from_slice::<Operation>(&stored.value).ok();
        (operation.filter(|it| it.epoch == epoch), stored.mod_revision)
    }

    /// Like [`Self::last_known`], by a linearizable read.
    pub(crate) async fn load(&self) -> Result<(Option<Operation>, u64)> {
        self.client()?.linearizable(DEADLINE).await?;
        Ok(self.last_known())
    }

    /// Stores the operation, unless its key has changed since `revision`.
    pub(crate) async fn save(&self, operation: &mut Operation, revision: u64) -> Result<()> {
        operation.updated_ms = self.member.clock().unix_ms();
        let txn = Txn {
            compares: vec![Compare::mod_revision(key(), revision)],
            success: vec![Op::put(key(), serde_json::to_vec(operation)?)],
            ..Txn::default()
        };
        let response = self.client()?.txn(txn, None, DEADLINE).await?;
        ensure!(response.succeeded, "the operation has just changed: try again");
        Ok(())
    }
}
