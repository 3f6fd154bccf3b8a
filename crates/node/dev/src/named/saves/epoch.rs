//! Preparation of copied members, so that each start from the copy begins a new epoch.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use engenho_host::identity::latest_epoch;
use revoada::MembershipView;
use revoada_log::OsDisk;

use super::super::super::cluster_dir;
use super::super::super::process::RECOVERY_FILE;

/// Voters with which each of them can be rebuilt from the others.
const REBUILDING_VOTERS_MIN: usize = 3;

/// Makes the member in `dir` that has every committed entry recover at its next start, and keep all others admitted.
pub(super) async fn prepare(dir: &Path) -> Result<()> {
    let mut replicas = Vec::new();
    for member in cluster_dir::members(dir) {
        if let Some(epoch) = latest_epoch(&member) {
            let end = revoada::backup::read_log_end(Arc::new(OsDisk), &member, epoch).await;
            replicas.push((member, epoch, end));
        }
    }
    // A restore that has not started yet begins an epoch by itself, and may have members to fence.
    if replicas.iter().any(|(member, ..)| member.join(RECOVERY_FILE).exists()) {
        return Ok(());
    }
    // A learner that has not got its snapshot has no state yet.
    let readable = replicas
        .iter()
        .filter_map(|(member, epoch, read)| Some((member, epoch, read.as_ref().ok()?)));
    let best = readable.max_by_key(|(member, epoch, (end, view))| (**epoch, votes(view, member), *end));
    let (survivor, _, (_, view)) = best.with_context(|| {
        let error = replicas.iter().find_map(|(.., read)| read.as_ref().err());
        error.map_or_else(|| "no member has a replica".to_owned(), ToString::to_string)
    })?;
    revoada::backup::fence(&OsDisk, survivor, view, &[]).context("failed to plan the new epoch")?;
    // Members with their logs must wait for the survivor, or they would regain their old quorum. The others need not.
    let can_be_rebuilt = |member: &Path| view.config().voters.len() >= REBUILDING_VOTERS_MIN || !votes(view, member);
    for (member, ..) in &replicas {
        if member != survivor && can_be_rebuilt(member) {
            std::fs::remove_dir_all(member.join("raft")).context("failed to remove a copied replica")?;
        }
    }
    Ok(())
}

fn votes(view: &MembershipView, data_dir: &Path) -> bool {
    let mut voters = view.config().voters.iter().filter_map(|id| view.chain().member(id));
    voters.any(|voter| data_dir.ends_with(&voter.name))
}
