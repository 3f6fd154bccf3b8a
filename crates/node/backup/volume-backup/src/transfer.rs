//! The client of a backup session, which copies the volume to the repository. Everything here blocks.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use engenho_admin::ShortPath;
use engenho_admin::volumes::LastBackup;
use engenho_restic::{BackupRequest, Repository};
use foundation::task::Thread;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::catalog::{self, BLOCK_FILE, Backup};
use crate::mount::MountedImage;
use crate::protocol::{self, Data, Grant, LINE_BYTES_MAX, Outcome, Request, SOCKET_NAME, Verdict};
use crate::{ClaimName, RepositoryConfig};

/// Guards against a member that hangs. Its own limits, for the queue, the hooks and a snapshot, are shorter.
const REPLY_DEADLINE: Duration = Duration::from_secs(24 * 3600);

/// A backup that is in the repository.
pub struct Completed {
    /// The backup.
    pub backup: Backup,
    /// Skipped mounts, files that changed meanwhile, and failures of optional hooks.
    pub warnings: Vec<String>,
    /// The failure of a post hook.
    pub error: Option<String>,
}

/// Backs up the claims of the member in a data directory.
pub struct Transfer<'a> {
    data_dir: &'a Path,
    config: &'a RepositoryConfig,
    pub(crate) repository: Repository,
}

impl<'a> Transfer<'a> {
    /// Checks that the member runs, and opens or creates the repository.
    pub fn open(data_dir: &'a Path, config: &'a RepositoryConfig) -> Result<Self> {
        Self::new(data_dir, config, true)
    }

    pub(crate) fn new(data_dir: &'a Path, config: &'a RepositoryConfig, may_create: bool) -> Result<Self> {
        connect(data_dir)?;
        Ok(Self {
            data_dir,
            config,
            repository: config.open_for_backups(may_create)?,
        })
    }

    /// Backs up one claim between its hooks.
    pub fn back_up(&self, claim: &ClaimName, is_scheduled: bool) -> Result<Completed> {
        let earlier = catalog::list(&self.repository)?;
        let mut member = connect(self.data_dir)?;
        let grant: Grant = exchange(
            &mut member,
            &Request::Begin {
                claim: claim.clone(),
                is_scheduled,
            },
        )?;
        let started = Instant::now();
        let session = Session::watch(member)?;
        let copied = self.copy(&grant, &earlier, is_scheduled, Arc::clone(&session.has_ended));
        let outcome: Outcome = match &copied {
            Ok((backup, _)) => Ok(LastBackup {
                id: backup.id.clone(),
                time_ms: backup.time_ms,
                bytes: backup.bytes,
                duration_ms: started.elapsed().as_millis() as u64,
            }),
            Err(error) => Err(format!("{error:#}")),
        };
        let verdict = session.finish(&outcome);
        let (backup, warnings) = match copied {
            Err(error) if matches!(error.downcast_ref(), Some(engenho_restic::Error::Cancelled)) => {
                return Err(verdict.err().unwrap_or(error));
            }
            copied => copied?,
        };
        match verdict {
            Ok(verdict) => Ok(Completed {
                backup,
                warnings: [warnings, verdict.warnings].concat(),
                error: verdict.error,
            }),
            Err(error) => {
                // The post hooks may have run early, or the volume was being deleted.
                let id = &backup.id;
                self.repository.forget(std::slice::from_ref(id)).with_context(|| {
                    format!("failed to delete the unreliable backup {id:.8}: run `engenho volume forget {id:.8}`")
                })?;
                Err(error)
            }
        }
    }

    fn copy(
        &self,
        grant: &Grant,
        earlier: &[Backup],
        is_scheduled: bool,
        is_cancelled: Arc<AtomicBool>,
    ) -> Result<(Backup, Vec<String>)> {
        let Grant { source, data } = grant;
        let mut request = BackupRequest {
            host: source.node.clone(),
            path: format!("/{}", source.claim),
            tags: source.tags(is_scheduled),
            // In a snapshot, a file can have the times of a write whose data it lacks, so times prove nothing.
            parent: None,
            is_cancelled,
        };
        let saved = match data {
            Data::Directory(directory) => {
                if let (Ok(repository), Ok(volume)) =
                    (std::fs::canonicalize(&self.config.location), directory.canonicalize())
                {
                    ensure!(
                        !repository.starts_with(volume),
                        "the repository is inside the volume: choose another directory"
                    );
                }
                let parent = earlier.iter().rfind(|backup| backup.source.is_same_series(source));
                request.parent = parent.map(|backup| backup.id.clone());
                self.repository.backup(directory, &request)?
            }
            Data::Image { path, fs_type: None } => self.repository.backup_file(path, BLOCK_FILE, &request)?,
            Data::Image {
                path,
                fs_type: Some(fs_type),
            } => {
                let mounted = MountedImage::new(path, fs_type, &["ro"])?;
                self.repository.backup(&mounted.root(), &request)?
            }
        };
        Ok((
            Backup::of(&saved.snapshot).context("the new backup lacks its tags")?,
            saved.warnings,
        ))
    }
}

