//! Controllers for the VolumeSnapshot API, for the built-in volume driver only.
//!
//! The work is split as in kubernetes-csi/external-snapshotter, with the same names, finalizers and annotations, so
//! that upstream's snapshot controller can take over at any moment.
//!
//! | Module | Upstream | While the user runs a snapshot controller |
//! |---|---|---|
//! | `snapshots`, `claims` | snapshot-controller | Writes nothing |
//! | `contents` | The sidecar csi-snapshotter | Unchanged |
//! | `schedules` | None | Unchanged |

mod api;
mod claims;
mod contents;
mod defaults;
mod external;
mod limits;
mod schedules;
mod snapshots;
mod source;
#[cfg(test)]
mod tests;

use engenho_controller_runtime::Manager;

pub use schedules::{ScheduleError, check_schedule};

/// The kinds of `snapshot.storage.k8s.io/v1`, as bundled kinds of the API server. A user's CRDs replace them.
pub const KINDS: &str = include_str!("kinds.yaml");

/// Adds the controllers.
pub fn add(manager: &mut Manager) {
    let context = manager.context().clone();
    manager.add_reconciler(defaults::Defaults::new(&context));
    manager.add_reconciler(snapshots::Snapshots::new(&context));
    manager.add_reconciler(claims::SourceProtection::new(&context));
    manager.add_reconciler(contents::Contents::new(&context));
    manager.add_reconciler(schedules::Schedules::new(&context));
}
