//! The components of a running member. Each holds its own state, and its `start` spawns its tasks.

pub(crate) mod addons;
mod admin_socket;
mod api_listener;
pub(crate) mod attestation;
mod backup_host;
mod control_plane;
mod credentials;
pub(crate) mod disk_space;
pub(crate) mod drill;
mod endpoint;
pub(crate) mod housekeeping;
pub(crate) mod machine;
mod maintenance;
pub(crate) mod no_quorum;
pub(crate) mod notify;
mod pods;
pub(crate) mod points;
mod readiness;
pub(crate) mod restore;
mod scanned_files;
pub(crate) mod traffic;

use std::sync::Arc;

use engenho_host::data_dir::DataDir;
use engenho_member::api::Stores;
use engenho_member::keys::KeyStore;
use engenho_pods::KubeletSlot;
use engenho_settings::Settings;
use engenho_settings::config::RunConfig;
use foundation::finding::Findings;
use foundation::paths::Paths;
use futures_util::future::BoxFuture;
use revoada::Member;
use tokio_util::sync::CancellationToken;

use super::host::HostMonitor;
use crate::output::progress::Progress;

pub(crate) use self::admin_socket::AdminSocket;
pub(crate) use self::api_listener::ApiListener;
pub(crate) use self::backup_host::start_backup_relay;
pub(crate) use self::control_plane::{ControlPlane, ReloadableConfig, version_info};
pub(crate) use self::credentials::{Credentials, ServingIdentity};
pub(crate) use self::endpoint::Endpoint;
pub(crate) use self::maintenance::Maintenance;
pub(crate) use self::pods::Pods;
pub(crate) use self::readiness::Readiness;

/// The state that exists before any component starts, and that all of them share.
pub(crate) struct Context<'a> {
    pub config: &'a RunConfig,
    pub data_dir: &'a DataDir,
    /// The member's name in the chain, which may differ from the configured one.
    pub name: &'a str,
    pub is_witness: bool,
    pub member: Member,
    pub host: Arc<HostMonitor>,
    pub paths: Paths,
    pub key_store: Arc<KeyStore>,
    pub stores: Arc<Stores>,
    pub history: Arc<engenho_history::History>,
    pub kubelet: Arc<KubeletSlot>,
    pub findings: Arc<Findings>,
    pub settings: Arc<Settings>,
    pub progress: Arc<dyn Progress>,
    /// Cancelled to stop the components.
    pub ending: CancellationToken,
}

impl Context<'_> {
    /// Spawns a supervised task that is dropped when the components stop.
    pub(crate) fn supervise(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let task = self.ending.clone().run_until_cancelled_owned(task);
        self.member.supervise(name, async move { task.await.unwrap_or(()) });
    }
}
