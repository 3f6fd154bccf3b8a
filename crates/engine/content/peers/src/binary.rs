//! The program that a member runs, by its hash.

use std::collections::HashSet;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bao_tree::blake3;
use futures_util::future::BoxFuture;
use revoada_core::MemberId;
use serde::{Deserialize, Serialize};

use crate::exchange::Exchange;
use crate::wire::{self, Ask};

/// What runs, even if its file has been replaced since.
pub(crate) const OWN_FILE: &str = "/proc/self/exe";
const BYTES_MAX: u64 = 2 << 30;

/// A build of engenho, as the member that runs it says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binary {
    /// BLAKE3 of the file.
    pub hash: [u8; 32],
    /// Its length.
    pub bytes: u64,
    /// As `0.1.0`.
    pub version: String,
    /// As `linux/amd64`.
    pub platform: String,
}

impl Exchange {
    pub(crate) async fn binary(&self) -> io::Result<Binary> {
        let platform = self.images.platform().to_string();
        let work_out = move || {
            let mut hasher = blake3::Hasher::new();
            hasher.update_reader(std::fs::File::open(OWN_FILE)?)?;
            let version = env!("CARGO_PKG_VERSION").to_owned();
            Ok(Binary {
                hash: hasher.finalize().into(),
                bytes: hasher.count(),
                version,
                platform,
            })
        };
        self.binary
            .get_or_try_init(|| async { tokio::task::spawn_blocking(work_out).await? })
            .await
            .cloned()
    }

    /// What this member runs, and each other that answers.
    pub fn binaries(&self) -> BoxFuture<'_, io::Result<Vec<(MemberId, Binary)>>> {
        Box::pin(async move {
            let mut all = vec![(self.me(), self.binary().await?)];
            all.extend(
                self.ask_all::<Binary>(&Ask::Binary { send: false }, &HashSet::new())
                    .await,
            );
            Ok(all)
        })
    }

    /// Gets a binary from another member that runs it. `to` is there, and executable, only if it has that hash. `report` is
    /// told how many bytes there are, and how many of them have come.
    pub fn fetch_binary<'a>(
        &'a self,
        hash: [u8; 32],
        to: &'a Path,
        report: &'a (dyn Fn(u64, u64) + Sync),
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let mut others = self
                .ask_all::<Binary>(&Ask::Binary { send: false }, &HashSet::new())
                .await;
            others.retain(|(_, binary)| binary.hash == hash && binary.bytes <= BYTES_MAX);
            let mut outcome = Err(io::Error::other("no other member that answers runs it"));
            for (source, binary) in others {
                outcome = self.copy_binary(source, &binary, to, report).await;
                if outcome.is_ok() {
                    break;
                }
            }
            outcome
        })
    }

    async fn copy_binary(
        &self,
        source: MemberId,
        binary: &Binary,
        to: &Path,
        report: &(dyn Fn(u64, u64) + Sync),
    ) -> io::Result<()> {
        let mut answer = self.ask(source, &Ask::Binary { send: true }).await?;
        if wire::read::<Binary>(&mut answer).await? != *binary {
            return Err(io::Error::other(format!("{} runs another one now", source.short())));
        }
        let (file, unfinished) = tempfile::NamedTempFile::new_in(to.with_file_name(""))?.into_parts();
        let mut file = tokio::fs::File::from(file);
        self.receive_all((source, answer), (binary.hash, binary.bytes), &mut file, &|done| {
            report(binary.bytes, done)
        })
        .await?;
        file.set_permissions(std::fs::Permissions::from_mode(0o755)).await?;
        file.sync_all().await?;
        Ok(unfinished.persist(to)?)
    }
}
