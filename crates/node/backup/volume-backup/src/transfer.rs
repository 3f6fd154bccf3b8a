//! The client of a backup session, which copies the volume to the repository. Everything here blocks.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use engenho_admin::ShortPath;
use engenho_admin::volumes::LastBackup;
use engenho_restic::{BackupRequest, Repository};
use foundation::task::Thread;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::catalog::{self, BLOCK_FILE, Backup, WITH_WRITER, WITHOUT_HOOKS};
use crate::identity::Expected;
use crate::lineage::Catalog;
use crate::mount::MountedImage;
use crate::protocol::{
    self, Data, Grant, LINE_BYTES_MAX, Outcome, Request, SNAPSHOT_LOST, SOCKET_NAME, UNDECODABLE, Verdict,
};
use crate::{ClaimName, RepositoryConfig, now_ms};

/// Guards against a member that hangs. Its own limits, for the queue, the hooks and a snapshot, are shorter.
const REPLY_DEADLINE: Duration = Duration::from_secs(24 * 3600);
/// Time for a request that a command can do without.
const NOTICE_DEADLINE: Duration = Duration::from_secs(10);

/// A backup that is in the repository.
pub struct Completed {
    /// The backup.
    pub backup: Backup,
    /// Damage to the repository, skipped mounts, files that changed or could change meanwhile, and failures of optional hooks.
    pub warnings: Vec<String>,
    /// The failure of a post hook.
    pub error: Option<String>,
}

/// The caller's authority over the repository at a location.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mandate {
    /// It uses only the repository that the members expect.
    Schedule { may_create: bool },
    /// It may replace a repository that only this member has used.
    Manual,
    /// It may replace any.
    Replace,
}

/// Backs up the claims of the member in a data directory.
pub struct Transfer<'a> {
    pub(crate) data_dir: &'a Path,
    config: &'a RepositoryConfig,
    pub(crate) repository: Repository,
    warning: Option<String>,
    /// For a Backup object, the tags that take the place of `scheduled=true`.
    object_tags: Option<Vec<String>>,
}

impl<'a> Transfer<'a> {
    /// Checks that the member runs, and opens or creates the repository. It fails if the schedule of another member
    /// has used a different repository at that location.
    pub fn open(data_dir: &'a Path, config: &'a RepositoryConfig) -> Result<Self> {
        Self::new(data_dir, config, Mandate::Manual)
    }

    /// Opens or creates the repository, and makes it the one that all schedules expect at its location.
    pub fn replace_repository(data_dir: &'a Path, config: &'a RepositoryConfig) -> Result<Self> {
        Self::new(data_dir, config, Mandate::Replace)
    }

    pub(crate) fn new(data_dir: &'a Path, config: &'a RepositoryConfig, mandate: Mandate) -> Result<Self> {
        let location = config.address();
        let expected = match ask::<Expected>(data_dir, &Request::Expect(location.clone())) {
            // The member runs an older release.
            Err(error) if error.to_string().starts_with(UNDECODABLE) => None,
            answer => Some(answer?),
        };
        let binding = expected.clone().filter(|expected| match mandate {
            Mandate::Schedule { .. } => true,
            Mandate::Manual => expected.is_shared,
            Mandate::Replace => false,
        });
        let may_create = mandate != Mandate::Schedule { may_create: false };
        let open = move |config: &RepositoryConfig| config.open_for_backups(&binding.unwrap_or_default(), may_create);
        let repository = match mandate {
            Mandate::Schedule { .. } => config.open_with_deadlines(open)?,
            Mandate::Manual | Mandate::Replace => open(config)?,
        };
        let mut warning = None;
        if let Some(expected) = expected {
            let identity = expected.after_use(&location, repository.id(), now_ms());
            let is_recorded: bool = ask(data_dir, &Request::Use(identity))?;
            warning = expected.check(Some(repository.id())).is_err().then(|| {
                let effect = if is_recorded {
                    "the schedules now use this one"
                } else {
                    "to make the schedules use this one, repeat the command on a member that has the schedule"
                };
                format!("scheduled backups went to another repository at {location}; {effect}")
            });
        }
        Ok(Self {
            data_dir,
            config,
            repository,
            warning,
            object_tags: None,
        })
    }

    /// Returns the transfer for a Backup object, whose repository the caller has identified.
    pub(crate) fn for_object(
        data_dir: &'a Path,
        config: &'a RepositoryConfig,
        repository: Repository,
        tags: Vec<String>,
    ) -> Self {
        Self {
            data_dir,
            config,
            repository,
            warning: None,
            object_tags: Some(tags),
        }
    }

