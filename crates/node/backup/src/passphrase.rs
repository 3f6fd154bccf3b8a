//! Passphrases of snapshot files, and the history of the generated ones.

use std::path::Path;

use anyhow::{Context, Result};
use engenho_admin::snapshot::{Passphrase, read_passphrase_file};
use engenho_member::keys::{ClusterKeys, KeyStore, PREVIOUS_PASSPHRASES_FILE, SNAPSHOT_PASSPHRASE_FILE};

/// Maximum number of earlier passphrases in a list.
const HISTORY_MAX: usize = 1_000;

/// Length of a generated passphrase, in hexadecimal digits.
const GENERATED_DIGITS: usize = 64;

/// Maximum size of a list of generated passphrases, in bytes.
const LIST_BYTES_MAX: u64 = 128 << 10;

/// Derives the passphrase of scheduled snapshots from the cluster's keys. It is the same on every replica.
pub(super) fn of_cluster(keys: &ClusterKeys) -> Passphrase {
    of_key(&keys.newest_encryption_key())
}

fn of_key(encryption_key: &str) -> Passphrase {
    let key = blake3::derive_key("engenho 2026 snapshot passphrase v1", encryption_key.as_bytes());
    Passphrase::random(data_encoding::HEXLOWER.encode(&key))
}

fn generated(line: &str) -> Option<Passphrase> {
    let is_generated = line.len() == GENERATED_DIGITS && line.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_generated.then(|| Passphrase::new(line.to_owned()))
}

/// Returns the generated passphrases in a file, which may be missing or partly damaged.
fn read_generated(path: &Path) -> Result<Vec<Passphrase>> {
    let raw = match path.is_file() {
        true => read_passphrase_file(path, LIST_BYTES_MAX)?,
        false => Vec::new(),
    };
    Ok(String::from_utf8_lossy(&raw).lines().filter_map(generated).collect())
}

/// The passphrases to try on a snapshot. The first one encrypts.
#[derive(Clone)]
pub struct Passphrases {
    first: Passphrase,
    others: Vec<Passphrase>,
}

impl From<Passphrase> for Passphrases {
    fn from(first: Passphrase) -> Self {
        let others = Vec::new();
        Self { first, others }
    }
}

impl Passphrases {
    /// Reads a file with one passphrase, or with one generated passphrase on each line. Adds the generated ones in
    /// `FILE.previous`, and the earlier ones of the member in `data_dir` if the file has that member's current one.
    pub fn read(path: &Path, data_dir: &Path) -> Result<Self> {
        let mut all = Self::parse(&read_passphrase_file(path, LIST_BYTES_MAX)?, path)?;
        // These files are optional, and may belong to another user.
        let optional = |path: &Path| read_generated(path).unwrap_or_default();
        all.extend(optional(&path.with_added_extension("previous")));
        let current = optional(&data_dir.join(SNAPSHOT_PASSPHRASE_FILE));
        if current.iter().any(|current| current.text() == all.first.text()) {
            all.extend(optional(&data_dir.join(PREVIOUS_PASSPHRASES_FILE)));
        }
        Ok(all)
    }

    fn parse(raw: &[u8], path: &Path) -> Result<Self> {
        let decoded = foundation::text::decode(raw).ok();
        let text = decoded.as_deref().filter(|_| raw.len() as u64 <= LIST_BYTES_MAX);
        let lines = text.unwrap_or_default().lines().filter(|line| !line.is_empty());
        let mut list = lines
            .map(generated)
            .collect::<Option<Vec<_>>>()
            .unwrap_or_default()
            .into_iter();
        let whole = Passphrase::parse(raw, path);
        let Some(first) = list.next() else {
            // A copy from a password manager or an editor may have gained spaces or notes.
            let words = text
                .unwrap_or_default()
                .split(|letter: char| !letter.is_ascii_alphanumeric());
            let mut all = Self::from(whole?);
            all.extend(words.filter_map(generated));
            return Ok(all);
        };
        let mut all = Self::from(first);
        // A snapshot may have been saved with the whole file as its passphrase.
        all.extend(whole.into_iter().chain(list));
        Ok(all)
    }

    /// Returns the current passphrase of automatic snapshots, followed by those of the retained encryption keys and
    /// those that the member in `data_dir` has recorded.
    pub(super) fn of_member(keys: &ClusterKeys, data_dir: &Path) -> Result<Self> {
        let mut all = Self::from(of_cluster(keys));
        all.extend(read_generated(&data_dir.join(SNAPSHOT_PASSPHRASE_FILE))?);
        all.extend(keys.encryption_key_history().iter().map(|key| of_key(key)));
        all.extend(read_generated(&data_dir.join(PREVIOUS_PASSPHRASES_FILE))?);
        Ok(all)
    }

    /// Like [`Self::of_member`], followed by those that the key provider wraps.
    pub(super) fn of_key_store(key_store: &KeyStore, data_dir: &Path) -> Result<Self> {
        let keys = key_store.keys();
        let keys = keys.context("this member does not have the cluster's keys: run this on a voter")?;
        let mut all = Self::of_member(&keys.stored, data_dir)?;
        all.extend(
            key_store
                .wrapped_passphrases()
                .iter()
                .filter_map(|line| generated(line)),
        );
        Ok(all)
    }

