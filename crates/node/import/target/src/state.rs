//! The replicated record of an import.

use std::collections::BTreeSet;
use std::path::Path;

use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_store::Store;
use foundation::versioned::Format;
use serde::{Deserialize, Serialize};

use crate::wire::{Phase, Progress};

/// The record's key. Clients of the etcd API cannot write below `/registry/`.
pub(crate) const KEY: &str = storage_key::IMPORT_STATE;
/// The format of the record. Its version covers the marks too.
pub(crate) const FORMAT: Format = Format { version: 1 };

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct State {
    pub progress: Progress,
    /// The last key that the end of this pass has examined; empty while the pass accepts objects.
    pub swept: String,
    /// True once the finish has completed the objects, and no longer needs the marks.
    pub is_completed: bool,
    /// The time at which the controllers started, or zero.
    pub finished_unix_ms: u64,
    /// The workloads that start without the awaited admission webhooks, by their fingerprints.
    #[serde(default)]
    pub without_webhooks: BTreeSet<String>,
    /// The revision at which the record was read; zero if there was none.
    #[serde(skip)]
    pub revision: u64,
}

impl State {
    /// Reads the record from the local replica.
    pub(crate) fn read(store: &Store) -> Result<Option<Self>, Status> {
        let Some(stored) = store.get(KEY.as_bytes()) else {
            return Ok(None);
        };
        let state: Self = FORMAT.decode(Path::new(KEY), &stored.value).map_err(Status::internal)?;
        Ok(Some(Self {
            revision: stored.mod_revision,
            ..state
        }))
    }

    /// Reads the record of an import that must have begun.
    pub(crate) fn require(store: &Store) -> Result<Self, Status> {
        let none = || refusal("no import has begun in this cluster: run `engenho import --from KUBECONFIG`");
        Self::read(store)?.ok_or_else(none)
    }

    /// Fails unless `pass` is the latest pass of an import that is open.
    pub(crate) fn check_pass(&self, pass: u64) -> Result<(), Status> {
        match self.progress.phase {
            Phase::Stopping => Err(Status::unavailable("the leader has not stopped its controllers yet")),
            Phase::Copying | Phase::Copied if pass == self.progress.pass => Ok(()),
            Phase::Copying | Phase::Copied => Err(refusal(
                "another `engenho import` has taken over from this one: wait for it to end",
            )),
            Phase::Finishing | Phase::Starting | Phase::Finished => Err(refusal(self.finished())),
        }
    }

    /// Returns the reason why a finished import takes no more objects.
    pub(crate) fn finished(&self) -> String {
        format!(
            "the import from {} is finished, and another pass would overwrite running workloads: use kubectl for single \
             objects, or import into a new cluster",
            self.progress.server
        )
    }
}

/// Returns the error for a request that the state of the cluster does not allow.
pub(crate) fn refusal(message: impl Into<String>) -> Status {
    Status {
        code: 409,
        reason: "Conflict".to_owned(),
        ..Status::bad_request(message)
    }
}
