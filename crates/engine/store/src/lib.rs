//! MVCC key-value store with transactions, leases and watches, following etcd's data model.
//!
//! Every transaction that writes creates exactly one revision. Current values are held in memory once, as
//! [`bytes::Bytes`]. Older versions within the compaction window are in a local on-disk history, which is written
//! asynchronously because the Raft log is the source of truth. [`Store`] is the replicated state machine
//! ([`revoada_core::consensus::Application`]) and serves reads. [`StoreClient`] writes through Raft.

mod client;
mod command;
mod compaction;
mod history;
mod lease;
mod left_right;
mod model;
mod recorder;
mod response;
mod ring;
mod snapshot;
mod state;
mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod txn;
mod watch;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use client::{PreparedTxn, StoreClient, TxnOutcome, WriteError};
pub use command::{
    Compare, CompareResult, CompareTarget, DecodeError, NestedTxn, Op, StoreCommand, Txn, splice_revision,
};
pub use compaction::{COMPACTION_WINDOW, RevisionSample, RevisionSamples, plan_compaction};
pub use history::HistoryCloser;
pub use lease::{LeaseClock, LeaseInfo};
pub use model::{Event, EventKind, KeyRange, KeyValue, PreviousVersion, RangeRequest, RangeResponse};
pub use recorder::{Attribution, Author, REENCRYPTION, Recorder, SYSTEM_USER};
pub use response::{OpResult, StoreError, StoreResponse, TxnResponse, decode_response};
pub use ring::registry_prefix;
pub use snapshot::scan_snapshot;
pub use store::{HashKv, Store, StoreOptions, StoreStats};
pub use txn::RESPONSE_BYTES_MAX;
pub use watch::{WatchBatch, WatchError, Watcher};
