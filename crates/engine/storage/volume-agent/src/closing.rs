//! Unstaged volumes whose devices are still to be closed.
//!
//! The kubelet does not repeat a successful unstage, and an open device keeps its volume from moving. An empty file
//! beside the data path's socket therefore carries each pending close over a restart of the member.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::Agent;

const SUFFIX: &str = ".unstaged";

fn path(agent: &Agent, name: &str) -> PathBuf {
    agent.options.directories.run.join(format!("{name}{SUFFIX}"))
}

/// Returns the closes that an earlier process left pending.
pub(crate) fn load(run: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(run).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(SUFFIX)?.to_owned()))
        .collect()
}

/// Leaves a close to the volume's worker.
pub(crate) fn insert(agent: &Agent, name: &str) -> Result<()> {
    agent
        .closing
        .send_if_modified(|closing| closing.insert(name.to_owned()));
    let path = path(agent, name);
    fs::write(&path, "").with_context(|| format!("failed to create {}", path.display()))
}

/// Forgets a pending close, if there is one.
pub(crate) fn remove(agent: &Agent, name: &str) -> Result<()> {
    let path = path(agent, name);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        removed => removed.with_context(|| format!("failed to remove {}", path.display()))?,
    }
    agent.closing.send_if_modified(|closing| closing.remove(name));
    Ok(())
}
