//! The snapshot file format: an age-encrypted stream of a JSON line with the manifest, a JSON line with the keys, and
//! the replicated state.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use engenho_member::keys::ClusterKeys;
use engenho_member::os::OsClock;
use engenho_store::Store;
use revoada::backup::StateSnapshot;
use revoada_core::env::Clock;
use revoada_core::key::SecretKey;
use revoada_core::{ClusterId, Hash32, format};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Passphrase;

/// Version of this file format.
const FORMAT: u32 = 1;

/// Maximum length of a JSON line, in bytes.
const LINE_BYTES_MAX: u64 = 16 << 20;

/// Disk space that must remain free after a save, so that the Raft log's disk does not fill up.
const RESERVE_BYTES: u64 = 16 << 20;

const AGE_MAGIC: &[u8; 19] = b"age-encryption.org/";

/// Metadata of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// Version of the file format.
    pub format: u32,
    /// Format level of the cluster.
    pub format_level: u32,
    /// ID of the cluster.
    pub cluster_id: ClusterId,
    /// The cluster's recovery epoch.
    pub epoch: u64,
    /// Name of the member that saved the snapshot. A restore continues as this member.
    pub member: String,
    /// Names of all members.
    pub members: Vec<String>,
    /// Version of engenho that saved the snapshot.
    pub version: String,
    /// Creation time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Index of the last included log entry.
    pub log_index: u64,
    /// Revision of the store when the save began.
    pub revision: u64,
    /// Number of keys when the save began.
    pub keys: u64,
    /// True if a quorum confirmed that the snapshot contains every acknowledged write.
    pub confirmed: bool,
    /// The missing writes, if the snapshot was salvaged from a damaged replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<LostWrites>,
}

/// The writes that could not be salvaged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LostWrites {
    /// Number of log entries. There may have been more if the damage reaches the end of the log.
    pub entries: u64,
    /// The first keys written by those lost entries that are still readable.
    pub keys: Vec<String>,
    /// Total number of such keys.
    pub key_count: usize,
}

/// The manifest fields that every format version has.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Versions {
    format: u32,
    format_level: u32,
}

/// The keys and peer addresses that a restored member needs in addition to the state.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Secrets {
    pub member_key: Hash32,
    pub cluster_keys: ClusterKeys,
    /// The address book.
    pub peers: String,
}

/// The input of a save.
pub(super) struct Source<'a> {
    pub data_dir: &'a Path,
    pub key: &'a SecretKey,
    pub keys: ClusterKeys,
    pub store: &'a Store,
    pub image: StateSnapshot,
    pub confirmed: bool,
    pub lost: Option<LostWrites>,
}

/// Writes a snapshot with mode 0600, and atomically replaces `path` with it. Blocks.
pub(super) fn save(mut source: Source<'_>, path: &Path, passphrase: &Passphrase) -> Result<Manifest> {
    let (view, stats) = (source.image.membership_view()?, source.store.stats());
    let me = view.chain().member(&source.key.member_id());
    let manifest = Manifest {
        format: FORMAT,
        format_level: view.state().level(),
        cluster_id: view.chain().cluster(),
        epoch: view.version().epoch,
        member: me
            .context("this member is missing from its own replica's chain: run this on another replica")?
            .name
            .clone(),
        members: view
            .chain()
            .admitted()
            .values()
            .map(|member| member.name.clone())
            .collect(),
        version: engenho_host::VERSION.to_owned(),
        created_ms: OsClock.unix_ms(),
        log_index: source.image.index(),
        revision: stats.revision,
        keys: stats.keys as u64,
        confirmed: source.confirmed,
        lost: source.lost,
    };
    let secrets = Secrets {
        member_key: Hash32(*source.key.expose_bytes()),
        cluster_keys: source.keys,
        peers: std::fs::read_to_string(source.data_dir.join("peers.json")).unwrap_or_default(),
    };
    let dir = check_target(path, stats.bytes)?;
    let mut write = || -> Result<()> {
        let file = tempfile::Builder::new().prefix(".snapshot-").tempfile_in(dir)?;
        let recipient = passphrase.recipient();
        let encryptor = age::Encryptor::with_recipients(std::iter::once(&recipient as &dyn age::Recipient))?;
        let mut out = encryptor.wrap_output(BufWriter::new(file.as_file()))?;
        writeln!(out, "{}", serde_json::to_string(&manifest)?)?;
        writeln!(out, "{}", serde_json::to_string(&secrets)?)?;
        source.image.export(&mut out)?;
        out.finish()?.flush()?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(File::open(dir)?.sync_all()?)
    };
    write().with_context(|| {
        format!(
            "failed to write {}: check that its directory is writable",
            path.display()
        )
    })?;
    Ok(manifest)
}

