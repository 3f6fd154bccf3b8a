//! A reader of bbolt files, such as containerd's metadata. It needs no lock, so the owner can keep running.

use anyhow::{Context, Result, ensure};

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_HEADER_BYTES: usize = 16;
/// Size of the part of a meta page that its checksum covers.
const META_BYTES: usize = 56;
const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;
const BUCKET_ELEMENT: u32 = 1;
/// The size of a page is that of the writer's memory pages.
const PAGE_SIZES: [usize; 3] = [4 << 10, 16 << 10, 64 << 10];
/// The start of a file that has both meta pages, whatever its page size.
pub(crate) const HEAD_BYTES: usize = (64 << 10) + PAGE_HEADER_BYTES + META_BYTES + 8;
const DAMAGED: &str = "the database is damaged";

fn bytes<const N: usize>(from: &[u8], at: usize) -> Result<[u8; N]> {
    from.get(at..)
        .and_then(|rest| rest.first_chunk().copied())
        .context(DAMAGED)
}

fn u32_at(from: &[u8], at: usize) -> Result<u32> {
    bytes(from, at).map(u32::from_le_bytes)
}

fn u64_at(from: &[u8], at: usize) -> Result<u64> {
    bytes(from, at).map(u64::from_le_bytes)
}

fn fnv1a(content: &[u8]) -> u64 {
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    content.iter().fold(0xcbf2_9ce4_8422_2325, mix)
}

/// The latest committed transaction. The pages that it uses do not change before the next one is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Meta {
    transaction: u64,
    page_bytes: usize,
    root: u64,
}

impl Meta {
    /// Reads it from the first [`HEAD_BYTES`] of a file, or more.
    pub(crate) fn of(file: &[u8]) -> Result<Self> {
        let read = |start: usize| {
            let meta: [u8; META_BYTES] = bytes(file, start + PAGE_HEADER_BYTES)?;
            let page_bytes = u32_at(&meta, 8)? as usize;
            ensure!(u32_at(&meta, 0)? == MAGIC && u32_at(&meta, 4)? == VERSION);
            ensure!(PAGE_SIZES.contains(&page_bytes) && [0, page_bytes].contains(&start));
            ensure!(u64_at(file, start + PAGE_HEADER_BYTES + META_BYTES)? == fnv1a(&meta));
            Ok(Self {
                transaction: u64_at(&meta, 48)?,
                page_bytes,
                root: u64_at(&meta, 16)?,
            })
        };
        let metas = [0].into_iter().chain(PAGE_SIZES).filter_map(|start| read(start).ok());
        metas.max().context("it is no bbolt database")
    }
}

/// A bucket, with its values and inner buckets in the order of their keys.
#[derive(Clone, Default)]
pub(crate) struct Bucket<'a> {
    file: &'a [u8],
    page_bytes: usize,
    /// Keys and values, with true for buckets.
    entries: Vec<(&'a [u8], &'a [u8], bool)>,
}

impl<'a> Bucket<'a> {
    pub(crate) fn root(file: &'a [u8]) -> Result<Self> {
        let Meta { page_bytes, root, .. } = Meta::of(file)?;
        let empty = Self {
            file,
            page_bytes,
            entries: Vec::new(),
        };
        empty.read(empty.page(root)?)
    }

