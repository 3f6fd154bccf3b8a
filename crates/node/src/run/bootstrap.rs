//! Cluster bootstrap of a starting member: resume in its cluster, create a new one, or join with a ticket or a join secret.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use engenho_host::data_dir::FOUNDING_FILE;
use engenho_member::keys::{ClusterKeys, KeyStore};
use engenho_member::os::{OsClock, OsEntropy};
use engenho_member::settings::{ClusterSettings, RequestedSettings};
use engenho_pki::CLOCK_MIN_MS;
use engenho_settings::config::{Mode, RunConfig};
use foundation::failure::{Failure, FailureKind, refused};
use foundation::{file, input};
use revoada::member::{Arrival, Departure, JoinCheck, JoinError, Joined};
use revoada::quic::{Invited, QuicJoinDialer, is_invitation};
use revoada::{JoinParams, MembershipView, RequestedName, Start};
use revoada_core::chain::{Block, Genesis};
use revoada_core::env::{Clock, Entropy};
use revoada_core::key::SecretKey;
use revoada_core::{Hash32, MemberId, format};
use revoada_mesh::Identity;
use revoada_mesh::quic::JoinListener;

use super::{Removed, VERSION};
use crate::output::progress::Progress;

/// File with the ID of the cluster that has admitted this directory's key. It covers a first start that fails before the
/// member file is written.
const ADMITTED_FILE: &str = "admitted";

/// The initial state of a member.
pub(crate) struct InitialState {
    pub name: String,
    pub known: MembershipView,
    pub start: Start,
    pub peers: Vec<(MemberId, Vec<SocketAddr>)>,
}

impl InitialState {
    fn admitted(joined: Joined, config: &RunConfig, progress: &dyn Progress) -> Result<Self> {
        let marker = config.data_dir.join(ADMITTED_FILE);
        file::replace(&marker, joined.membership.chain().cluster().short(), file::PRIVATE)
            .with_context(|| format!("failed to write {}", marker.display()))?;
        progress.step(&format!("admitted as {}", joined.name));
        Ok(Self {
            name: joined.name,
            known: joined.membership.clone(),
            start: Start::Continue(joined.membership),
            peers: joined.peers,
        })
    }

    /// Returns the settings to record if the cluster is being created, also after a crash during the first start.
    /// Otherwise checks that this binary and its flags fit the cluster.
    pub(crate) fn founding_settings(
        &self,
        config: &RunConfig,
        requested: &RequestedSettings,
    ) -> Result<Option<ClusterSettings>> {
        // The block of the format level comes first.
        let is_unfinished = self.known.chain().height() <= 1
            && self.known.members().len() == 1
            && config.data_dir.join(FOUNDING_FILE).exists();
        let settings = match self.known.version().index == 0 || is_unfinished {
            true => requested.for_new_cluster(config.format_level).map(Some),
            false => requested.check(self.known.state().blocks()).map(|()| None),
        };
        settings.map_err(|error| refused(error.to_string()))
    }
}

/// `arrival` is the result of the wait with a join secret, if there was one.
pub(crate) async fn bootstrap(
    config: &RunConfig,
    requested: &RequestedSettings,
    key: &SecretKey,
    stored: Option<(MembershipView, Option<String>)>,
    arrival: Option<Arrival>,
    key_store: &KeyStore,
    progress: &dyn Progress,
) -> Result<InitialState> {
    let me = key.member_id();
    if let Some((known, fenced)) = stored {
        if let Some(reason) = fenced {
            return Err(Removed::error(reason));
        }
        if let Some(departure) = Departure::load(&revoada_log::OsDisk, &config.data_dir, me, &known) {
            return Err(Removed::error(departure.message(&known)));
        }
        if let Mode::Join { ticket, .. } = &config.mode
            && ticket.cluster != known.chain().cluster()
        {
            return Err(refused(format!(
                "the data directory {} belongs to cluster {}, but the ticket is for cluster {}: choose another directory with --data-dir",
                config.data_dir.display(),
                known.chain().cluster().short(),
                ticket.cluster.short()
            )));
        }
        let standing = known.chain().standing(&me);
        let Some(admitted) = known.chain().member(&me) else {
            return Err(refused(format!(
                "this member is {standing} in cluster {}: run `engenho reset --archive`, which keeps volumes, and join with a new ticket",
                known.chain().cluster().short()
            )));
        };
        require_keys(&known, me, key_store)?;
        progress.step(&format!(
            "resuming as {} in cluster {}",
            admitted.name,
            known.chain().cluster().short()
        ));
        return Ok(InitialState {
            name: admitted.name.clone(),
            start: Start::Continue(known.clone()),
            known,
            peers: Vec::new(),
        });
    }
    let agreed = match arrival {
        Some(Arrival::Joined(joined)) => return InitialState::admitted(joined, config, progress),
        Some(Arrival::Found(genesis)) => Some(genesis),
        None => None,
    };
    match &config.mode {
        Mode::Up => {
            if let Ok(cluster) = input::read_to_string(config.data_dir.join(ADMITTED_FILE), input::KIB) {
                return Err(refused(format!(
                    "cluster {cluster} has admitted this machine, so it must not create another: run the join again, or \
                     `engenho reset --archive` to start afresh"
                )));
            }
            if OsClock.unix_ms() < CLOCK_MIN_MS {
                return Err(refused(format!(
                    "this machine's clock reads {}, so the cluster's CA would expire once the clock is corrected: set the clock first",
                    crate::output::rfc3339(OsClock.unix_ms())
                )));
            }
            requested
                .for_new_cluster(config.format_level)
                .map_err(|error| refused(error.to_string()))?;
            check_founder_name(config)?;
            let mut salt = [0; 32];
            OsEntropy.fill(&mut salt);
            let genesis = agreed.unwrap_or_else(|| Genesis {
                founder: me,
                founder_name: config.name.clone(),
                created_ms: OsClock.unix_ms(),
                salt: Hash32(salt),
            });
            let cluster = genesis.cluster_id();
            progress.step(&format!("creating cluster {}", cluster.short()));
            if key_store.keys().is_none() {
                key_store.save(ClusterKeys::generate(
                    &cluster.short(),
                    &config.service_cidr,
                    &config.pod_cidr,
                )?)?;
            }
            let marker = config.data_dir.join(FOUNDING_FILE);
            file::replace(&marker, "", file::PRIVATE)
                .with_context(|| format!("failed to write {}", marker.display()))?;
            let known = MembershipView::founding(&genesis)
                .map_err(|reason| anyhow::anyhow!("failed to create the cluster: {reason}"))?;
            Ok(InitialState {
                name: config.name.clone(),
                known,
                start: Start::Found(genesis),
                peers: Vec::new(),
            })
        }
        Mode::Join { ticket, witness } => {
            let intent = JoinParams {
                ticket: ticket.clone(),
                name: RequestedName {
                    name: config.name.clone(),
                    is_explicit: config.name_is_explicit,
                },
                witness: *witness,
                version: VERSION.to_owned(),
            };
            let check = |blocks: &[Block]| {
                older_cluster(blocks).or_else(|| requested.check(blocks).err().map(|error| error.to_string()))
            };
            let joined = Box::pin(join(config, key, intent, &check, progress)).await?;
            InitialState::admitted(joined, config, progress)
        }
    }
}

