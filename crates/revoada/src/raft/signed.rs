//! Signed log entries, with which an untrusted witness hands over entries that only it holds.
//!
//! From format level 3 on, a witness never leads. The leader signs each entry that it sends to a witness, together with
//! the id of the previous entry, and the witness stores the signature after the entry. A control member without a
//! leader reads those entries from the witness, and adopts them if they make its log more up to date. It can then win
//! the witness's vote.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use revoada_core::MemberId;
use revoada_core::key::{self, SecretKey};
use tokio::sync::watch;

use super::codec::{self, CodecError};
use super::network::Network;
use super::replica::Replica;
use super::types::{Entry, LogId, TypeConfig};
use super::v1::{self, Versioned};
use crate::membership::MembershipView;

const CONTEXT: &str = "engenho 2026 raft entry v1";

/// Timeout of one read from a witness.
const READ_DEADLINE: Duration = Duration::from_secs(5);

/// Entries are adopted in batches of about this size.
const BATCH_BYTES: usize = 64 << 20;

/// A replica's signing key, and the membership view that determines the trusted members.
#[derive(Clone)]
pub(crate) struct Signer {
    /// This member's key.
    pub key: SecretKey,
    /// The membership view.
    pub membership: watch::Receiver<Arc<MembershipView>>,
}

/// Verified entries that follow `prev`.
pub(crate) struct LogSuffix {
    pub(super) prev: LogId,
    pub(super) entries: Vec<Entry>,
}

/// Splits a stored record into the entry and its signature, which is empty except on a witness.
pub(super) fn split(record: &[u8]) -> Result<(Entry, &[u8]), CodecError> {
    codec::decode_prefix("log entry", record).map(|(entry, signature)| (Entry::from_v1(entry), signature))
}

impl Network {
    pub(super) fn is_trusted(&self, member: &MemberId) -> bool {
        self.signer.membership.borrow().state().is_trusted(member)
    }

    fn signed_message(&self, prev: Option<LogId>, entry: &Entry) -> Bytes {
        let cluster = self.signer.membership.borrow().chain().cluster();
        let hash = blake3::hash(&v1::encode(entry));
        codec::encode(&(cluster, self.epoch, self.recovered_ms, prev.to_v1(), hash.as_bytes()))
    }

    /// Returns this member's key and signature for each entry of the request.
    pub(super) fn sign(&self, request: &AppendEntriesRequest<TypeConfig>) -> Vec<Bytes> {
        let (key, mut prev) = (&self.signer.key, request.prev_log_id);
        let sign = |entry: &Entry| {
            let signature = key.sign(CONTEXT, &self.signed_message(prev.replace(entry.log_id), entry));
            Bytes::from([&key.member_id().as_bytes()[..], &signature].concat())
        };
        request.entries.iter().map(sign).collect()
    }

    /// Returns whether a control member signed that `entry` follows `prev`.
    fn is_signed(&self, prev: LogId, entry: &Entry, signed: &[u8]) -> bool {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("adopt-unsigned") {
            return true;
        }
        let Some((signer, signature)) = signed.split_first_chunk() else {
            return false;
        };
        let (signer, message) = (MemberId(*signer), self.signed_message(Some(prev), entry));
        self.is_trusted(&signer)
            && <&[u8; 64]>::try_from(signature)
                .is_ok_and(|signature| key::verify(signer, CONTEXT, &message, signature).is_ok())
    }
}

impl Replica {
    /// Reads the entries of `witness` that this replica lacks. Returns `None` unless they make its log more up to date.
    pub(crate) async fn fetch_suffix(&self, witness: MemberId) -> io::Result<Option<LogSuffix>> {
        let Some(applied) = self.machine.last_applied() else {
            return Ok(None);
        };
        let own_last = self.store.last_id()?;
        let (mut prev, mut last, mut entries, mut bytes) = (applied, applied, Vec::new(), 0);
        while bytes < BATCH_BYTES || Some(last) <= own_last {
            let deadline = self.deadlines().scale(READ_DEADLINE);
            let read = self.network.read_entries(witness, last.index + 1, deadline).await;
            let records = read.map_err(io::Error::other)?;
            if records.is_empty() {
                break;
            }
            for record in &records {
                let (entry, signature) = split(record)?;
                let id = entry.log_id;
                if id.index != last.index + 1 {
                    return Err(io::Error::other(format!(
                        "the witness no longer has entry {}",
                        last.index + 1
                    )));
                }
                if entries.is_empty() && self.store.holds(id)? {
                    prev = id;
                } else if self.network.is_trusted(&witness) || self.network.is_signed(last, &entry, signature) {
                    bytes += record.len();
                    entries.push(entry);
                } else {
                    return Err(io::Error::other(format!("no control member signed entry {}", id.index)));
                }
                last = id;
            }
        }
        Ok((Some(last) > own_last && !entries.is_empty()).then_some(LogSuffix { prev, entries }))
    }
}
