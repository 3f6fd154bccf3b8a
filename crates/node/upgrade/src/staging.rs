//! Staging of new binaries in `DATA_DIR/upgrade`, named by their hash, and their transfer between members.
//!
//! Transfers use the mesh and not peer-to-peer image sharing, which witnesses and members with `--content off` lack.

use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures_util::future::BoxFuture;
use revoada::Member;
use revoada_core::{Hash32, MemberId};
use tempfile::NamedTempFile;

use super::binary;

/// Mesh RPC that returns one chunk of a staged binary. The request is the hash and the offset. An empty response marks
/// the end.
pub const METHOD_PART: &str = "upgrade-part";

const PART_BYTES: usize = 1 << 20;
const PART_DEADLINE: Duration = Duration::from_secs(60);
const BINARY_BYTES_MAX: u64 = 2 << 30;

/// Returns the directory of staged binaries.
pub(super) fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("upgrade")
}

/// Returns the path of a staged binary.
pub(super) fn path(data_dir: &Path, hash: Hash32) -> PathBuf {
    dir(data_dir).join(hash.to_string())
}

fn temporary(data_dir: &Path) -> Result<NamedTempFile> {
    let dir = dir(data_dir);
    let created = std::fs::create_dir_all(&dir).and_then(|()| NamedTempFile::new_in(&dir));
    created.with_context(|| format!("failed to create a file in {}", dir.display()))
}

/// Verifies a complete file, makes it executable and renames it to its hash.
async fn publish(data_dir: &Path, file: NamedTempFile, expected: Option<Hash32>) -> Result<Hash32> {
    let hash = binary::hash(file.path()).await?;
    ensure!(
        expected.is_none_or(|expected| expected == hash),
        "the file has another hash"
    );
    let target = path(data_dir, hash);
    let persist = move || {
        file.as_file().set_permissions(std::fs::Permissions::from_mode(0o755))?;
        file.as_file().sync_all()?;
        anyhow::Ok(file.into_temp_path().persist(target)?)
    };
    tokio::task::spawn_blocking(persist).await??;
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
    let file = temporary(data_dir)?;
    let copied = tokio::fs::copy(source, file.path()).await;
    copied.with_context(|| {
        format!(
            "failed to copy {} into {}: check the free space",
            source.display(),
            data_dir.display()
        )
    })?;
    publish(data_dir, file, None).await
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
        let request = [&hash.0[..], &offset.to_le_bytes()].concat();
        let part = member.call(peer, METHOD_PART, request.into(), PART_DEADLINE).await?;
        if part.is_empty() {
            return publish(data_dir, file, Some(hash)).await.map(drop);
        }
        let (out, at) = (file.as_file().try_clone()?, offset);
        offset += part.len() as u64;
        ensure!(offset <= BINARY_BYTES_MAX, "the file is larger than 2 GiB");
        tokio::task::spawn_blocking(move || out.write_all_at(&part, at)).await??;
    }
}

/// Handles [`METHOD_PART`].
pub fn answer_part<'a>(data_dir: &'a Path, request: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>>> {
    Box::pin(async move {
        let (hash, offset) = request.split_first_chunk().context("malformed request")?;
        let (path, offset) = (path(data_dir, Hash32(*hash)), u64::from_le_bytes(offset.try_into()?));
        let read = move || {
            let file = std::fs::File::open(path).context("this member does not have the binary")?;
            let mut part = vec![0; PART_BYTES];
            let length = file.read_at(&mut part, offset)?;
            part.truncate(length);
            Ok(part)
        };
        tokio::task::spawn_blocking(read).await?
    })
}