/// Returns the reason not to join a cluster that may have members of an older release. A joining member cannot ask them.
fn older_cluster(blocks: &[Block]) -> Option<String> {
    let level = format::level_of(blocks);
    (!format::has_base(level)).then(|| {
        format!(
            "it is at format level {level}, which admits members older than engenho 0.4.0, and this release runs beside \
             0.4.0 and later only: {}; then run `engenho upgrade finalize` there, and join again",
            format::UPGRADE_PATHS
        )
    })
}

/// Joins through the ticket's addresses and those of `--peer`, or waits for the call of an invitation's issuer.
async fn join(
    config: &RunConfig,
    key: &SecretKey,
    mut intent: JoinParams,
    check: JoinCheck<'_>,
    progress: &dyn Progress,
) -> Result<Joined> {
    let (cluster, is_invited) = (intent.ticket.cluster.short(), is_invitation(&intent.ticket));
    let joined = if is_invited {
        progress.step(&format!("waiting for cluster {cluster} to dial this machine"));
        let listener = JoinListener::bind(&Identity::from_secret(key.expose_bytes()), config.mesh)?;
        let invited = Invited::new(&listener, &intent.ticket);
        let joined = revoada::join(&invited, key, &intent, &OsClock, Some(check)).await;
        listener.close().await;
        joined
    } else {
        let addresses = &mut intent.ticket.addresses;
        for peer in config.peers.iter().map(ToString::to_string) {
            if !addresses.contains(&peer) {
                addresses.push(peer);
            }
        }
        progress.step(&format!("joining cluster {cluster} through {}", addresses.join(", ")));
        revoada::join(&QuicJoinDialer, key, &intent, &OsClock, Some(check)).await
    };
    let message = match joined {
        Ok(joined) => return Ok(joined),
        Err(JoinError::Unreachable { last, .. }) if is_invited => format!(
            "the ticket's issuer did not reach this machine ({last}): check that UDP port {} is open here, and \
             make a new ticket if this one was used or its issuer has restarted",
            config.mesh.port()
        ),
        Err(error @ JoinError::Unreachable { .. }) => format!(
            "{error}; check that the UDP port is open; across NAT, add a member's public address with \
             --peer ADDR:PORT, or let the cluster dial this machine with `engenho ticket --dial HOST`"
        ),
        Err(error) => return Err(refused(error.to_string())),
    };
    engenho_install::join_wait::record(&config.data_dir, &message);
    let kind = FailureKind::Failed;
    Err(Failure { kind, message }.into())
}

/// Refuses a name that the members of a new cluster's format level would reject.
pub(super) fn check_founder_name(config: &RunConfig) -> Result<()> {
    revoada_core::chain::check_name_level(&config.name, config.format_level).map_err(|_| {
        let level = config.format_level;
        refused(format!(
            "a member's name can have no dots at --format-level {level}: choose another --name, or omit that flag"
        ))
    })
}

/// Refuses to start the only replica if its copy of the cluster's keys is missing, because no other member can supply
/// them.
fn require_keys(known: &MembershipView, me: MemberId, key_store: &KeyStore) -> Result<()> {
    let is_witness = |id: &MemberId| known.chain().member(id).is_some_and(|member| member.witness);
    let holders: Vec<MemberId> = known.replicas().into_iter().filter(|id| !is_witness(id)).collect();
    ensure!(
        key_store.keys().is_some() || holders != [me],
        "{} is missing or damaged, and no other member has the cluster's keys: keep the data directory; \
         restore that file from a backup, or run `engenho snapshot restore` into a new directory",
        key_store.path().display()
    );
    Ok(())
}
