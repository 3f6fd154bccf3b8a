//! restic's lock files. A process writes its own, and holds the lock if it then finds no conflicting one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use foundation::Backoff;
use foundation::task::Thread;
use jiff::Timestamp;
use parking_lot::RwLock;
use rustic_core::Id;
use rustic_core::repofile::MasterKey;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::storage::{Storage, hash, hex};
use crate::{cipher, parallel};

const FOLDER: &str = "locks";
const REFRESH: Duration = Duration::from_secs(2 * 60);
/// An exclusive lock blocks every backup, so that of a lost machine must expire within the time that a backup waits.
const EXCLUSIVE_REFRESH: Duration = Duration::from_secs(20);
const EXCLUSIVE_LEASE_SECONDS: i64 = 90;
/// A removal starts only while the lock is this fresh, and gets this much time, so that it ends within the lease.
const REMOVAL_SECONDS: u32 = 30;
/// Age at which others ignore a lock, as in restic.
const STALE_SECONDS: i64 = 30 * 60;
/// Age at which the holder gives up. It outlasts an outage of S3. The rest is a margin for clocks, as in restic.
const VALID_SECONDS: i64 = 22 * 60 + 30;
const LISTINGS_MAX: usize = 20;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(15));

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Shared,
    Exclusive,
}

#[derive(Serialize, Deserialize)]
struct LockFile {
    time: Timestamp,
    exclusive: bool,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    pid: u32,
    /// The [`pid_scope`] of the holder. restic ignores it.
    #[serde(default)]
    pid_scope: Option<String>,
    /// Age at which others may remove the lock. The holder looks for its file before each change, and so notices that.
    /// restic and engenho 0.3 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lease_seconds: Option<i64>,
}

impl LockFile {
    /// Returns whether the lock is old, or its holder is known to have ended.
    fn is_stale(&self) -> bool {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let is_local = self.pid_scope.is_some() && self.pid_scope == pid_scope();
        age_seconds(self.time) > STALE_SECONDS || (is_local && pid.map(test_kill_process) == Some(Err(Errno::SRCH)))
    }
}

/// Identifies this boot and PID namespace. A host name would not do, because machines can share one.
pub(crate) fn pid_scope() -> Option<String> {
    let boot = foundation::boot::id().ok()?;
    let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
    Some(format!("{boot} {}", namespace.display()))
}

fn file_name(id: &Id) -> String {
    format!("{FOLDER}/{}", hex(id))
}

fn age_seconds(time: Timestamp) -> i64 {
    Timestamp::now().as_second() - time.as_second()
}

/// The state of a lock, which its users share with the thread that refreshes it.
pub(crate) struct Lease {
    storage: Arc<dyn Storage>,
    key: MasterKey,
    access: Access,
    /// The current file and its time.
    held: RwLock<Option<(Id, Timestamp)>>,
}

impl Lease {
    /// Fails unless the lock has been held without a gap.
    pub(crate) fn check(&self) -> Result<()> {
        let held = self.held.read();
        self.confirm(*held).map(drop)
    }

