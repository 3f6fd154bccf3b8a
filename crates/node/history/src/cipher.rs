//! Encryption of kept values, which have the same form and keys as in the store.

use std::io;

use bytes::Bytes;
use engenho_apimachinery::json_cursor::locate;
use engenho_apiserver::EncryptionPolicy;
use engenho_apiserver::encryption::open;
use engenho_apiserver::storage::is_encrypted_value;

use crate::segment::{Block, Content, Op, Row, Segment, Values};

/// The cluster's current keys, and the resources that they encrypt.
#[derive(Clone)]
pub(crate) struct Cipher(pub EncryptionPolicy);

impl Cipher {
    /// Returns the JSON in an encrypted value, without its resourceVersion.
    pub(crate) fn plaintext(&self, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        open(&*self.0.encryptor, key, value).ok().map(|(json, _)| json)
    }

    /// Encrypts the values of a change with the current key. Returns whether any changed, or `None` if a key is missing.
    pub(crate) fn refresh(&self, row: &mut Row, values: &mut Values) -> Option<bool> {
        let (key, mut has_changed) = (row.key.as_bytes(), false);
        for value in values
            .iter_mut()
            .filter(|value| !value.is_empty() && self.0.is_stale(key, value))
        {
            let (json, splice) = match is_encrypted_value(value) {
                true => open(&*self.0.encryptor, key, value).ok()?,
                false => without_revision(value)?,
            };
            *value = Bytes::from(self.0.seal(key, &json, splice).ok()?);
            (row.is_encrypted, has_changed) = (true, true);
        }
        Some(has_changed)
    }

    fn concerns_rows(&self, rows: &[Row]) -> bool {
        let is_concerned = |row: &Row| row.is_encrypted || self.0.is_stale(row.key.as_bytes(), b"");
        rows.iter().any(|row| row.op != Op::Create && is_concerned(row))
    }

    /// Returns whether a segment has values that are encrypted or should be. It reads only the indexes.
    pub(crate) fn concerns(&self, segment: &Segment) -> io::Result<bool> {
        let (reader, blocks) = segment.blocks(|_| true)?;
        for block in &blocks {
            if self.concerns_rows(&reader.rows(block)?) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Like [`Self::refresh`], for a whole segment.
    pub(crate) fn refresh_segment(&self, content: &mut Content) -> io::Result<Option<bool>> {
        let mut has_changed = false;
        for block in &mut content.blocks {
            if !self.concerns_rows(&block.rows()?) {
                continue;
            }
            let (mut changes, mut is_stale) = (block.unpack()?, false);
            for (row, values) in &mut changes {
                match self.refresh(row, values) {
                    Some(was_stale) => is_stale |= was_stale,
                    None => return Ok(None),
                }
            }
            if is_stale && let Some(fresh) = Block::pack(block.head.owner.clone(), changes)? {
                (*block, has_changed) = (fresh, true);
            }
        }
        Ok(Some(has_changed))
    }
}

/// Returns an object's JSON with an empty resourceVersion, and the offset of that.
fn without_revision(json: &[u8]) -> Option<(Vec<u8>, u32)> {
    let quoted = locate(json, &["metadata", "resourceVersion"]).filter(|quoted| quoted.len() >= 2)?;
    let emptied = [&json[..=quoted.start], &json[quoted.end - 1..]].concat();
    Some((emptied, u32::try_from(quoted.start + 1).ok()?))
}