/// Checks that `path` is absent, empty or an older snapshot, and that there is space for `bytes`. Returns its
/// directory.
fn check_target(path: &Path, bytes: u64) -> Result<&Path> {
    let dir = path.parent().filter(|dir| dir.is_dir());
    let dir = dir.with_context(|| {
        format!(
            "the directory of {} does not exist: make it first, or choose another path",
            path.display()
        )
    })?;
    if let Ok(metadata) = path.metadata() {
        let mut magic = [0; AGE_MAGIC.len()];
        let mut is_snapshot = || {
            File::open(path)
                .and_then(|mut file| file.read_exact(&mut magic))
                .is_ok()
                && magic == *AGE_MAGIC
        };
        ensure!(
            metadata.is_file() && (metadata.len() == 0 || is_snapshot()),
            "{} exists and is not a snapshot: choose another name",
            path.display()
        );
    }
    let free = revoada_log::Disk::free_bytes(&revoada_log::OsDisk, dir).unwrap_or(u64::MAX);
    ensure!(
        free >= bytes + RESERVE_BYTES,
        "{} has {} free, and the snapshot needs {}: free some space, or choose another directory",
        dir.display(),
        engenho_host::text::bytes(free),
        engenho_host::text::bytes(bytes + RESERVE_BYTES)
    );
    Ok(dir)
}

/// A decrypted snapshot. Reading `state` to its end verifies the rest of the file.
pub(super) struct DecryptedSnapshot {
    pub manifest: Manifest,
    pub secrets: Secrets,
    pub state: Box<dyn Read>,
}

/// Decrypts the beginning of a snapshot. Blocks.
pub(super) fn open(path: &Path, passphrase: &Passphrase) -> Result<DecryptedSnapshot> {
    let file = File::open(path).with_context(|| format!("failed to open {}: check its path", path.display()))?;
    let identity = passphrase.identity();
    let decrypted = age::Decryptor::new_buffered(BufReader::new(file))
        .and_then(|decryptor| decryptor.decrypt(std::iter::once(&identity as &dyn age::Identity)));
    let mut input = BufReader::new(decrypted.map_err(|error| match error {
        age::DecryptError::DecryptionFailed | age::DecryptError::NoMatchingKeys => {
            anyhow!(
                "the passphrase does not decrypt {}: give the one it was saved with",
                path.display()
            )
        }
        _ => anyhow!(
            "{} is truncated, damaged or not a snapshot: use a file written by `engenho snapshot save`",
            path.display()
        ),
    })?);
    let first = read_line(&mut input).map_err(|error| damaged(path, &error))?;
    let Versions { format, format_level } = parse(path, &first)?;
    if format > FORMAT || !format::SUPPORTED.contains(format_level) {
        bail!(
            "{} has file format {format} and format level {format_level}, and this build supports format {FORMAT} and {}: \
             use a newer engenho",
            path.display(),
            format::SUPPORTED
        );
    }
    let second = read_line(&mut input).map_err(|error| damaged(path, &error))?;
    Ok(DecryptedSnapshot {
        manifest: parse(path, &first)?,
        secrets: parse(path, &second)?,
        state: Box::new(input),
    })
}

/// Verifies a whole snapshot and returns its manifest. Blocks.
pub fn inspect(path: &Path, passphrase: &Passphrase) -> Result<Manifest> {
    let mut opened = open(path, passphrase)?;
    io::copy(&mut opened.state, &mut io::sink()).map_err(|error| damaged(path, &error))?;
    Ok(opened.manifest)
}

pub(super) fn damaged(path: &Path, error: &io::Error) -> anyhow::Error {
    anyhow!(
        "{} is truncated or damaged ({error}): copy it again, or use another snapshot",
        path.display()
    )
}

fn read_line(input: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    Ok(line)
}

fn parse<T: DeserializeOwned>(path: &Path, line: &[u8]) -> Result<T> {
    // Discard the parser's error, which could quote a key.
    let not_ours = |_| {
        anyhow!(
            "{} is not a snapshot: use a file written by `engenho snapshot save`",
            path.display()
        )
    };
    serde_json::from_slice(line).map_err(not_ours)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_of_a_newer_level_is_refused() {
        let keys = ClusterKeys::generate("c", "10.96.0.0/16", "10.244.0.0/16").unwrap();
        let passphrase = Passphrase::of_cluster(&keys);
        let file = tempfile::NamedTempFile::new().unwrap();
        for first_line in [r#"{"format":1,"formatLevel":99}"#, r#"{"format":2,"formatLevel":1}"#] {
            let encrypted = age::encrypt(&passphrase.recipient(), first_line.as_bytes()).unwrap();
            std::fs::write(file.path(), encrypted).unwrap();
            let error = inspect(file.path(), &passphrase).unwrap_err().to_string();
            assert!(error.contains("use a newer engenho"), "{error}");
        }
    }
}
