//! First start with a join secret: the wait for the other machines, and its report in the log and on the admin socket.

use std::sync::Arc;

use anyhow::{Result, bail};
use engenho_cli::join_secret::{UNKNOWN_SECRET_HINT, unknown_secret};
use engenho_host::data_dir::DataDir;
use engenho_member::os::{OsClock, OsEntropy};
use engenho_member::settings::{RequestedSettings, check_new_level};
use engenho_settings::config::RunConfig;
use engenho_settings::source::ConfigSource;
use foundation::failure::refused;
use foundation::finding::{Finding, Findings};
use foundation::task;
use revoada::member::{Arrival, Rendezvous};
use revoada::quic::QuicJoinDialer;
use revoada::{JoinDialer, Member, RequestedName};
use revoada_core::chain::Block;
use revoada_core::join_secret::JoinSecret;
use revoada_core::key::SecretKey;
use revoada_mesh::quic::JoinListener;
use revoada_mesh::{AddressSource, Identity, QuicMesh};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::VERSION;
use crate::cli::join_secret::{SecretSettings, load};
use crate::output::progress::Progress;

/// Maximum number of greetings that wait for an answer.
const GREETINGS_MAX: usize = 64;

/// The first start of a machine that has a join secret.
pub(super) struct FirstStart<'a> {
    pub config: &'a RunConfig,
    pub data_dir: &'a DataDir,
    pub key: &'a SecretKey,
    pub requested: &'a RequestedSettings,
    pub is_witness: bool,
    pub progress: &'a Arc<dyn Progress>,
}

impl FirstStart<'_> {
    /// Waits until this machine has joined, or must create the cluster. Returns `None` after `stop`.
    pub(crate) async fn wait(&self, settings: SecretSettings, stop: &CancellationToken) -> Result<Option<Arrival>> {
        let config = self.config;
        // Otherwise the founder would fail only after the others have chosen it.
        check_new_level(config.format_level).map_err(|error| refused(error.to_string()))?;
        super::bootstrap::check_founder_name(config)?;
        let describe = |reason: &str| format!("this machine is waiting to join a cluster: {reason}");
        let status = watch::Sender::new(describe(&format!("it is asking {}", settings.peers.join(", "))));
        let report = |reason: String| {
            let text = describe(&reason);
            if status.send_replace(text.clone()) != text {
                self.progress.step(&text);
            }
        };
        self.progress.step(&format!(
            "looking for the cluster of the join secret {} at {}",
            settings.secret.id().short(),
            settings.peers.join(", ")
        ));
        let rendezvous = self.rendezvous(settings);
        let listener = JoinListener::bind(&Identity::from_secret(self.key.expose_bytes()), config.mesh)?;
        let done = stop.child_token();
        let admin = engenho_admin::serve_waiting(&config.data_dir, status.subscribe(), done.clone()).await?;
        let admin = task::isolated("admin socket", admin).spawn();

        let (greetings, incoming) = mpsc::channel(GREETINGS_MAX);
        let check = |blocks: &[Block]| self.requested.check(blocks).err().map(|error| error.to_string());
        let waiting = rendezvous.run(&QuicJoinDialer, incoming, &OsClock, &OsEntropy, Some(&check), &report);
        let ended = tokio::select! {
            arrival = waiting => Some(arrival),
            () = listener.serve(greetings) => None,
            () = stop.cancelled() => None,
        };
        done.cancel();
        let _ = tokio::join!(admin, listener.close());
        let Some(arrival) = ended else {
            if !stop.is_cancelled() {
                bail!("the listener on {} was closed", config.mesh);
            }
            return Ok(None);
        };
        let arrival = arrival.map_err(|error| refused(error.to_string()))?;
        self.warn_about_name(&arrival);
        Ok(Some(arrival))
    }

    fn rendezvous(&self, settings: SecretSettings) -> Rendezvous {
        let name = RequestedName {
            name: self.config.name.clone(),
            is_explicit: self.config.name_is_explicit,
        };
        let (key, disk, dir) = (self.key.clone(), self.data_dir.disk(), self.config.data_dir.clone());
        let mut rendezvous = Rendezvous::new(settings.secret, settings.peers, key, name, disk, dir);
        rendezvous.contacts = Vec::from_iter(self.config.peers.iter().map(ToString::to_string));
        rendezvous.witness = self.is_witness;
        VERSION.clone_into(&mut rendezvous.version);
        rendezvous
    }

    fn warn_about_name(&self, arrival: &Arrival) {
        let wanted = &self.config.name;
        if let Arrival::Joined(joined) = arrival
            && joined.name != *wanted
        {
            tracing::warn!(
                "joined as {}, because the name {wanted} belongs to another member, and only an operator can tell \
                 whether its disk is gone; if this machine replaces it and the old disk is destroyed or still yours, run \
                 `engenho expel {wanted} --disk-is-safe`; with --name, a \
                 machine waits for its name instead",
                joined.name
            );
        }
    }
}

/// Returns the join secret of a machine that is a member already. It starts without one, so an error is only logged.
pub(super) fn settings_of_member(source: &ConfigSource) -> Option<SecretSettings> {
    let loaded = load(&source.join_secret, &source.effective)
        .inspect_err(|error| tracing::debug!(%error, "failed to load the join secret"));
    loaded.ok().flatten()
}

/// Records the secret in a cluster that was just created from it, and warns for as long as the cluster does not know it.
pub(super) async fn record(member: &Member, secret: &JoinSecret, findings: &Arc<Findings>) -> Result<()> {
    member.add_founding_secret(secret).await?;
    let (mut views, secret, findings) = (member.watch_membership_view(), secret.clone(), Arc::clone(findings));
    let watching = member.stop_token().run_until_cancelled_owned(async move {
        loop {
            let unknown = unknown_secret(&views.borrow_and_update(), &secret);
            let finding = unknown.map(|cause| Finding::warning("JoinSecretUnknown", cause, UNKNOWN_SECRET_HINT));
            findings.set("join secret", finding.clone());
            if finding.is_none() || views.changed().await.is_err() {
                return;
            }
        }
    });
    member.run(task::isolated("join secret check", async {
        watching.await.unwrap_or(())
    }));
    Ok(())
}

/// Gives the mesh the current addresses of the names in `--join-peers`, which containers change at each start. Once is
/// enough, because the machine that starts last resolves all others.
pub(super) fn resolve_peers(member: &Member, mesh: &Arc<QuicMesh>, peers: &[String]) {
    let mut names = peers.to_vec();
    names.retain(|peer| peer.parse::<std::net::SocketAddr>().is_err());
    for name in names {
        let (view, me, mesh) = (member.membership_view(), member.id(), Arc::clone(mesh));
        let resolving = member.stop_token().run_until_cancelled_owned(async move {
            let addresses = QuicJoinDialer.resolve(&name).await.unwrap_or_default();
            for replica in view.replicas().into_iter().filter(|replica| *replica != me) {
                for address in &addresses {
                    mesh.add_address(replica, *address, AddressSource::Given);
                }
            }
        });
        member.run(task::isolated("peer lookup", async { resolving.await.unwrap_or(()) }));
    }
}
