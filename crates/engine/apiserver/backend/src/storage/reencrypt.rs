//! Re-encryption of stored objects that use an old key, or that should be encrypted at rest and are not.

use bytes::Bytes;
use engenho_apimachinery::storage_key;
use engenho_store::{Compare, KeyRange, KeyValue, REENCRYPTION, RangeRequest, Txn};
use futures_util::StreamExt;

use super::{Storage, parse_stored};
use crate::object;
use crate::status::Status;

/// Number of objects per read.
const PAGE: usize = 500;
/// Maximum number of concurrent writes.
const WRITES_MAX: usize = 16;

impl Storage {
    /// Re-encrypts all such objects, fenced by `term`, and returns their number. Only their resourceVersion changes. An
    /// object that was modified concurrently is counted but skipped, so only a result of 0 proves that none remains.
    pub async fn reencrypt(&self, term: u64) -> Result<usize, Status> {
        self.linearize().await.map_err(|error| self.read_status(&error))?;
        let writer = self.clone().by(REENCRYPTION);
        let mut range = KeyRange::prefix(storage_key::ROOT);
        let mut found = 0;
        loop {
            let request = RangeRequest::new(range.clone()).limit(PAGE);
            let mut page = self.range(&request).map_err(Status::internal)?.kvs;
            let Some(last) = page.last() else {
                return Ok(found);
            };
            range.start = Bytes::from([&last.key[..], b"\0"].concat());
            page.retain(|kv| self.encryption.is_stale(&kv.key, &kv.value));
            let rewrites: Vec<_> = page.into_iter().map(|kv| writer.rewrite(kv, term)).collect();
            let mut results = futures_util::stream::iter(rewrites).buffer_unordered(WRITES_MAX);
            while let Some(result) = results.next().await {
                found += usize::from(result?);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Re-encrypts one object. Returns false if it cannot be read.
    async fn rewrite(&self, kv: KeyValue, term: u64) -> Result<bool, Status> {
        let key = String::from_utf8_lossy(&kv.key).into_owned();
        let read = self.open(&kv).and_then(|stored| parse_stored(&stored.bytes));
        let object = match read {
            Ok(object) => object,
            Err(status) => {
                tracing::warn!(key, %status, "failed to read an object; it is not re-encrypted");
                return Ok(false);
            }
        };
        let text = |field: &str| object[field].as_str().unwrap_or_default();
        let encoded = object::encode(&object, text("kind"), text("apiVersion"));
        let txn = Txn {
            success: vec![self.put_encrypted(&key, &encoded)?],
            compares: vec![Compare::mod_revision(key, kv.mod_revision)],
            ..Txn::default()
        };
        self.txn(txn, Some(term)).await.map(|_| true)
    }
}