    /// Returns a warning if the repository is not the one that earlier backups went to.
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// Backs up one claim between its hooks.
    pub fn back_up(&self, claim: &ClaimName, is_scheduled: bool) -> Result<Completed> {
        let earlier = Catalog::read(&self.repository)?;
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
            Ok((backup, _)) => Ok(record_of(backup, started.elapsed())),
            Err(error) => Err(format!("{error:#}")),
        };
        let verdict = session.finish(&outcome);
        let is_snapshot_lost = verdict
            .as_ref()
            .is_err_and(|error| error.to_string().starts_with(SNAPSHOT_LOST));
        let (backup, warnings) = match copied {
            Err(error)
                if is_snapshot_lost || matches!(error.downcast_ref(), Some(engenho_restic::Error::Cancelled)) =>
            {
                return Err(verdict.err().unwrap_or(error));
            }
            copied => copied?,
        };
        // Without its label, damage to the backup only makes restores more cautious.
        if verdict.is_ok()
            && let Err(error) = self.repository.label(&backup.id)
        {
            tracing::warn!(%error, "failed to label a volume backup");
        }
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
        earlier: &Catalog,
        is_scheduled: bool,
        is_cancelled: Arc<AtomicBool>,
    ) -> Result<(Backup, Vec<String>)> {
        let Grant { source, data, .. } = grant;
        let mut request = BackupRequest {
            host: source.node.clone(),
            path: format!("/{}", source.claim),
            tags: source.tags(is_scheduled && self.object_tags.is_none()),
            // In a snapshot, a file can have the times of a write whose data it lacks, so times prove nothing.
            parent: None,
            is_cancelled,
        };
        let version = earlier.next_version(&source.claim, now_ms());
        request.tags.push(format!("{}{version}", catalog::VERSION));
        request.tags.extend(self.object_tags.iter().flatten().cloned());
        request.tags.extend(grant.lacks_hooks.then(|| WITHOUT_HOOKS.to_owned()));
        request.tags.extend(grant.has_writer.then(|| WITH_WRITER.to_owned()));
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
                let parent = earlier
                    .backups
                    .iter()
                    .rfind(|backup| !backup.is_damaged && backup.source.is_same_series(source));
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
    ask(data_dir, &Request::List(only))
}

/// Returns the repository of the running member's schedule, or `None` if it has no schedule.
pub fn scheduled_repository(data_dir: &Path) -> Result<Option<RepositoryConfig>> {
    ask(data_dir, &Request::Repository)
}

/// Tells the member that the backups with these IDs were deleted. Returns its name, or `None` if it does not answer.
pub fn report_forgotten(data_dir: &Path, catalog: &Catalog, ids: &[String]) -> Option<String> {
    let request = Request::Forgotten {
        ids: ids.to_vec(),
        remaining: remaining(catalog, ids, &known_damage(data_dir)),
    };
    ask_briefly(data_dir, &request).ok()
}

/// Returns the newest backup that is left of each volume with one of `ids`, by the name of the PersistentVolume.
pub(crate) fn remaining(catalog: &Catalog, ids: &[String], damaged: &[String]) -> BTreeMap<String, LastBackup> {
    let (lost, mut kept): (Vec<_>, Vec<_>) = catalog.backups.iter().partition(|backup| ids.contains(&backup.id));
    kept.retain(|backup| !backup.is_damaged && !damaged.contains(&backup.id));
    kept.retain(|backup| lost.iter().any(|other| other.source.is_same_series(&backup.source)));
    let by_volume = |backup: &Backup| (backup.source.volume.clone(), record_of(backup, Duration::ZERO));
    kept.into_iter().map(by_volume).collect()
}

/// Returns the IDs of the backups that the members have found damaged, or none if this one does not answer.
pub(crate) fn known_damage(data_dir: &Path) -> Vec<String> {
    ask_briefly(data_dir, &Request::Damaged).unwrap_or_default()
}

fn record_of(backup: &Backup, duration: Duration) -> LastBackup {
    LastBackup {
        id: backup.id.clone(),
        time_ms: backup.time_ms,
        bytes: backup.bytes,
        duration_ms: duration.as_millis() as u64,
    }
}

/// Returns whether the member says that a backup of the claim would wait for another one.
pub fn must_wait(data_dir: &Path, claim: &ClaimName) -> bool {
    ask_briefly(data_dir, &Request::IsBusy(claim.namespace.clone())).unwrap_or_default()
}

fn ask_briefly<T: DeserializeOwned>(data_dir: &Path, request: &Request) -> Result<T> {
    let mut member = connect(data_dir)?;
    member.get_ref().set_read_timeout(Some(NOTICE_DEADLINE))?;
    exchange(&mut member, request)
}

/// Sends the member a request that has one reply.
pub(crate) fn ask<T: DeserializeOwned>(data_dir: &Path, request: &Request) -> Result<T> {
    exchange(&mut connect(data_dir)?, request)
}

/// Frees the space of deleted backups. Returns false if the repository is in use.
pub fn prune(repository: &Repository) -> Result<bool> {
    match repository.prune() {
        Ok(()) => Ok(true),
        Err(engenho_restic::Error::Locked { .. }) => Ok(false),
        Err(engenho_restic::Error::Format(cause) | engenho_restic::Error::LostPack { name: cause }) => bail!(
            "no space is freed while the repository is damaged ({cause}): run \
             `engenho volume check --read-data --repair`, and `engenho volume forget` for each backup that it names"
        ),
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
        let older_member = || {
            let (client, _) = listener.accept().unwrap();
            BufReader::new(&client).lines().next();
            send(&client, &Err::<(), _>(format!("{UNDECODABLE}: unknown variant"))).unwrap();
        };
        let transfer = std::thread::scope(|scope| {
            scope.spawn(older_member);
            Transfer::open(home.path(), &config).unwrap()
        });
        let grant = Grant {
            source: catalog::tests::source(),
            data: Data::Image {
                path: at("image"),
                fs_type: None,
            },
            lacks_hooks: false,
            has_writer: false,
        };
        // Reading the larger image would take hours.
        for (bytes, failure) in [(1, None), (8 << 40, Some("timed out")), (0, Some(SNAPSHOT_LOST))] {
            File::create(at("image")).unwrap().set_len(bytes).unwrap();
            if bytes == 0 {
                fs::remove_file(at("image")).unwrap();
            }
            let member = || {
                let (client, _) = listener.accept().unwrap();
                let mut lines = BufReader::new(&client).lines();
                lines.next();
                send(&client, &Ok::<_, ()>(&grant)).unwrap();
                if bytes <= 1 {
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
