//! The audit log of `--audit-log-path`: one plain file, which is rotated as upstream's is.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_apiserver::{AuditLog, AuditPolicy};
use engenho_cli::output::rfc3339;
use engenho_member::os::OsClock;
use foundation::input::MIB;
use revoada_core::env::Clock as _;

use super::credentials::load;
use crate::flags::{Flags, invalid};

/// Opens the audit log, if the flags name both a policy and a file.
pub(super) fn open(flags: &Flags) -> Result<Option<Arc<AuditLog>>> {
    let (policy, path) = match (flags.path("audit-policy-file"), flags.path("audit-log-path")) {
        (Some(policy), Some(path)) => (policy, path),
        (None, None) => return Ok(None),
        _ => {
            tracing::warn!("no request is audited without both --audit-policy-file and --audit-log-path");
            return Ok(None);
        }
    };
    if let Some(mode) = flags
        .text("audit-log-mode")
        .filter(|mode| !matches!(*mode, "blocking" | "batch"))
    {
        return Err(invalid("audit-log-mode", mode, &"expected blocking or batch"));
    }
    let policy = load("audit-policy-file", &policy, |text| Ok(AuditPolicy::parse(&text)?))?;
    if path.as_os_str() == "-" {
        return Ok(Some(AuditLog::blocking(policy, Box::new(io::stdout()))));
    }
    let limit = |name| {
        flags
            .parsed::<u32>(name)
            .map(|limit| limit.filter(|limit| *limit > 0).map(u64::from))
    };
    let failed = || format!("failed to open {}; check --audit-log-path", path.display());
    let log = RotatedFile {
        bytes_max: limit("audit-log-maxsize")?.unwrap_or(100) * MIB,
        backups_max: limit("audit-log-maxbackup")?,
        age_max: limit("audit-log-maxage")?.map(|days| Duration::from_secs(days * 24 * 3600)),
        file: append(&path).with_context(failed)?,
        path: std::path::absolute(&path).with_context(failed)?,
    };
    Ok(Some(AuditLog::blocking(policy, Box::new(log))))
}

fn append(path: &Path) -> io::Result<File> {
    path.parent().map(std::fs::create_dir_all).transpose()?;
    File::options().create(true).append(true).mode(0o600).open(path)
}

struct RotatedFile {
    path: PathBuf,
    file: File,
    bytes_max: u64,
    backups_max: Option<u64>,
    age_max: Option<Duration>,
}

impl RotatedFile {
    /// Renames `NAME.EXT` to `NAME-TIME.EXT`, and removes such files beyond the limits.
    fn rotate(&mut self) -> io::Result<()> {
        let start = format!("{}-", self.path.file_stem().unwrap_or_default().display());
        let end = self
            .path
            .extension()
            .map(|end| format!(".{}", end.display()))
            .unwrap_or_default();
        let now_ms = OsClock.unix_ms();
        let seconds: String = rfc3339(now_ms).replace(':', "-").chars().take(19).collect();
        let time = format!("{seconds}.{:03}", now_ms % 1000);
        std::fs::rename(&self.path, self.path.with_file_name(format!("{start}{time}{end}")))?;
        self.file = append(&self.path)?;
        let shape = |time: &str| time.replace(|c: char| c.is_ascii_digit(), "0");
        let mut backups = std::collections::BTreeSet::new();
        for entry in std::fs::read_dir(self.path.with_file_name("."))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let middle = name.strip_prefix(&start).and_then(|rest| rest.strip_suffix(&end));
            if middle.is_some_and(|middle| shape(middle) == shape(&time)) {
                backups.insert(self.path.with_file_name(name));
            }
        }
        for (newer, backup) in (0_u64..).zip(backups.iter().rev()) {
            let age = backup.metadata()?.modified()?.elapsed().unwrap_or_default();
            if self.backups_max.is_some_and(|max| newer >= max) || self.age_max.is_some_and(|max| age > max) {
                std::fs::remove_file(backup)?;
            }
        }
        Ok(())
    }
}

impl Write for RotatedFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let size = self.file.metadata()?.len();
        if size > 0 && size + line.len() as u64 > self.bytes_max {
            self.rotate()?;
        }
        self.file.write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
