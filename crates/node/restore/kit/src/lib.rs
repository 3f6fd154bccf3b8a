//! Restore of a whole cluster on a new machine, from a kit.
//!
//! The command restores the point's snapshot, and leaves a pending restore in the data directory. The member that starts
//! there adapts the objects before any controller or pod runs, and records the remaining work in the store. From then on
//! each replica restores the claims and images that are still missing, and the leader ends the restore.
//!
//! | module | job |
//! |---|---|
//! | `command` | the command's plan, and its execution |
//! | `pending` | the files from which the first member learns of the restore |
//! | `record` | the replicated state: one record, and one key for each unfinished claim or image |
//! | `plan` | pure decisions: the changes to the restored objects, and the take-over of the repository |
//! | `findings` | the progress in `engenho status` |
//! | `member` | the member's steps |

mod command;
mod findings;
mod member;
mod pending;
mod plan;
mod record;

pub use self::command::{Plan, Restored};
pub use self::member::{Gates, Restorer};
pub use self::record::backups_paused_since_ms;
