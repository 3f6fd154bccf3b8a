//! The snapshot file format: an age-encrypted stream of a JSON line with the manifest, a JSON line with the keys, and
//! the replicated state.

use std::io::{self, BufRead, BufWriter, Read, Write};
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use engenho_admin::snapshot::{Input, LostWrites, Manifest};
use engenho_member::keys::ClusterKeys;
use engenho_member::os::OsClock;
use engenho_store::Store;
use foundation::input;
use revoada::MembershipView;
use revoada::backup::StateSnapshot;
use revoada_core::env::Clock;
use revoada_core::key::SecretKey;
use revoada_core::{Hash32, format};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Passphrase, Passphrases, envelope, target};

/// Version of this file format.
const FORMAT: u32 = 1;

/// Maximum length of a JSON line, in bytes.
const LINE_BYTES_MAX: u64 = 16 << 20;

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
        peers: input::read_to_string(source.data_dir.join("peers.json"), input::FILE_BYTES_MAX).unwrap_or_default(),
    };
    let dir = target::check(path, stats.bytes)?;
    let mut write = || -> Result<()> {
        let member = source.key.member_id();
        target::remove_leftovers(dir, member);
        // Hosts that share the directory may not see each other's locks, so the name says whose temporary file it is.
        let file = tempfile::Builder::new()
            .prefix(&target::temporary_prefix(member))
            .tempfile_in(dir)?;
        let recipient = envelope::recipient(passphrase);
        let encryptor = age::Encryptor::with_recipients(std::iter::once(&recipient as &dyn age::Recipient))?;
        let mut out = encryptor.wrap_output(BufWriter::new(file.as_file()))?;
        writeln!(out, "{}", serde_json::to_string(&manifest)?)?;
        writeln!(out, "{}", serde_json::to_string(&secrets)?)?;
        source.image.export(&mut out)?;
        out.finish()?.flush()?;
        file.as_file().sync_all()?;
        let mut passphrases = Passphrases::from(passphrase.clone());
        let generated = Passphrases::of_member(&secrets.cluster_keys, source.data_dir).ok();
        passphrases.extend(generated.iter().flat_map(Passphrases::iter).cloned());
        target::keep_foreign(path, manifest.cluster_id, &passphrases)?;
        Ok(foundation::file::rename(file.path(), path)?)
    };
    write().with_context(|| {
        format!(
            "failed to write {}: check that its directory is writable",
            path.display()
        )
    })?;
    Ok(manifest)
}

/// A decrypted snapshot. Reading `state` to its end verifies the rest of the file.
pub(super) struct DecryptedSnapshot {
    pub manifest: Manifest,
    pub secrets: Secrets,
    pub state: Box<dyn Read>,
    /// Position of the passphrase that fits.
    pub passphrase: usize,
}

/// Decrypts the beginning of a snapshot. Blocks.
pub(super) fn open(path: &Path, passphrases: &Passphrases) -> Result<DecryptedSnapshot> {
    let file = Input::open(path).with_context(|| format!("failed to open {}: check its path", path.display()))?;
    let mut plaintext = envelope::decrypt(file, path, passphrases)?;
    Ok(DecryptedSnapshot {
        manifest: read_manifest(&mut plaintext.reader, path)?,
        secrets: parse(path, &read_line(&mut plaintext.reader, path)?)?,
        state: Box::new(plaintext.reader),
        passphrase: plaintext.passphrase,
    })
}

pub(super) fn read_manifest(input: &mut impl BufRead, path: &Path) -> Result<Manifest> {
    let line = read_line(input, path)?;
    let Versions { format, format_level } = parse(path, &line)?;
    if format > FORMAT || !format::SUPPORTED.contains(format_level) {
        bail!(
            "{} has file format {format} and format level {format_level}, and this build supports format {FORMAT} and {}: \
             use a newer engenho",
            path.display(),
            format::SUPPORTED
        );
    }
    parse(path, &line)
}

/// Verifies a whole snapshot and returns its manifest. Blocks.
///
/// Also returns true if it took another passphrase than the first, and the membership view, which has the Kubernetes version.
pub fn inspect(path: &Path, passphrases: &Passphrases) -> Result<(Manifest, bool, MembershipView)> {
    let mut opened = open(path, passphrases)?;
    let view = verify_state(&mut opened.state, path)?;
    Ok((opened.manifest, opened.passphrase > 0, view))
}

/// Like [`inspect`], for the output of `age --decrypt`. `path` names it in errors.
pub fn inspect_plaintext(mut input: impl BufRead, path: &Path) -> Result<Manifest> {
    let manifest = read_manifest(&mut input, path)?;
    parse::<Secrets>(path, &read_line(&mut input, path)?)?;
    verify_state(&mut input, path).map(|_| manifest)
}

fn verify_state(state: &mut dyn Read, path: &Path) -> Result<MembershipView> {
    let read = revoada::backup::exported_view(state).and_then(|view| io::copy(state, &mut io::sink()).map(|_| view));
    read.map_err(|error| damaged(path, &error))
}

pub(super) fn damaged(path: &Path, error: &io::Error) -> anyhow::Error {
    anyhow!(
        "{} is truncated or damaged ({error}): copy it again, or use another snapshot",
        path.display()
    )
}

fn read_line(input: &mut impl BufRead, path: &Path) -> Result<Vec<u8>> {
    let mut line = Vec::new();
    let read = input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
    read.map(|_| line).map_err(|error| damaged(path, &error))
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
pub(crate) mod tests;
