//! Peer-to-peer distribution of the engenho binary, addressed by its BLAKE3 hash.

use std::collections::HashSet;
use std::io;
use std::path::Path;

use bao_tree::blake3;
use foundation::file::Staged;
use futures_util::future::BoxFuture;
use revoada_core::MemberId;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;

use crate::exchange::Exchange;
use crate::wire::{self, Request};

/// The running executable, even if its file has since been replaced.
pub(crate) const OWN_FILE: &str = "/proc/self/exe";
const BYTES_MAX: u64 = 2 << 30;

/// An engenho build, as reported by the member that runs it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binary {
    /// BLAKE3 hash of the file.
    pub hash: [u8; 32],
    /// Size of the file.
    pub bytes: u64,
    /// Version, such as `0.1.0`.
    pub version: String,
    /// Platform, such as `linux/amd64`.
    pub platform: String,
}

impl Exchange {
    pub(crate) async fn binary(&self) -> io::Result<Binary> {
        let platform = self.images.platform().to_string();
        let compute = move || {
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
            .get_or_try_init(|| async { tokio::task::spawn_blocking(compute).await? })
            .await
            .cloned()
    }

    /// Returns the binary of this member and of every other member that responds.
    pub fn binaries(&self) -> BoxFuture<'_, io::Result<Vec<(MemberId, Binary)>>> {
        Box::pin(async move {
            let mut all = vec![(self.me(), self.binary().await?)];
            all.extend(
                self.query_all::<Binary>(&Request::Binary { send: false }, &HashSet::new())
                    .await,
            );
            Ok(all)
        })
    }

    /// Fetches a binary from another member that runs it. The executable `to` is created only if the content matches
    /// `hash`. `report` receives the total size and the bytes received so far.
    pub fn fetch_binary<'a>(
        &'a self,
        hash: [u8; 32],
        to: &'a Path,
        report: &'a (dyn Fn(u64, u64) + Sync),
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let mut others = self
                .query_all::<Binary>(&Request::Binary { send: false }, &HashSet::new())
                .await;
            others.retain(|(_, binary)| binary.hash == hash && binary.bytes <= BYTES_MAX);
            let mut outcome = Err(io::Error::other("no other member that runs this binary is reachable"));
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
        let mut response = self.request(source, &Request::Binary { send: true }).await?;
        if wire::read::<Binary>(&mut response).await? != *binary {
            return Err(io::Error::other(format!(
                "member {} now runs a different binary",
                source.short()
            )));
        }
        let staged = Staged::create(to, 0o755)?;
        let mut file = tokio::fs::File::from_std(staged.as_file().try_clone()?);
        self.receive_all((source, response), (binary.hash, binary.bytes), &mut file, &|done| {
            report(binary.bytes, done)
        })
        .await?;
        file.flush().await?;
        // A file that is open for writing cannot be executed.
        drop(file);
        tokio::task::spawn_blocking(move || staged.commit()).await?
    }
}
