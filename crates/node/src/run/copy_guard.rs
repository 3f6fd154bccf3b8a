//! The reaction to a data directory that is a copy, at the start and while the member runs.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use engenho_host::copied::Stamp;
use engenho_host::data_dir::DataDir;
use foundation::finding::{Finding, Findings};
use revoada::{Member, MembershipView};
use revoada_core::consensus::Consensus as _;

/// Interval of the check for a VM that was resumed from a snapshot, and of the stamp's renewal after writes.
const INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the replica in a copied data directory closed.
pub(super) fn check(data_dir: &DataDir, view: &MembershipView, findings: &Findings) -> Result<()> {
    let stamp = Stamp::of(data_dir.path());
    if stamp.is_copy() && !goes_on_alone(view, findings) {
        let marked = revoada::mark_copied(&*data_dir.disk(), data_dir.path());
        marked.with_context(|| format!("failed to mark {} as a copy", data_dir.path().display()))?;
    }
    stamp.renew();
    Ok(())
}

/// Returns true, and tells the user, if no other member could have a later state.
fn goes_on_alone(view: &MembershipView, findings: &Findings) -> bool {
    let is_alone = view.members().len() == 1;
    if is_alone {
        let text = "this member started from a copy of its data directory, so the cluster has the state of that copy \
                    (a restart clears this warning)";
        findings.set(
            "copied data directory",
            [Finding::notice("DataDirectoryCopied", text, "")],
        );
    }
    is_alone
}

/// Repeats the check, and renews the stamp after writes. Never returns.
pub(super) async fn watch(member: Member, data_dir: PathBuf, findings: Arc<Findings>) {
    let mut stamped = None;
    let mut original = None;
    loop {
        member.tick(INTERVAL).await;
        let stamp = Stamp::of(&data_dir);
        let inputs = stamp.inputs();
        let checked = match inputs.is_some() && inputs == original {
            true => Ok((false, stamp)),
            false => tokio::task::spawn_blocking(move || (stamp.is_copy(), stamp)).await,
        };
        let Ok((is_copy, stamp)) = checked else {
            continue;
        };
        original = inputs.filter(|_| !is_copy);
        if is_copy && !goes_on_alone(&member.membership_view(), &findings) && member.mark_copied().await.is_err() {
            continue;
        }
        let applied = Some(member.consensus().status().applied);
        if std::mem::replace(&mut stamped, applied) != applied || is_copy {
            let _ = tokio::task::spawn_blocking(move || stamp.renew()).await;
        }
    }
}

/// Renews the stamp when the member stops, unless the next start must still find it a copy.
pub(super) fn finish(data_dir: &DataDir) {
    let stamp = Stamp::of(data_dir.path());
    if !stamp.is_copy() {
        stamp.renew();
    }
}
