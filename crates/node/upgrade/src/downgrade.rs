//! Check of a binary that a package manager puts in place of a member's.

use std::path::Path;

use anyhow::Result;
use engenho_member::settings::minor_version;
use revoada::MembershipView;

use super::binary::Release;

/// Runs the binary at `path`, and fails unless it supports the format level and the Kubernetes version of the cluster.
pub async fn check_replacement(path: &Path, view: &MembershipView) -> Result<()> {
    let checked = Release::check(path, "the replacement", view.state().level(), minor_version(view));
    checked.await.map(drop)
}