    /// Removes a file under the exclusive lock. A request that arrived after the lease could remove an index file that
    /// a backup has come to rely on, so this does not wait out an outage.
    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        let is_fresh = || self.age_seconds() <= i64::from(REMOVAL_SECONDS);
        if !is_fresh() {
            self.refresh()?;
        }
        self.check()?;
        if !is_fresh() {
            return Err(Error::LockLost);
        }
        self.storage
            .remove_within(name, Duration::from_secs(REMOVAL_SECONDS.into()))
    }

    fn age_seconds(&self) -> i64 {
        self.held.read().map_or(0, |(_, time)| age_seconds(time))
    }

    fn confirm(&self, held: Option<(Id, Timestamp)>) -> Result<Id> {
        match held {
            Some((id, time)) if self.storage.exists(&file_name(&id))? && age_seconds(time) < VALID_SECONDS => Ok(id),
            _ => Err(Error::LockLost),
        }
    }

    fn write(&self, access: Access) -> Result<(Id, Timestamp)> {
        let exclusive = access == Access::Exclusive;
        let file = LockFile {
            time: Timestamp::now(),
            exclusive,
            hostname: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            pid: std::process::id(),
            pid_scope: pid_scope(),
            lease_seconds: exclusive.then_some(EXCLUSIVE_LEASE_SECONDS),
        };
        let content = cipher::encrypt(&self.key, &file)?;
        let id = hash(&content);
        self.storage.write(&file_name(&id), content)?;
        Ok((id, file.time))
    }

    fn discard(&self, id: &Id) {
        if let Err(error) = self.storage.remove(&file_name(id)) {
            tracing::warn!(%error, "failed to remove repository lock");
        }
    }

    pub(crate) fn refresh(&self) -> Result<()> {
        let mut held = self.held.write();
        if held.is_none() {
            return Ok(());
        }
        let new = self.write(self.access)?;
        let old = self.confirm(*held).inspect_err(|_| self.discard(&new.0))?;
        *held = Some(new);
        self.discard(&old);
        Ok(())
    }

    /// Returns the time until the next refresh. A file that was written during an outage is old when it arrives.
    fn next_refresh(&self) -> Duration {
        let interval = match self.access {
            Access::Shared => REFRESH,
            Access::Exclusive => EXCLUSIVE_REFRESH,
        };
        let left = interval.saturating_sub(Duration::from_secs(self.age_seconds().max(0).unsigned_abs()));
        left.max(EXCLUSIVE_REFRESH / 2)
    }

    fn release(&self) {
        let held = self.held.write().take();
        if let Some((id, _)) = held {
            self.discard(&id);
        }
    }

    /// Fails if another lock conflicts. Removes stale locks, so that a holder that still runs notices its loss.
    fn check_others(&self, own: Option<Id>) -> Result<()> {
        let mut seen = BTreeSet::from_iter(own);
        // A listing can miss both files of a lock that is being refreshed, so the last one must show nothing new.
        for listing in 0..LISTINGS_MAX {
            let mut new = self.storage.list(FOLDER)?;
            // restic ignores the empty files of interrupted uploads too.
            new.retain(|(id, bytes)| *bytes > 0 && seen.insert(*id));
            parallel::map(&new, parallel::REQUESTS_MAX, |(id, _)| self.check_other(&file_name(id)))?;
            // The look before writing only saves a write, and decides nothing.
            if own.is_none() || (listing > 0 && new.is_empty()) {
                return Ok(());
            }
        }
        Err(Error::Locked {
            holder: "many processes".to_owned(),
        })
    }

    fn check_other(&self, name: &str) -> Result<()> {
        let Some(content) = self.storage.read(name, None)? else {
            return Ok(());
        };
        let other = cipher::decrypt::<LockFile>(&self.key, &content)
            .ok_or_else(|| Error::DamagedLock { name: name.to_owned() })?;
        let is_stale = other.is_stale();
        if is_stale || other.lease_seconds.is_some_and(|lease| age_seconds(other.time) > lease) {
            match self.storage.remove(name) {
                // The holder of a stale lock has given up, even if its file stays.
                Err(Error::DeletionRefused(_)) if is_stale => return Ok(()),
                Err(Error::DeletionRefused(_)) => {}
                removed => return removed,
            }
        }
        if other.exclusive || self.access == Access::Exclusive {
            return Err(Error::Locked {
                holder: format!("process {} on {:?}", other.pid, other.hostname),
            });
        }
        Ok(())
    }

    fn try_acquire(&self, is_retry: bool) -> Result<()> {
        if self.access == Access::Exclusive && self.storage.is_remote() {
            // An exclusive lock that cannot be removed would block all backups. A shared one finds that out.
            let (probe, _) = self.write(Access::Shared)?;
            self.storage.remove(&file_name(&probe))?;
        }
        // A shared lock seldom meets a conflict, so its first attempt saves this request.
        if is_retry || self.access == Access::Exclusive {
            self.check_others(None)?;
        }
        let own = self.write(self.access)?;
        *self.held.write() = Some(own);
        self.check_others(Some(own.0)).inspect_err(|_| self.release())
    }
}

/// A lock, which is refreshed until it is dropped.
pub(crate) struct Lock {
    pub lease: Arc<Lease>,
    _stop: SyncSender<()>,
}

impl Lock {
    pub(crate) fn acquire(storage: Arc<dyn Storage>, key: MasterKey, access: Access, wait: Duration) -> Result<Self> {
        let lease = Arc::new(Lease {
            storage,
            key,
            access,
            held: RwLock::new(None),
        });
        let (started, mut backoff) = (Instant::now(), BACKOFF);
        while let Err(error) = lease.try_acquire(backoff.failures() > 0) {
            let left = wait.saturating_sub(started.elapsed());
            if left.is_zero() || !matches!(error, Error::Locked { .. }) {
                return Err(error);
            }
            if backoff.failures() == 0 {
                tracing::info!(%error, "waiting for repository lock");
            }
            std::thread::sleep(backoff.next_delay().mul_f64(0.5 + fastrand::f64()).min(left));
        }
        let (stop, stopped) = mpsc::sync_channel::<()>(0);
        let lock = Self {
            lease: lease.clone(),
            _stop: stop,
        };
        let refresh = move || {
            while stopped.recv_timeout(lease.next_refresh()) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = lease.refresh() {
                    tracing::warn!(%error, "failed to refresh repository lock");
                    if matches!(error, Error::LockLost) {
                        break;
                    }
                }
            }
        };
        Thread::isolated("repository lock refresh")
            .spawn(refresh)
            .map_err(|error| Error::system("start a thread", error))?;
        Ok(lock)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.lease.release();
    }
}
