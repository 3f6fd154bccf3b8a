//! Staging of new binaries in `DATA_DIR/upgrade`, named by their hash, and their transfer between members.
//!
//! Transfers use the mesh and not peer-to-peer image sharing, which witnesses and members with `--content off` lack.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use foundation::file::{self, Staged};
use revoada::calls::{CallTable, Callers, Codec, Raw};
use revoada::{Member, mesh_call};
use revoada_core::{Hash32, MemberId};

use super::binary;

/// Returns one chunk of a staged binary. An empty reply marks the end.
struct FetchPart {
    hash: Hash32,
    offset: u64,
}

mesh_call!(FetchPart as Raw => Vec<u8> as Raw, "upgrade-part", Callers::All);

impl Codec<FetchPart> for Raw {
    fn to_payload(request: &FetchPart) -> Option<Vec<u8>> {
        Some([&request.hash.0[..], &request.offset.to_le_bytes()].concat())
    }

    fn from_payload(payload: &[u8]) -> Option<FetchPart> {
        let (hash, offset) = payload.split_first_chunk()?;
        Some(FetchPart {
            hash: Hash32(*hash),
            offset: u64::from_le_bytes(offset.try_into().ok()?),
        })
    }
}

const PART_BYTES: usize = 1 << 20;
const PART_DEADLINE: Duration = Duration::from_secs(60);
const BINARY_BYTES_MAX: u64 = 2 << 30;
/// Mode of a staged binary.
const EXECUTABLE: u32 = 0o755;

/// Returns the directory of staged binaries.
pub(super) fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("upgrade")
}

/// Returns the path of a staged binary.
pub(super) fn path(data_dir: &Path, hash: Hash32) -> PathBuf {
    dir(data_dir).join(hash.to_string())
}

/// Creates the temporary file of a binary.
fn temporary(data_dir: &Path) -> Result<Staged> {
    let dir = dir(data_dir);
    let create = || {
        std::fs::create_dir_all(&dir)?;
        file::remove_leftovers(&dir)?;
        Staged::create(&dir.join("incoming"), EXECUTABLE)
    };
    create().with_context(|| format!("failed to create a file in {}", dir.display()))
}

/// Verifies a complete file and renames it to its hash. This closes it, so that it can be executed.
async fn publish(file: Staged, expected: Option<Hash32>) -> Result<Hash32> {
    let hash = binary::hash(file.path()).await?;
    ensure!(
        expected.is_none_or(|expected| expected == hash),
        "the file has another hash"
    );
    tokio::task::spawn_blocking(move || file.commit_as(&hash.to_string())).await??;
    Ok(hash)
}

/// Stages a local file and returns its hash.
pub(super) async fn add(data_dir: &Path, source: &Path) -> Result<Hash32> {
    let is_small = source.metadata()?.len() <= BINARY_BYTES_MAX;
    ensure!(
        is_small,
        "{} is larger than 2 GiB: give an engenho binary",
        source.display()
    );
    let cannot_copy = || {
        format!(
            "failed to copy {} into {}: check the free space",
            source.display(),
            data_dir.display()
        )
    };
    let file = temporary(data_dir)?;
    tokio::fs::copy(source, file.path()).await.with_context(cannot_copy)?;
    publish(file, None).await
}

/// Fetches a binary from any live member that has it, unless it is staged already.
pub(super) async fn fetch(member: &Member, data_dir: &Path, hash: Hash32) -> Result<()> {
    if path(data_dir, hash).exists() {
        return Ok(());
    }
    let peer_states = member.watch_peer_states().borrow().clone();
    let peers = peer_states
        .iter()
        .filter(|(id, peer_state)| **id != member.id() && peer_state.liveness.is_alive());
    let mut error = anyhow!("no other member is alive");
    for (peer, _) in peers {
        match fetch_from(member, *peer, data_dir, hash).await {
            Ok(()) => return Ok(()),
            Err(failure) => error = failure,
        }
    }
    Err(error.context("failed to fetch the binary"))
}

async fn fetch_from(member: &Member, peer: MemberId, data_dir: &Path, hash: Hash32) -> Result<()> {
    let (file, mut offset) = (temporary(data_dir)?, 0_u64);
    loop {
        let request = FetchPart { hash, offset };
        let part = member.request(peer, &request, PART_DEADLINE).await?;
        if part.is_empty() {
            return publish(file, Some(hash)).await.map(drop);
        }
        let (out, at) = (file.as_file().try_clone()?, offset);
        offset += part.len() as u64;
        ensure!(offset <= BINARY_BYTES_MAX, "the file is larger than 2 GiB");
        tokio::task::spawn_blocking(move || out.write_all_at(&part, at)).await??;
    }
}

/// Adds the handler with which other members fetch a staged binary.
pub fn register_calls(table: &mut CallTable, data_dir: &Path) {
    table.add(
        &Arc::new(data_dir.to_owned()),
        |data_dir, _, request: FetchPart| async move {
            read_part(&data_dir, request)
                .await
                .map_err(|error| format!("{error:#}"))
        },
    );
}

async fn read_part(data_dir: &Path, FetchPart { hash, offset }: FetchPart) -> Result<Vec<u8>> {
    let path = path(data_dir, hash);
    let read = move || {
        let file = std::fs::File::open(path).context("this member does not have the binary")?;
        let mut part = vec![0; PART_BYTES];
        let length = file.read_at(&mut part, offset)?;
        part.truncate(length);
        Ok(part)
    };
    tokio::task::spawn_blocking(read).await?
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn only_a_binary_with_the_expected_hash_stays_staged() {
        let root = tempfile::tempdir().unwrap();
        let (data_dir, source) = (root.path(), root.path().join("new"));
        std::fs::write(&source, "binary").unwrap();
        let hash = add(data_dir, &source).await.unwrap();
        assert_eq!(hash, Hash32(blake3::hash(b"binary").into()));
        let mode = path(data_dir, hash).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, EXECUTABLE);

        let other = Hash32([1; 32]);
        let error = publish(temporary(data_dir).unwrap(), Some(other)).await.unwrap_err();
        assert_eq!(error.to_string(), "the file has another hash");
        assert_eq!(std::fs::read_dir(dir(data_dir)).unwrap().count(), 1);
    }
}