/// A session during the transfer. The member ends it early at its timeout, and when it stops.
struct Session {
    member: UnixStream,
    has_ended: Arc<AtomicBool>,
    verdict: mpsc::Receiver<Result<Verdict>>,
}

impl Session {
    fn watch(mut reader: BufReader<UnixStream>) -> Result<Self> {
        let (member, has_ended) = (reader.get_ref().try_clone()?, Arc::<AtomicBool>::default());
        // The member's timeout may be longer than any of ours.
        member.set_read_timeout(None)?;
        let (sender, verdict) = mpsc::sync_channel(1);
        let flag = Arc::clone(&has_ended);
        Thread::isolated("backup session watch").spawn(move || {
            let _ = sender.send(receive(&mut reader));
            flag.store(true, Ordering::Relaxed);
        })?;
        Ok(Self {
            member,
            has_ended,
            verdict,
        })
    }

    fn finish(self, outcome: &Outcome) -> Result<Verdict> {
        send(&self.member, outcome)?;
        self.verdict
            .recv_timeout(REPLY_DEADLINE)
            .context("the member does not answer: check `engenho status`")?
    }
}

/// Returns the bound claims that the member in `data_dir` backs up. With `only`, fails unless that is one.
pub fn claims(data_dir: &Path, only: Option<ClaimName>) -> Result<Vec<ClaimName>> {
    exchange(&mut connect(data_dir)?, &Request::List(only))
}

/// Frees the space of deleted backups. Returns false if the repository is in use.
pub fn prune(repository: &Repository) -> Result<bool> {
    match repository.prune() {
        Ok(()) => Ok(true),
        Err(engenho_restic::Error::Locked { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn connect(data_dir: &Path) -> Result<BufReader<UnixStream>> {
    let stream = ShortPath::new(data_dir, SOCKET_NAME).and_then(|socket| UnixStream::connect(socket.path()));
    let stream = stream.with_context(|| {
        format!(
            "no member with a kubelet answers in {}: start the member, with this version of engenho",
            data_dir.display()
        )
    })?;
    stream.set_read_timeout(Some(REPLY_DEADLINE))?;
    Ok(BufReader::new(stream))
}

fn exchange<T: DeserializeOwned>(member: &mut BufReader<UnixStream>, message: &impl Serialize) -> Result<T> {
    send(member.get_ref(), message)?;
    receive(member)
}

fn send(mut member: &UnixStream, message: &impl Serialize) -> Result<()> {
    // If the member has ended the session, its reason is still there to read.
    let _ = member.write_all(&protocol::encode(message)?);
    Ok(())
}

fn receive<T: DeserializeOwned>(member: &mut BufReader<UnixStream>) -> Result<T> {
    let mut line = String::new();
    let read = member.by_ref().take(LINE_BYTES_MAX).read_line(&mut line);
    read.context("lost the connection to the member: check `engenho status`")?;
    protocol::decode::<Result<T, String>>(&line)?.map_err(anyhow::Error::msg)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn transfer_lasts_no_longer_than_its_session() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        fs::write(at("passphrase"), "secret").unwrap();
        let config = RepositoryConfig {
            location: at("repository").display().to_string(),
            passphrase_file: at("passphrase"),
            ..RepositoryConfig::default()
        };
        let listener = UnixListener::bind(at(SOCKET_NAME)).unwrap();
        let transfer = Transfer::open(home.path(), &config).unwrap();
        listener.accept().unwrap();
        let grant = Grant {
            source: catalog::tests::source(),
            data: Data::Image {
                path: at("image"),
                fs_type: None,
            },
        };
        // Reading the larger image would take hours.
        for (bytes, failure) in [(1, None), (8 << 40, Some("timed out"))] {
            File::create(at("image")).unwrap().set_len(bytes).unwrap();
            let member = || {
                let (client, _) = listener.accept().unwrap();
                let mut lines = BufReader::new(&client).lines();
                lines.next();
                send(&client, &Ok::<_, ()>(&grant)).unwrap();
                if failure.is_none() {
                    lines.next();
                }
                send(&client, &failure.map_or(Ok(Verdict::default()), Err)).unwrap();
            };
            let result = std::thread::scope(|scope| {
                scope.spawn(member);
                transfer.back_up(&grant.source.claim, false)
            });
            assert_eq!(result.err().map(|error| error.to_string()).as_deref(), failure);
            assert_eq!(transfer.repository.list().unwrap().len(), 1);
        }
    }
}
