//! Loading of this member's key and member file. They are checked against each other, and repaired from a copy or the
//! Raft log.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use foundation::input;
use futures_util::future::LocalBoxFuture;
use revoada::member::TrustFileError;
use revoada::{MEMBER_FILE, MemberTrust, MembershipView};
use revoada_core::chain::Standing;
use revoada_core::key::SecretKey;
use revoada_log::OsDisk;

/// Name of the member key file in the data directory.
pub const KEY_FILE: &str = "member.key";

/// The stored identity of a member that has joined a cluster.
pub struct Identity {
    /// The member key.
    pub key: SecretKey,
    /// The member's latest membership view.
    pub known: MembershipView,
    /// The reason why the member is fenced, if it is.
    pub fenced: Option<String>,
}

/// Loads the identity in `data_dir`, or returns `None` if the directory has never belonged to a cluster.
pub fn load(data_dir: &Path) -> LocalBoxFuture<'_, Result<Option<Identity>>> {
    Box::pin(async move {
        let (key_path, path) = (data_dir.join(KEY_FILE), data_dir.join(MEMBER_FILE));
        let keys = read_keys(&key_path)?;
        let key_of = |known: &MembershipView| {
            let mut keys = keys.iter().cloned();
            keys.find(|key| known.chain().standing(&key.member_id()) != Standing::Unknown)
        };
        let fault = match MemberTrust::load(&OsDisk, &path) {
            Ok(Some((known, fenced))) => match key_of(&known) {
                // A key file and a member file copied from another cluster match each other, but not the key's
                // checksummed copy.
                Some(key) if keys.iter().any(|other| other.member_id() != key.member_id()) => {
                    let from_log = from_log(data_dir, key_of).await;
                    let from_log = from_log.filter(|own| own.known.chain().cluster() != known.chain().cluster());
                    return Ok(from_log.or(Some(Identity { key, known, fenced })));
                }
                Some(key) => return Ok(Some(Identity { key, known, fenced })),
                None if keys.is_empty() => format!("{} is missing or damaged", key_path.display()),
                None => format!("{} does not list the key in {}", path.display(), key_path.display()),
            },
            Ok(None) if !has_been_member(data_dir) => return Ok(None),
            Ok(None) => format!("{} is missing", path.display()),
            Err(TrustFileError::Io { source, .. }) => match source.kind() {
                ErrorKind::InvalidData => format!("{} is damaged", path.display()),
                ErrorKind::Unsupported => bail!("{source}: install the version of engenho that the cluster runs"),
                _ => return Err(source).with_context(|| format!("failed to read {}", path.display())),
            },
        };
        if let Some(identity) = from_log(data_dir, key_of).await {
            tracing::warn!(%fault, "rebuilt the member file from the Raft log");
            return Ok(Some(identity));
        }
        bail!(
            "{fault}: run `engenho reset --archive`, which keeps the member's files and volumes, and join with a new \
             ticket; if this was the only member, run `engenho snapshot restore --replace` instead"
        )
    })
}

/// Rebuilds the identity from the Raft log.
async fn from_log(data_dir: &Path, key_of: impl Fn(&MembershipView) -> Option<SecretKey>) -> Option<Identity> {
    let known = revoada::backup::read_membership_view(Arc::new(OsDisk), data_dir, latest_epoch(data_dir)?);
    let known = known.await.ok()?;
    let (key, fenced) = (key_of(&known)?, None);
    Some(Identity { key, known, fenced })
}

/// Returns the key for a member that has not joined a cluster yet: the key of an earlier attempt, or a new one.
pub fn first_key(data_dir: &Path) -> Result<SecretKey> {
    if let Some(key) = read_keys(&data_dir.join(KEY_FILE))?.into_iter().next() {
        return Ok(key);
    }
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| anyhow!("failed to read the system's random source: {error}"))?;
    Ok(SecretKey::from_bytes(&seed))
}

/// Writes the key file and its copy, unless they already contain the key.
pub fn store_key(data_dir: &Path, key: &SecretKey) -> Result<()> {
    let path = data_dir.join(KEY_FILE);
    engenho_pki::keyfile::write(&path, &[], key.expose_bytes())
        .with_context(|| format!("failed to write {}", path.display()))
}

/// Returns the keys in the file and in its copy.
fn read_keys(path: &Path) -> Result<Vec<SecretKey>> {
    let file = match input::read(path, input::FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        read => Some(read.with_context(|| format!("failed to read {}", path.display()))?),
    };
    let seeds = file.into_iter().chain(engenho_pki::keyfile::read(path, &[]));
    let seeds = seeds.filter_map(|seed| <[u8; 32]>::try_from(seed).ok());
    Ok(seeds.map(|seed| SecretKey::from_bytes(&seed)).collect())
}

/// Returns true if the directory has belonged to a cluster. The Raft log and the kubeconfig are created after the member
/// file, so they also reveal that it was lost. A member of the class node has neither.
pub fn has_been_member(data_dir: &Path) -> bool {
    let exists = |name: &str| data_dir.join(name).exists();
    exists(MEMBER_FILE) || latest_epoch(data_dir).is_some() || exists("admin.kubeconfig")
}

/// Returns the highest epoch that has a replica directory.
pub fn latest_epoch(data_dir: &Path) -> Option<u64> {
    let entries = std::fs::read_dir(data_dir.join("raft")).ok()?.flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.strip_prefix("epoch-")?.parse().ok())
        .max()
}
