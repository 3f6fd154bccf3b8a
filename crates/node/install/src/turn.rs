//! The wait for a voter's turn to restart, so that `install` or a new package on all machines at once keeps the quorum.

use std::path::Path;
use std::time::{Duration, Instant};

use engenho_admin::Client;
use engenho_cli::output::{CommandError, clean, note};
use foundation::failure::FailureKind;
use revoada::MembershipView;

use super::MemberSettings;
use super::data_check::load_view;
use super::readiness::DEFAULT_WAIT;

const POLL: Duration = Duration::from_millis(500);
/// Failures for this long are no election. The restart may be their repair, so it goes ahead.
const FAILURES_MAX: Duration = Duration::from_secs(15);

/// Returns whether turns are of use. With fewer voters, every restart interrupts the quorum.
pub(crate) fn can_keep_quorum(view: &MembershipView) -> bool {
    view.config().voters.len() >= 3
}

/// Waits for the turn, which the restarted member ends once it is ready. Returns a warning if there are no turns.
pub(crate) async fn take(
    data_dir: &Path,
    patience: Option<Duration>,
    member: &dyn MemberSettings,
) -> Result<Option<String>, CommandError> {
    wait(data_dir, patience, member).await.map_err(|reason| {
        CommandError::new(
            FailureKind::Refused,
            format!("the member needs a restart, but {reason}, so nothing was changed"),
            "see `engenho status`; to restart it anyway, pass --no-start and restart the service yourself",
        )
    })
}

/// Waits for the turn after a package has replaced the binary.
pub(crate) async fn take_for_package(
    data_dir: &Path,
    patience: Option<Duration>,
    member: &dyn MemberSettings,
) -> Result<(), CommandError> {
    let has_turns = load_view(data_dir)?.as_ref().is_some_and(can_keep_quorum);
    if !has_turns || Client::connect(data_dir).await.is_err() {
        return Ok(());
    }
    let warning = wait(data_dir, patience, member).await.map_err(|reason| {
        CommandError::new(
            FailureKind::Refused,
            format!("the member must not restart, because {reason}"),
            "see `engenho status`",
        )
    })?;
    if let Some(warning) = warning {
        note(&format!("warning: {}", clean(&warning)));
    }
    Ok(())
}

/// Fails with the reason that the turn was not granted.
async fn wait(
    data_dir: &Path,
    patience: Option<Duration>,
    member: &dyn MemberSettings,
) -> Result<Option<String>, String> {
    let client = Client::new(data_dir);
    let started = Instant::now();
    let (mut answered, mut shown) = (started, String::new());
    loop {
        match member.take_turn(&client).await {
            Ok(None) => return Ok(None),
            Ok(Some(reason)) if started.elapsed() >= patience.unwrap_or(DEFAULT_WAIT) => {
                return Err(reason);
            }
            Ok(Some(reason)) => {
                answered = Instant::now();
                if reason != shown {
                    note(&format!("waiting to restart the member: {}", clean(&reason)));
                    shown = reason;
                }
            }
            Err(error) if answered.elapsed() >= FAILURES_MAX => {
                return Ok(Some(format!(
                    "the member restarts without waiting for the other voters: {error}"
                )));
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL).await;
    }
}
