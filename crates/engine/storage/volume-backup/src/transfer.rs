//! The client of a backup session, which copies the volume to the repository. Everything here blocks.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use engenho_restic::{BackupRequest, Error, Pause, Repository, Unsteady, Writers};
use engenho_volume_api::backups::LastBackup;
use foundation::task::Thread;
use foundation::unix_socket::ShortPath;
use rustix::process::{getpriority_process, setpriority_process};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::catalog::{self, BLOCK_FILE, Backup};
use crate::fault::{Fault, SnapshotLost};
use crate::holder::Writer;
use crate::identity::Expected;
use crate::lineage::Catalog;
use crate::mount::MountedImage;
use crate::protocol::{
    self, Answer, Data, Grant, LINE_BYTES_MAX, Outcome, Progress, Request, SOCKET_NAME, Verdict, move_to_sized,
};
use crate::relay::{self, Errand, Purpose};
use crate::share::{self, Room};
use crate::{ClaimName, RepositoryConfig, now_ms};

/// Guards against a member that hangs. Its own limits, for the queue, the hooks and a snapshot, are shorter.
const REPLY_DEADLINE: Duration = Duration::from_secs(24 * 3600);
/// Time for a request that a command can do without.
const NOTICE_DEADLINE: Duration = Duration::from_secs(10);
const PAUSE_NICENESS: i32 = -5;

/// A backup that is in the repository.
pub struct Completed {
    /// The backup.
    pub backup: Backup,
    /// Damage to the repository, skipped mounts, and failures of optional hooks.
    pub warnings: Vec<String>,
    /// True if the first warning is about damage to the repository.
    pub has_found_damage: bool,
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
    writer: Writer,
    /// For a Backup object, the tags that take the place of `scheduled=true`.
    object_tags: Option<Vec<String>>,
    /// The room that a relay has measured. It also enforces it, and frees what a refused backup has left.
    pub(crate) relayed_room: Option<Room>,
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

    /// Opens the repository of the schedule through a relay, for one backup of `claim`.
    pub fn relayed(
        data_dir: &'a Path,
        config: &'a RepositoryConfig,
        claim: &ClaimName,
        may_create: bool,
    ) -> Result<Self> {
        let location = config.address();
        let expected: Expected = ask(data_dir, &Request::Expect(location.clone()))?;
        let errand = Errand::Backup {
            claim: claim.clone(),
            expected: expected.clone(),
            may_create,
        };
        let (repository, room) = relay::client::open(data_dir, Purpose::Schedule(config.location.clone(), errand))?;
        let identity = expected.after_use(&location, repository.id(), now_ms());
        ask::<bool>(data_dir, &Request::Use(identity))?;
        Ok(Self {
            data_dir,
            config,
            repository,
            warning: None,
            writer: ask(data_dir, &Request::Writer)?,
            object_tags: None,
            relayed_room: Some(room),
        })
    }

