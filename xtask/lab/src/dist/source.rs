//! The commit and the time that a build embeds.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::first_line;

/// Commit that a binary reports if it was built without git.
pub(super) const UNKNOWN_COMMIT: &str = "unknown";
/// 1980-01-01, the time of files that have no other. tar warns about the time 0.
pub(super) const FIXED_EPOCH: u64 = 315_532_800;

pub(super) struct Source {
    /// Ends with `-dirty` if tracked files were changed.
    pub commit: String,
    /// Seconds since 1970.
    pub epoch: u64,
}

impl Source {
    /// Describes a checkout. `ENGENHO_COMMIT` and `SOURCE_DATE_EPOCH` come first, for sources without git.
    pub(super) fn of(checkout: &Path) -> Result<Self> {
        // Without this test, git would describe a repository that merely contains the sources.
        let has_git = checkout.join(".git").exists();
        let git = |arguments: &[&str]| first_line(Command::new("git").arg("-C").arg(checkout).args(arguments));
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let commit = match variable("ENGENHO_COMMIT") {
            Some(commit) => commit,
            None if !has_git => UNKNOWN_COMMIT.to_owned(),
            None if git(&["status", "--porcelain", "--untracked-files=no"])?.is_empty() => git(&["rev-parse", "HEAD"])?,
            None => {
                eprintln!("warning: the checkout has uncommitted changes, so nobody else can reproduce this build");
                git(&["rev-parse", "HEAD"])? + "-dirty"
            }
        };
        let epoch = match variable("SOURCE_DATE_EPOCH") {
            Some(epoch) => epoch,
            None if has_git => git(&["log", "-1", "--no-show-signature", "--format=%ct"])?,
            None => FIXED_EPOCH.to_string(),
        };
        let seconds = epoch.parse::<u32>();
        let epoch = seconds.with_context(|| format!("SOURCE_DATE_EPOCH must be seconds since 1970, not `{epoch}`"))?;
        Ok(Self {
            commit,
            epoch: epoch.into(),
        })
    }
}
