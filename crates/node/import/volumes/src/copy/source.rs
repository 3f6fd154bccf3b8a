//! The source of a copy, and its checks before anything is written.

use std::fmt;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use engenho_mounts::local_path::{container_mounts, container_of};
use foundation::human::bytes;
use foundation::mountinfo;

use super::meter::{Meter, require_space};
use super::shell::{Access, Shell, lines};
use super::staging::{Staging, has_entries};
use super::summary::Summary;
use super::{pod, rsync, tar};
use crate::flags::{Route, Transport, is_login};
use crate::member::Imported;
use crate::record::is_called;
use crate::transfer::Pass;

const SSH_OPTIONS: &str = "-o ConnectTimeout=15 -o ServerAliveInterval=15";
const MOUNTS_MAX: usize = 100_000;

pub(crate) struct Source {
    shell: Shell,
    description: String,
    /// True if a container has the directory mounted, other than one through which it is read.
    pub is_mounted: bool,
    /// True if changed files are overwritten, because the disk has no room for a second version of the largest.
    is_in_place: bool,
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.description)
    }
}

impl Source {
    pub(crate) async fn open(route: &Route, pass: &Pass, volume: &Imported) -> Result<Self> {
        match &route.transport {
            Transport::Directory(given) => Self::directory(&local_directory(route, given, volume)?).await,
            Transport::Ssh(login) => Self::ssh(login, route.subject.is_some(), pass, volume).await,
            Transport::Pod => {
                let advice = "run `engenho import volumes` with --volumes-from ssh or --volumes-from DIR";
                let (shell, description) = pod::open(pass, volume)
                    .await
                    .map_err(|error| anyhow!("{error:#}; {advice}"))?;
                Ok(Self {
                    shell,
                    description,
                    is_mounted: false,
                    is_in_place: false,
                })
            }
        }
    }

    pub(crate) async fn directory(path: &Path) -> Result<Self> {
        let resolved = path
            .canonicalize()
            .with_context(|| format!("failed to read {}", path.display()))?;
        rsync::require().await?;
        Ok(Self {
            shell: Shell::local(&resolved),
            description: path.display().to_string(),
            is_mounted: container_of(path).is_some(),
            is_in_place: false,
        })
    }

    /// `is_named` is true if the user gave the login for this node or volume, whose disk may have moved there.
    async fn ssh(given: &str, is_named: bool, pass: &Pass, volume: &Imported) -> Result<Self> {
        let origin = &volume.record.origin;
        let advice = format!("pass --volumes-from {}=ssh:USER@HOST", volume.title());
        let lacks_host = |login: &str| login.is_empty() || login.ends_with('@');
        let login = format!("{given}{}", if lacks_host(given) { &origin.address } else { "" });
        ensure!(
            is_login(&login) && !lacks_host(&login),
            "the volume's machine has no known address: {advice}"
        );
        rsync::require().await?;
        let command = format!("{} {SSH_OPTIONS}", pass.flags.ssh_command.as_deref().unwrap_or("ssh"));
        let description = format!("{login}:{}", origin.path.display());
        let shell = Shell {
            access: Access::Ssh {
                command,
                login: login.clone(),
            },
            directory: origin.path.clone(),
        };
        let facts = shell
            .text("rsync --version >/dev/null || exit; pwd -P; cat /etc/machine-id 2>/dev/null; true")
            .await;
        let facts = facts.map_err(|error| {
            anyhow!("failed to read {description}: {error:#}; check that the machine has rsync, and that the user is root or may use sudo without a password")
        })?;
        let (resolved, machine_id) = facts.split_once('\n').unwrap_or((&facts, ""));
        let is_other = !machine_id.is_empty() && !origin.machine_id.is_empty() && machine_id != origin.machine_id;
        ensure!(
            !is_other || (is_named && !lacks_host(given)),
            "{login} has another machine ID than node {}: {advice}",
            origin.node
        );
        let is_mounted = is_mounted(&shell, Path::new(resolved)).await?;
        Ok(Self {
            shell,
            description,
            is_mounted,
            is_in_place: false,
        })
    }

    /// Returns the resolved directory, if it is on this machine.
    pub(crate) fn local_path(&self) -> Option<&Path> {
        matches!(self.shell.access, Access::Local).then_some(&self.shell.directory)
    }