    pub(crate) fn new(data_dir: &'a Path, config: &'a RepositoryConfig, mandate: Mandate) -> Result<Self> {
        let location = config.address();
        let writer: Writer = ask(data_dir, &Request::Writer)?;
        let expected: Expected = ask(data_dir, &Request::Expect(location.clone()))?;
        let binding = Some(expected.clone()).filter(|expected| match mandate {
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
        writer.hold(&repository)?;
        let identity = expected.after_use(&location, repository.id(), now_ms());
        let is_recorded: bool = ask(data_dir, &Request::Use(identity))?;
        let warning = expected.check(Some(repository.id())).is_err().then(|| {
            let effect = if is_recorded {
                "the schedules now use this one"
            } else {
                "to make the schedules use this one, repeat the command on a member that has the schedule"
            };
            format!("scheduled backups went to another repository at {location}; {effect}")
        });
        Ok(Self {
            data_dir,
            config,
            repository,
            warning,
            writer,
            object_tags: None,
            relayed_room: None,
        })
    }

    /// Returns the transfer for a Backup object, whose repository the caller has identified and holds.
    pub(crate) fn for_object(
        data_dir: &'a Path,
        config: &'a RepositoryConfig,
        repository: Repository,
        writer: Writer,
        tags: Vec<String>,
    ) -> Self {
        Self {
            data_dir,
            config,
            repository,
            warning: None,
            writer,
            object_tags: Some(tags),
            relayed_room: None,
        }
    }

    /// Returns a warning if the repository is not the one that earlier backups went to.
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// Backs up one claim between its hooks.
    pub fn back_up(&self, claim: &ClaimName, is_scheduled: bool) -> Result<Completed> {
        let earlier = Catalog::read(&self.repository)?;
        let room = match self.relayed_room {
            Some(room) => room,
            None => Room::measure(&self.repository, &self.writer, &claim.namespace)?,
        };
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
        let copied = self.copy(&grant, &earlier, is_scheduled, room, &session);
        let is_over_limit = matches!(&copied, Err(error) if matches!(error.downcast_ref(), Some(Error::OverLimit)));
        let copied = copied.map_err(|error| explain(error, claim, room));
        let outcome: Outcome = match &copied {
            Ok((backup, ..)) => Ok(record_of(backup, started.elapsed())),
            Err(error) => Err(format!("{error:#}")),
        };
        let verdict = session.finish(outcome);
        if is_over_limit && self.relayed_room.is_none() {
            share::reclaim(&self.repository);
        }
        let is_snapshot_lost = verdict.as_ref().is_err_and(anyhow::Error::is::<SnapshotLost>);
        let (backup, warnings, has_found_damage) = match copied {
            Err(error) if is_snapshot_lost || matches!(error.downcast_ref(), Some(Error::Cancelled)) => {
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
                has_found_damage,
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
        room: Room,
        session: &Session,
    ) -> Result<(Backup, Vec<String>, bool)> {
        let Grant { source, data, .. } = grant;
        let mut request = BackupRequest {
            host: source.node.clone(),
            path: format!("/{}", source.claim),
            tags: source.tags(is_scheduled && self.object_tags.is_none()),
            // In a snapshot, a file can have the times of a write whose data it lacks, so times prove nothing.
            parent: None,
            added_bytes_max: room.bytes().filter(|_| self.relayed_room.is_none()),
            is_cancelled: Arc::clone(&session.has_ended),
        };
        let version = earlier.next_version(&source.claim, now_ms());
        request.tags.push(format!("{}{version}", catalog::VERSION));
        request.tags.extend(self.object_tags.iter().flatten().cloned());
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
                // A release that wrote no version may have read a file torn, although its times are still the same.
                let is_trusted = |backup: &&Backup| backup.version.is_some() && !backup.is_damaged;
                let mut trusted = earlier.backups.iter().filter(is_trusted);
                let parent = trusted.rfind(|backup| backup.source.is_same_series(source));
                request.parent = parent.map(|backup| backup.id.clone());
                let mut pods = Pods {
                    session,
                    limit: grant.pause_max,
                    niceness: getpriority_process(None).unwrap_or_default(),
                };
                self.repository
                    .backup_live(directory, self.data_dir, &request, &mut pods)?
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
            saved.has_found_damage,
        ))
    }
}

/// Adds the way out to the error of a backup that was refused.
fn explain(error: anyhow::Error, claim: &ClaimName, room: Room) -> anyhow::Error {
    let remedy = match error.downcast_ref() {
        Some(Error::OverLimit) => return room.refusal(&claim.namespace),
        Some(Error::Unsteady(Unsteady::TooSlow(_))) => "raise volume-backup-max-pause",
        Some(Error::Unsteady(Unsteady::NoRoom)) => "free space on its disk",
        Some(Error::Unsteady(Unsteady::Disturbed(_))) => "stop that process",
        _ => return error,
    };
    anyhow::anyhow!(
        "no backup was made, because {error}: {}, or {remedy}",
        move_to_sized(claim)
    )
}

/// A session during the transfer. The member ends it early at its timeout, and when it stops.
struct Session {
    member: UnixStream,
    has_ended: Arc<AtomicBool>,
    /// The answers about pauses. The channel closes when the session ends.
    answers: mpsc::Receiver<Answer>,
    verdict: mpsc::Receiver<Result<Verdict>>,
}

impl Session {
    fn watch(mut reader: BufReader<UnixStream>) -> Result<Self> {
        let (member, has_ended) = (reader.get_ref().try_clone()?, Arc::<AtomicBool>::default());
        // The member's timeout may be longer than any of ours.
        member.set_read_timeout(None)?;
        let (answer_sender, answers) = mpsc::sync_channel(1);
        let (sender, verdict) = mpsc::sync_channel(1);
        let flag = Arc::clone(&has_ended);
        Thread::isolated("backup session watch").spawn(move || {
            let last = loop {
                match receive(&mut reader) {
                    Ok(Answer::Done(verdict)) => break Ok(verdict),
                    Ok(answer) => drop(answer_sender.send(answer)),
                    Err(error) => break Err(error),
                }
            };
            let _ = sender.send(last);
            flag.store(true, Ordering::Relaxed);
        })?;
        Ok(Self {
            member,
            has_ended,
            answers,
            verdict,
        })
    }

    /// Returns `None` if the session has ended. Its verdict has the reason.
    fn ask(&self, progress: &Progress) -> Option<Answer> {
        send(&self.member, progress).ok()?;
        self.answers.recv_timeout(REPLY_DEADLINE).ok()
    }

    fn finish(self, outcome: Outcome) -> Result<Verdict> {
        send(&self.member, &Progress::Done(outcome))?;
        self.verdict
            .recv_timeout(REPLY_DEADLINE)
            .context("the member does not answer: check `engenho status`")?
    }
}

/// The pods of a local-path volume, which the member pauses.
struct Pods<'a> {
    session: &'a Session,
    limit: Duration,
    /// That of this thread outside a pause.
    niceness: i32,
}

impl Writers for Pods<'_> {
    fn limit(&self) -> Duration {
        self.limit
    }

