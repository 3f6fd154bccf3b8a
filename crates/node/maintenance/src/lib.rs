//! `engenho drain`, `reboot` and `shutdown`. See docs/MAINTENANCE.md.
//!
//! A drain or a reboot is one record in the store (`record`), which any leader continues (`rollout`). The leader moves
//! the pods (`pods`), and gives orders to the member (`agent`), which runs the command and reboots its host (`host`).
//!
//! A `shutdown` must work without a quorum, so it has no record: every member goes through its stages by itself.

mod agent;
pub mod api;
mod command;
mod host;
mod objects;
mod pods;
mod record;
mod requests;
mod rollout;
mod shutdown;

use std::path::PathBuf;
use std::sync::Arc;

use engenho_admin::Handlers;
use engenho_apiserver::Identity;
use engenho_member::api::{ApiRouter, LocalApi, MeshApi, Stores};
use foundation::failure::{Failure, FailureKind};
use revoada::Member;
use revoada::calls::{CallTable, Deferred};
use tokio::sync::Notify;

pub use self::host::Host;

/// The user of this crate's API requests.
const USER: &str = "system:engenho:maintenance";

/// The parts of a member that maintenance needs.
pub struct MaintenanceSetup {
    /// The member.
    pub member: Member,
    /// The store, while the member has a replica.
    pub stores: Arc<Stores>,
    /// The local API server.
    pub local: Arc<LocalApi>,
    /// The member's pods, volumes and process.
    pub host: Arc<dyn Host>,
    /// The member's data directory.
    pub data_dir: PathBuf,
    /// Returns the reason why the named member must not go down now.
    pub obstacle: Box<dyn Fn(&str) -> Option<String> + Send + Sync>,
}

/// The maintenance service of one member. [`Maintenance::lead`] is its task.
pub struct Maintenance {
    member: Member,
    record: Arc<record::Record>,
    objects: objects::Objects,
    agent: Arc<agent::Agent>,
    obstacle: Box<dyn Fn(&str) -> Option<String> + Send + Sync>,
    /// Wakes the leader's task.
    changed: Notify,
}

impl Maintenance {
    /// Creates the service.
    pub fn new(setup: MaintenanceSetup) -> Self {
        let member = setup.member;
        let router = ApiRouter::new(setup.local, Arc::new(MeshApi::new(member.clone())));
        let user = Identity {
            user: USER.into(),
            groups: vec!["system:masters".into()],
            ..Identity::default()
        };
        let record = Arc::new(record::Record::new(member.clone(), setup.stores));
        Self {
            record: Arc::clone(&record),
            objects: objects::Objects::new(member.clone(), Arc::new(router).client(user)),
            agent: Arc::new(agent::Agent::new(member.clone(), setup.host, record, &setup.data_dir)),
            obstacle: setup.obstacle,
            changed: Notify::new(),
            member,
        }
    }

    /// Returns the handlers of the admin API's calls.
    pub fn handlers() -> Handlers<Self> {
        let mut handlers = Handlers::<Self>::default();
        requests::register(&mut handlers);
        shutdown::register(&mut handlers);
        handlers
    }

    /// Adds the handlers of the other members' calls.
    pub fn register_calls(table: &mut CallTable, service: &Deferred<Self>) {
        requests::register_calls(table, service);
        agent::register_calls(table, service);
    }
}

fn failure(kind: FailureKind, message: impl Into<String>) -> Failure {
    Failure {
        kind,
        message: message.into(),
    }
}

fn refused(message: impl Into<String>) -> Failure {
    failure(FailureKind::Refused, message)
}

/// Keeps the kind of a [`Failure`] that became an `anyhow` error.
fn failed(error: anyhow::Error) -> Failure {
    error
        .downcast()
        .unwrap_or_else(|error| failure(FailureKind::Failed, format!("{error:#}")))
}
