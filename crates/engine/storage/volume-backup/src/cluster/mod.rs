//! The cluster's side of volume backups: the kinds of `backup.engenho.io`, and the deadline of each claim's next backup.
//!
//! | Module | Runs on | Purpose |
//! |---|---|---|
//! | `admission`, `hook_admission`, `dispatch` | Every API server | Validation; a member's access to its task |
//! | `controller`, `planner` | The leader | Statuses, tasks and orders for the nodes, new Backups, each claim's [`Ledger`] and `turn`, and the `summary` |
//! | [`rounds`] | The leader | One backup of every claim for each recovery point |
//! | `report` | Every replica | Alarms from the stored ledgers. They need neither a leader nor a quorum |

mod admission;
mod controller;
mod dispatch;
mod hook_admission;
mod kept;
mod ledger;
mod objects;
mod planner;
mod report;
mod restoring;
mod roles;
pub mod rounds;
mod sources;
mod summary;
mod turn;
mod view;

use std::sync::Arc;

use engenho_apiserver::extension::Extensions;
use engenho_controller_runtime::Manager;

pub use self::ledger::Ledger;
pub use self::report::Report;
pub use self::sources::install_sources;
use crate::BackupConfig;

/// The API group of the kinds.
pub const GROUP: &str = "backup.engenho.io";
const API_VERSION: &str = "backup.engenho.io/v1alpha1";
/// The Node annotation that names the node's task, as `PLURAL.NAMESPACE.NAME.ID`. It grants nothing.
pub(crate) const TASK_ANNOTATION: &str = "engenho.io/backup-task";
/// The path below which a node gets its task, and puts the outcome.
pub(crate) const TASKS_PATH: &str = "/apis/backup.engenho.io/v1alpha1/tasks";

/// The user and the group of the control plane.
pub const CONTROLLER: (&str, &str) = ("system:engenho:control", "system:masters");

/// Returns whether the member with a name gets the credentials of its tasks, and needs no relay.
pub type GetsCredentials = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// Adds the kinds to an API server.
pub fn install(extensions: &mut Extensions, gets_credentials: GetsCredentials) {
    extensions.kinds.push(include_str!("kinds.yaml"));
    extensions.admitters.push(Arc::new(admission::Admission));
    extensions.admitters.push(Arc::new(hook_admission::HookAdmission));
    extensions.handlers.push(Arc::new(dispatch::Dispatch(gets_credentials)));
}

/// Adds the leader's controllers. Rounds need `points`, and a schedule that has them. Without `has_objects`, the
/// objects of `backup.engenho.io` are ignored.
pub fn add_controller(
    manager: &mut Manager,
    has_objects: bool,
    config: &BackupConfig,
    points: Option<Arc<dyn rounds::Points>>,
) {
    let schedule = config.schedule.as_ref().filter(|schedule| schedule.has_rounds);
    let destination = schedule.map(|schedule| schedule.repository.location.clone());
    let controller = controller::Controller::new(manager.context(), has_objects, destination);
    if let Some((schedule, points)) = schedule.zip(points) {
        let rules = rounds::plan::Rules {
            location: schedule.repository.location.clone(),
            interval_ms: schedule.interval.map(|interval| interval.as_millis() as u64),
            timeout_ms: config.timeout.as_millis() as u64,
        };
        let driver = rounds::Driver::new(manager.context(), rules, points, controller.views.subscribe());
        manager.add_reconciler(driver);
    }
    manager.add_reconciler(controller);
}