    /// Refuses a copy that would erase an earlier copy, or fill the disk.
    pub(crate) async fn check(&mut self, staging: &Staging, meter: &mut Meter<'_>) -> Result<()> {
        let size = disk_usage(&self.shell).await?;
        let mut missing = size;
        if let Some(previous) = staging.previous() {
            ensure!(
                !has_entries(previous)? || !self.shell.text("ls -A | head -n 1").await?.is_empty(),
                "{self} is empty, unlike the earlier copy: check that its disk is mounted, or remove {}",
                previous.display()
            );
            missing = size.saturating_sub(disk_usage(&Shell::local(previous)).await?);
            let summary = Summary::of(previous)?;
            // A write in place would also reach names that the source no longer links.
            self.is_in_place = !summary.has_hard_links
                && require_space(&staging.root, missing.saturating_add(summary.largest_bytes)).is_err();
        }
        require_space(&staging.root, missing)?;
        meter.say(&format!("reading {self} ({})", bytes(size)));
        Ok(())
    }

    /// Brings the staged data up to date, and describes a difference that remains. The last pass compares checksums of
    /// all files.
    pub(crate) async fn copy(
        &self,
        staging: &Staging,
        is_last: bool,
        newest_change: &mut Option<String>,
        meter: &mut Meter<'_>,
    ) -> Result<Option<String>> {
        // rsync inherits this lock, because it outlives a command that is killed.
        let lock = File::create(staging.work.join("lock"))?;
        ensure!(
            !matches!(lock.try_lock(), Err(TryLockError::WouldBlock)),
            "the rsync of an interrupted pass still writes to {}: stop it or let it end, and repeat the command",
            staging.data.display()
        );
        let result = match self.shell.access {
            Access::Pod(_) => {
                Box::pin(tar::copy(
                    &self.shell,
                    &staging.work,
                    &staging.data,
                    newest_change,
                    meter,
                ))
                .await
            }
            _ => {
                let target = rsync::Target {
                    data: &staging.data,
                    lock: &lock,
                    is_in_place: self.is_in_place,
                };
                Box::pin(rsync::copy(&self.shell, &target, is_last, meter)).await
            }
        };
        // Closing is not enough while a forked child has the descriptor.
        let _ = lock.unlock();
        result
    }
}

/// Finds a volume in the directory `root` of a route. Unless the route names the volume, that is a mount or copy of any
/// directory above it, and the longest match wins.
pub(crate) fn local_directory(route: &Route, root: &Path, volume: &Imported) -> Result<PathBuf> {
    if route
        .subject
        .as_ref()
        .is_some_and(|name| is_called(&volume.object, name))
    {
        return Ok(root.to_owned());
    }
    let path = &volume.record.origin.path;
    let mut candidates =
        (1..path.iter().count()).map(|skipped| root.join(PathBuf::from_iter(path.iter().skip(skipped))));
    candidates.find(|candidate| candidate.is_dir()).with_context(|| {
        format!(
            "{} has no directory for {}: pass --volumes-from {}=DIR",
            root.display(),
            path.display(),
            volume.title()
        )
    })
}

async fn disk_usage(shell: &Shell) -> Result<u64> {
    // du fails if a file vanishes, but still prints the total.
    let text = shell.text("du -sk .; true").await?;
    let kib = text
        .split_whitespace()
        .next()
        .and_then(|number| number.parse::<u64>().ok());
    Ok(kib
        .context("failed to measure the volume with du")?
        .saturating_mul(1024))
}

/// Returns whether a container on another machine mounts a directory.
async fn is_mounted(shell: &Shell, path: &Path) -> Result<bool> {
    let script = "for table in /proc/self/mountinfo /proc/[0-9]*/mountinfo; do cat $table 2>/dev/null; echo; done";
    let (mut host, mut table, mut is_mounted) = (Vec::new(), Vec::new(), false);
    let exit = lines(shell.command(script), &mut |line| {
        match line {
            "" if host.is_empty() => host = std::mem::take(&mut table),
            "" => is_mounted |= container_mounts(&host, &std::mem::take(&mut table), path),
            _ => table.extend(mountinfo::parse(line.as_bytes())),
        }
        ensure!(table.len() < MOUNTS_MAX, "a mount table of the source is too long");
        Ok(())
    })
    .await?;
    exit.require(&[0]).map(|()| is_mounted)
}