    pub(crate) fn value(&self, key: &str) -> Option<&'a [u8]> {
        self.find(key, false)
    }

    /// Returns the bucket at a path of keys. A missing one is empty.
    pub(crate) fn at(&self, path: &[&str]) -> Result<Self> {
        let Some((key, rest)) = path.split_first() else {
            return Ok(self.clone());
        };
        let Some(value) = self.find(key, true) else {
            return Ok(Self::default());
        };
        let page = match u64_at(value, 0)? {
            0 => value.get(BUCKET_HEADER_BYTES..).context(DAMAGED)?,
            id => self.page(id)?,
        };
        self.read(page)?.at(rest)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a str> {
        self.entries.iter().filter_map(|(key, ..)| str::from_utf8(key).ok())
    }

    fn find(&self, key: &str, is_bucket: bool) -> Option<&'a [u8]> {
        let at = self
            .entries
            .binary_search_by(|entry| entry.0.cmp(key.as_bytes()))
            .ok()?;
        (self.entries[at].2 == is_bucket).then_some(self.entries[at].1)
    }

    /// Returns the file from the start of a page, which can overflow into the next ones.
    fn page(&self, id: u64) -> Result<&'a [u8]> {
        let start = usize::try_from(id).ok().and_then(|id| id.checked_mul(self.page_bytes));
        start.and_then(|start| self.file.get(start..)).context(DAMAGED)
    }

    fn read(&self, root: &'a [u8]) -> Result<Self> {
        let (mut entries, mut pending) = (Vec::new(), vec![root]);
        // A tree has no more elements than fit into the file. A cycle would.
        let mut elements_left = self.file.len() / ELEMENT_BYTES;
        while let Some(page) = pending.pop() {
            let kind = bytes(page, 8).map(u16::from_le_bytes)?;
            let count = usize::from(bytes(page, 10).map(u16::from_le_bytes)?);
            ensure!([BRANCH_PAGE, LEAF_PAGE].contains(&kind), DAMAGED);
            elements_left = elements_left.checked_sub(count).context(DAMAGED)?;
            let starts = (0..count).map(|index| PAGE_HEADER_BYTES + index * ELEMENT_BYTES);
            if kind == BRANCH_PAGE {
                for start in starts.rev() {
                    pending.push(self.page(u64_at(page, start + 8)?)?);
                }
                continue;
            }
            for start in starts {
                let size = |at: usize| u32_at(page, start + at).map(|size| size as usize);
                let content = page.get(start.saturating_add(size(4)?)..).context(DAMAGED)?;
                let (key, rest) = content.split_at_checked(size(8)?).context(DAMAGED)?;
                let value = rest.get(..size(12)?).context(DAMAGED)?;
                entries.push((key, value, u32_at(page, start)? & BUCKET_ELEMENT != 0));
            }
        }
        Ok(Self { entries, ..*self })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    const PAGE: usize = PAGE_SIZES[0];

    fn header(kind: u16, count: usize) -> Vec<u8> {
        [&[0; 8][..], &kind.to_le_bytes(), &(count as u16).to_le_bytes(), &[0; 4]].concat()
    }

    /// Returns a leaf page with inline buckets. Each character of a string is one byte.
    fn leaf(entries: &[(&String, &Value)]) -> Vec<u8> {
        let (mut page, mut data) = (header(LEAF_PAGE, entries.len()), Vec::new());
        for (index, (key, value)) in entries.iter().enumerate() {
            let content = match value.as_object() {
                Some(inner) => [vec![0; BUCKET_HEADER_BYTES], leaf(&sorted(inner))].concat(),
                None => value.as_str().unwrap().chars().map(|char| char as u8).collect(),
            };
            let offset = (entries.len() - index) * ELEMENT_BYTES + data.len();
            for number in [usize::from(value.is_object()), offset, key.len(), content.len()] {
                page.extend((number as u32).to_le_bytes());
            }
            data.extend(key.bytes().chain(content));
        }
        [page, data].concat()
    }

    fn sorted(object: &serde_json::Map<String, Value>) -> Vec<(&String, &Value)> {
        let mut entries = Vec::from_iter(object);
        entries.sort_by_key(|(key, _)| *key);
        entries
    }

    /// Returns a database whose root is a branch, with one leaf for each key.
    pub(crate) fn database(root: &Value) -> Vec<u8> {
        let entries = sorted(root.as_object().unwrap());
        let (mut file, mut branch) = (vec![0; 3 * PAGE], header(BRANCH_PAGE, entries.len()));
        for entry in entries {
            branch.extend([0, (file.len() / PAGE) as u64].into_iter().flat_map(u64::to_le_bytes));
            file.extend(leaf(&[entry]));
            file.resize(file.len().next_multiple_of(PAGE), 0);
        }
        file[2 * PAGE..][..branch.len()].copy_from_slice(&branch);
        // The earlier transaction has a root that no longer exists.
        for (start, root, transaction) in [(0, 999, 4), (PAGE, 2, 5)] {
            let mut meta = Vec::from_iter([MAGIC, VERSION, PAGE as u32, 0].into_iter().flat_map(u32::to_le_bytes));
            meta.extend([root, 0, 0, 0, transaction].into_iter().flat_map(u64::to_le_bytes));
            let checksum = fnv1a(&meta);
            meta.extend(checksum.to_le_bytes());
            file[start + PAGE_HEADER_BYTES..][..meta.len()].copy_from_slice(&meta);
        }
        file
    }

    #[test]
    fn cycle_of_pages_is_an_error() {
        let mut file = database(&json!({"a": "b"}));
        file[2 * PAGE + PAGE_HEADER_BYTES + 8] = 2;
        assert!(Bucket::root(&file).is_err());
    }

    proptest! {
        #[test]
        fn values_are_found(values in prop::collection::btree_map("[a-z]{1,9}", "[a-z]{0,3000}", 0..6)) {
            let file = database(&json!({"a": "", "b": {"c": values}}));
            let bucket = Bucket::root(&file).unwrap().at(&["b", "c"]).unwrap();
            prop_assert!(bucket.keys().eq(values.keys().map(String::as_str)));
            for (key, value) in &values {
                prop_assert_eq!(bucket.value(key), Some(value.as_bytes()));
            }
        }

        #[test]
        fn damage_never_gives_more_than_the_file_has(page in 0..4_usize, at in 0..120_usize, byte: u8, cut in 0..2 * PAGE) {
            let mut file = database(&json!({"b": {"c": {"d": "e"}}}));
            file[page * PAGE + at] = byte;
            file.truncate(file.len() - cut);
            let found = Bucket::root(&file).and_then(|root| root.at(&["b", "c"]));
            prop_assert!(found.map_or(0, |bucket| bucket.keys().count()) <= file.len() / ELEMENT_BYTES);
        }
    }
}