    fn pause(&mut self) -> Result<Duration, Error> {
        // While pods wait for this thread, it must not wait for others. It still works without the privilege.
        let _ = setpriority_process(None, PAUSE_NICENESS);
        match self.session.ask(&Progress::Pause) {
            Some(Answer::Paused(left)) => Ok(left),
            _ => Err(Error::Cancelled),
        }
    }

    fn resume(&mut self) -> Result<Pause, Error> {
        let answer = self.session.ask(&Progress::Resume);
        let _ = setpriority_process(None, self.niceness);
        match answer {
            Some(Answer::Resumed(course)) => Ok(course),
            _ => Err(Error::Cancelled),
        }
    }
}

/// Makes the cluster of the member in `data_dir` the holder of a repository, in place of another epoch.
pub fn take_over(data_dir: &Path, config: &RepositoryConfig) -> Result<()> {
    ask::<Writer>(data_dir, &Request::Writer)?.take_over(&config.open()?)
}

/// Fails if the member in `data_dir` belongs to a cluster of which another epoch holds the repository. Without a member,
/// a command acts for no cluster.
pub fn require_holder(data_dir: &Path, repository: &Repository) -> Result<()> {
    match ask_briefly::<Writer>(data_dir, &Request::Writer) {
        Ok(writer) => writer.check(repository).map(drop),
        Err(_) => Ok(()),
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
    // A prune would delete the data of a missing snapshot, and the label that keeps an older one from passing for it.
    let cause = match Catalog::read(repository)?.damaged().first() {
        Some(id) => format!("the snapshot file of backup {id:.8} is damaged or missing"),
        None => match repository.prune() {
            Ok(()) => return Ok(true),
            Err(Error::Locked { .. }) => return Ok(false),
            Err(Error::Format(cause) | Error::LostPack { name: cause }) => cause,
            Err(error) => return Err(error.into()),
        },
    };
    bail!(
        "no space is freed while the repository is damaged ({cause}): run \
         `engenho volume check --read-data --repair`, and `engenho volume forget` for each backup that it names"
    )
}

pub(crate) fn connect(data_dir: &Path) -> Result<BufReader<UnixStream>> {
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

pub(crate) fn exchange<T: DeserializeOwned>(member: &mut BufReader<UnixStream>, message: &impl Serialize) -> Result<T> {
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
    protocol::decode::<Result<T, Fault>>(&line)?.map_err(Fault::into_error)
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
        let repository = config.open_for_backups(&Expected::default(), true).unwrap();
        let transfer = Transfer::for_object(home.path(), &config, repository, Writer::default(), Vec::new());
        let grant = Grant {
            source: catalog::tests::source(),
            data: Data::Image {
                path: at("image"),
                fs_type: None,
            },
            pause_max: Duration::ZERO,
        };
        // Reading the larger image would take hours.
        let lost = anyhow::Error::new(SnapshotLost("the disk is full".to_owned()));
        for (bytes, failure) in [
            (1, None),
            (8 << 40, Some(anyhow::anyhow!("timed out"))),
            (0, Some(lost)),
        ] {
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
                let fault = failure.as_ref().map(Fault::from);
                send(&client, &fault.map_or(Ok(Verdict::default()), Err)).unwrap();
            };
            let result = std::thread::scope(|scope| {
                scope.spawn(member);
                transfer.back_up(&grant.source.claim, false)
            });
            let text = |error: anyhow::Error| error.to_string();
            assert_eq!(result.err().map(text), failure.map(text));
            assert_eq!(transfer.repository.list().unwrap().len(), 1);
        }
    }
}
