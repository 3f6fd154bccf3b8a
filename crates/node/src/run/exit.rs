//! The events that end a running member: a stop signal, `engenho leave`, a halt, an upgrade and a changed setting.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use engenho_admin_service::LeaveState;
use engenho_settings::restart::Restart;
use foundation::failure::{Failure, FailureKind, refused};
use revoada::Member;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::ExitReason;

/// Maximum time that a halted member waits for the result of its own leave.
const LEAVE_DEADLINE: Duration = Duration::from_secs(12);

/// Error of a member that has left, was expelled or is fenced. A restart cannot help it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Removed(#[source] Failure);

impl Removed {
    pub(super) fn error(message: String) -> anyhow::Error {
        let kind = FailureKind::Refused;
        Self(Failure { kind, message }).into()
    }
}

/// Waits for the member's end, alone or in a race with a start-up step.
pub(super) struct ExitSignals {
    member: Member,
    stop: CancellationToken,
    restart: CancellationToken,
    leave: Arc<LeaveState>,
    halted: watch::Receiver<Option<String>>,
}

impl ExitSignals {
    pub(crate) fn new(
        member: &Member,
        stop: CancellationToken,
        restart: CancellationToken,
        leave: Arc<LeaveState>,
    ) -> Self {
        let halted = member.watch_halted();
        Self {
            member: member.clone(),
            stop,
            restart,
            leave,
            halted,
        }
    }

    /// Returns the result of `step`, or the member's outcome as `Err` if it is stopped or halts first.
    pub(crate) async fn unless_stopped<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Result<ExitReason>> {
        tokio::select! {
            value = step => Ok(value),
            () = self.stop.cancelled() => Err(Ok(ExitReason::Stopped)),
            () = self.restart.cancelled() => Err(Err(Restart.into())),
            reason = halt_reason(&mut self.halted) => Err(after_halt(reason, &self.member, &self.leave).await),
        }
    }

    /// Like [`Self::unless_stopped`], but a completed leave also interrupts `step`.
    pub(crate) async fn unless_ended<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Result<ExitReason>> {
        tokio::select! {
            value = step => Ok(value),
            () = self.stop.cancelled() => Err(Ok(ExitReason::Stopped)),
            () = self.restart.cancelled() => Err(Err(Restart.into())),
            () = self.leave.left() => Err(Ok(ExitReason::Left)),
            reason = halt_reason(&mut self.halted) => Err(after_halt(reason, &self.member, &self.leave).await),
        }
    }

    /// Waits for the member's end. `upgrade` completes with the binary to restart into.
    pub(crate) async fn wait(&mut self, upgrade: impl Future<Output = PathBuf>) -> Result<ExitReason> {
        match self.unless_ended(upgrade).await {
            Ok(binary) => Ok(ExitReason::Upgrade(binary)),
            Err(ended) => ended,
        }
    }
}

/// A halt is an error, unless it results from this member's own leave.
async fn after_halt(reason: String, member: &Member, leave: &LeaveState) -> Result<ExitReason> {
    if leave.is_under_way() && tokio::time::timeout(LEAVE_DEADLINE, leave.left()).await.is_ok() {
        return Ok(ExitReason::Left);
    }
    if member.is_removed() {
        return Err(Removed::error(reason));
    }
    member.report_disk_before_exit().await;
    Err(refused(reason))
}

pub(super) async fn halt_reason(halted: &mut watch::Receiver<Option<String>>) -> String {
    match halted.wait_for(Option::is_some).await {
        Ok(reason) => reason.clone().unwrap_or_default(),
        Err(_) => std::future::pending().await,
    }
}
