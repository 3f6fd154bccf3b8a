//! Restore of namespaces and objects in a running cluster.
//!
//! The command makes every write itself, through the Kubernetes API, so RBAC and admission apply to its user. It reads
//! the earlier objects from the history, or from a recovery point through the handler in `server/`.
//!
//! | part | path |
//! |---|---|
//! | the choice of the time, and the earlier objects | `source.rs` |
//! | the steps, and the rules for each kind | `plan/` |
//! | the reads and dry runs that complete a plan | `prepare.rs` |
//! | the order of the writes | `execute.rs` |
//! | the writes of one step | `writer.rs` |
//! | the record that lets a repeated command continue | `journal.rs` |

mod api;
mod execute;
mod journal;
mod kinds;
mod plan;
mod prepare;
mod server;
mod source;
mod stale_pods;
mod wire;
mod writer;

pub use self::api::Cluster;
pub use self::execute::Failed;
pub use self::plan::{Action, Step};
pub use self::prepare::{Request, Restore, Subject};
pub use self::server::{KitSource, install};
pub use self::source::Source;
pub use engenho_import_plan::RESUME_HINT;
