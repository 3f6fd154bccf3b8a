//! The state of a named cluster, as its locks and its members show it now.

use std::path::PathBuf;

use serde::Serialize;

use super::super::cluster_dir::{self, CleanupLock, Phase};
use super::super::readiness::Readiness;
use super::store::{Named, Record};

/// The description of a cluster in the output of commands.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Description {
    pub name: String,
    /// `starting`, `running`, `degraded`, `stopping`, `stopped` or `failed`.
    pub state: &'static str,
    /// The cause of the states `degraded` and `failed`.
    pub reason: Option<String>,
    pub members: usize,
    pub pods: bool,
    pub server: Option<String>,
    pub context: String,
    pub kubeconfig: Option<PathBuf>,
    pub dir: PathBuf,
    /// The PID of the supervisor.
    pub pid: Option<i32>,
    pub saves: Vec<String>,
}

/// Checks a cluster that has been ready before.
pub(super) async fn check(cluster: &Named, record: &Record) -> anyhow::Result<()> {
    let readiness = Readiness {
        dir: &cluster.dir,
        settings: &record.settings,
        has_pods: record.pods_disabled.is_none(),
        is_new: false,
    };
    Box::pin(readiness.check()).await
}

/// Describes a cluster. `is_checked` says that the caller has just seen it ready.
pub(super) async fn describe(cluster: &Named, is_checked: bool) -> Description {
    let (supervisor, run) = (
        cluster_dir::supervisor(&cluster.dir),
        cluster_dir::last_run(&cluster.dir),
    );
    let record = cluster.record();
    let failed = |reason: &str| ("failed", Some(reason.to_owned()));
    let (state, reason) = match (&record, &run) {
        (Err(error), _) => failed(&format!("{error:#}")),
        (Ok(record), run) if supervisor.is_some() => match run.as_ref().map(|run| run.phase).unwrap_or_default() {
            Phase::Starting => ("starting", None),
            Phase::Stopping => ("stopping", None),
            Phase::Running if is_checked => ("running", None),
            Phase::Running => match check(cluster, record).await {
                Ok(()) => ("running", None),
                Err(error) => ("degraded", Some(format!("{error:#}"))),
            },
        },
        _ if CleanupLock::is_held(&cluster.dir) => ("stopping", None),
        (_, Some(run)) if foundation::boot::id().is_ok_and(|id| id == run.boot_id) => {
            failed("its cleanup did not finish, so pods may still run; stop, start or delete it")
        }
        (Ok(record), _) if !record.is_created && cluster.is_locked() => ("starting", None),
        (Ok(record), _) if !record.is_created => failed("it has never been ready"),
        _ => ("stopped", None),
    };
    let created = record.as_ref().ok().filter(|record| record.is_created);
    let port = created.and_then(|record| record.api_port);
    Description {
        name: cluster.name.clone(),
        state,
        reason,
        members: record.as_ref().map_or(0, |record| record.settings.members().len()),
        pods: created.is_some_and(|record| record.pods_disabled.is_none()),
        server: port.map(|port| format!("https://127.0.0.1:{port}")),
        context: cluster.context(),
        kubeconfig: created.map(|_| cluster.kubeconfig()),
        dir: cluster.dir.clone(),
        pid: supervisor
            .and_then(|lock| lock.pid)
            .map(|pid| pid.as_raw_nonzero().get()),
        saves: super::saves::names(cluster),
    }
}