    /// Returns the texts, with the one that encrypts first.
    pub fn to_lines(&self) -> Vec<String> {
        self.iter().map(|passphrase| passphrase.text().to_owned()).collect()
    }

    /// Writes the passphrase files of the member in `data_dir`. The history goes first, so that a crash loses nothing.
    pub(super) fn record(&self, data_dir: &Path) -> Result<()> {
        let files = [
            (PREVIOUS_PASSPHRASES_FILE, &self.others[..]),
            (SNAPSHOT_PASSPHRASE_FILE, std::slice::from_ref(&self.first)),
        ];
        for (name, passphrases) in files.into_iter().filter(|(_, passphrases)| !passphrases.is_empty()) {
            let text: String = passphrases
                .iter()
                .flat_map(|passphrase| [passphrase.text(), "\n"])
                .collect();
            let path = data_dir.join(name);
            if read_passphrase_file(&path, LIST_BYTES_MAX).ok().as_deref() != Some(text.as_bytes()) {
                engenho_pki::write_private(&path, text.as_bytes())
                    .with_context(|| format!("failed to write {}", path.display()))?;
            }
        }
        Ok(())
    }

    /// Returns the passphrase that encrypts new snapshots.
    pub fn first(&self) -> &Passphrase {
        &self.first
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Passphrase> {
        std::iter::once(&self.first).chain(&self.others)
    }

    /// Adds passphrases to try after the known ones.
    pub fn extend(&mut self, more: impl IntoIterator<Item = Passphrase>) {
        let mut known: std::collections::BTreeSet<String> = self.iter().map(|known| known.text().to_owned()).collect();
        let new = more
            .into_iter()
            .filter(|passphrase| known.insert(passphrase.text().to_owned()));
        self.others.extend(new.take(HISTORY_MAX - self.others.len()));
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn keys() -> ClusterKeys {
        ClusterKeys::generate("c", "10.96.0.0/16", "10.244.0.0/16").unwrap()
    }

    fn texts(passphrases: &Passphrases) -> Vec<String> {
        passphrases
            .iter()
            .map(|passphrase| passphrase.text().to_owned())
            .collect()
    }

    #[test]
    fn replaced_passphrases_are_kept_and_tried_only_with_the_current_one() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, mut expected) = (dir.path(), Vec::new());
        for keys in [keys(), keys(), keys()] {
            expected.insert(0, of_cluster(&keys).text().to_owned());
            for _restart in 0..2 {
                Passphrases::of_member(&keys, dir).unwrap().record(dir).unwrap();
            }
        }
        let (current, copy) = (dir.join(SNAPSHOT_PASSPHRASE_FILE), dir.join("copy"));
        assert_eq!(Passphrase::read(&current).unwrap().text(), expected[0]);
        assert_eq!(texts(&Passphrases::read(&current, &copy).unwrap()), expected);
        std::fs::write(&copy, &expected[0]).unwrap();
        assert_eq!(texts(&Passphrases::read(&copy, dir).unwrap()), expected);
        std::fs::write(&copy, &expected[1]).unwrap();
        assert_eq!(texts(&Passphrases::read(&copy, dir).unwrap()), expected[1..2]);
        std::fs::write(&copy, expected.join("\n")).unwrap();
        let listed = texts(&Passphrases::read(&copy, &copy).unwrap());
        assert_eq!((&listed[0], &listed[2..]), (&expected[0], &expected[1..]));
    }

    #[test]
    fn generated_passphrases_are_found_among_other_text() {
        let (new, old) = ("a".repeat(64), "b".repeat(64));
        for file in [
            format!("{new} \n\t{old}"),
            format!("# production\ncurrent: \"{new}\"\n{old} until May"),
        ] {
            let found = texts(&Passphrases::parse(file.as_bytes(), Path::new("f")).unwrap());
            assert_eq!(found, [&*file, &new, &old]);
        }
        let list = format!("{new}\n{old}");
        let saved = foundation::text::as_saved_on_windows(&list);
        let found = texts(&Passphrases::parse(saved.as_bytes(), Path::new("f")).unwrap());
        assert_eq!(found, [&*new, &list.replace('\n', "\r\n"), &old]);
    }

    #[test]
    fn endless_file_is_refused() {
        let zero = Path::new("/dev/zero");
        assert!(Passphrase::read(zero).err().unwrap().to_string().contains("longer"));
        assert!(
            Passphrases::read(zero, zero)
                .err()
                .unwrap()
                .to_string()
                .contains("longer")
        );
    }

    proptest::proptest! {
        #[test]
        fn list_takes_memory_in_proportion(text in "(([0-9a-f]{64}|.{0,9})\r?\n){0,99}") {
            let used = allocation_counter::measure(|| drop(Passphrases::parse(text.as_bytes(), Path::new("f"))));
            proptest::prop_assert!(used.bytes_max <= 16_384 + 16 * text.len() as u64, "{used:?}");
        }
    }
}
