//! The etcd v3 API of a member. A connection is served by the local replica, or proxied as a whole to another replica.
//! It closes when that replica closes, and clients reconnect.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use engenho_apiserver::{Body, Connection, ServeOptions, body, serve_corked, serve_stream};
use engenho_etcd::{Cluster, ClusterMember, Etcd, EtcdOptions};
use engenho_store::{Store, StoreClient};
use foundation::{Wait, task};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use http::{Request, Response};
use revoada::{Member, ReplicaPhase};
use revoada_core::{ClusterId, MemberId, Role};
use revoada_mesh::StreamClass;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_util::sync::{CancellationToken, DropGuard};
use tower::ServiceExt;

use super::announce::NodeAnnouncement;
use super::api::{LocalApi, MeshApi};

const MOVE_DEADLINE: Duration = Duration::from_secs(5);
/// Time for which a connection waits for the service of this member's own replica.
const STARTUP_DEADLINE: Duration = Duration::from_secs(10);
/// First bytes of the HTTP/2 connection preface.
const PREFACE: &[u8] = b"PRI";

struct Replicas(Member);

#[async_trait::async_trait]
impl Cluster for Replicas {
    fn id(&self) -> ClusterId {
        self.0.cluster()
    }

    fn me(&self) -> MemberId {
        self.0.id()
    }

    fn members(&self) -> Vec<ClusterMember> {
        let (view, peer_states) = (self.0.membership_view(), self.0.watch_peer_states().borrow().clone());
        let replicas = view
            .chain()
            .admitted()
            .iter()
            .filter(|(id, _)| view.config().contains(id));
        let members = replicas.map(|(id, admitted)| {
            let announcement = peer_states
                .get(id)
                .map(|peer_state| peer_state.announcement.clone())
                .unwrap_or_default();
            ClusterMember {
                id: *id,
                name: admitted.name.clone(),
                peer_urls: announcement
                    .addresses
                    .iter()
                    .map(|address| format!("quic://{address}"))
                    .collect(),
                client_urls: NodeAnnouncement::of(&announcement).etcd.into_iter().collect(),
                votes: view.config().voters.contains(id),
            }
        });
        members.collect()
    }

    async fn move_leader(&self, to: MemberId) -> Result<(), String> {
        self.0.hand_over_leadership_to(Some(to), MOVE_DEADLINE).await
    }
}

/// The etcd service of one replica.
#[derive(Clone)]
pub struct Service {
    etcd: Etcd,
    ended: CancellationToken,
}

impl Service {
    /// Starts the service. Dropping the guard stops it and closes its connections.
    pub fn start(member: &Member, store: Arc<Store>, options: EtcdOptions) -> (Self, DropGuard) {
        let client = StoreClient::new(store, member.consensus());
        let (etcd, commits) = Etcd::new(client, Arc::new(Replicas(member.clone())), options);
        let ended = member.stop_token().child_token();
        let commits = ended.clone().run_until_cancelled_owned(commits);
        member.run(task::critical("etcd commit loop", async move {
            commits.await.unwrap_or_default()
        }));
        (
            Self {
                etcd,
                ended: ended.clone(),
            },
            ended.drop_guard(),
        )
    }

    /// Serves a connection with full access. The caller must have authenticated the client.
    pub fn serve(self, connection: Box<dyn Connection>) -> BoxFuture<'static, Result<()>> {
        self.serve_connection(connection).boxed()
    }

    async fn serve_connection(self, connection: Box<dyn Connection>) -> Result<()> {
        let Self { etcd, ended } = self;
        // Do not drain: watches never finish.
        let options = ServeOptions {
            drain_timeout: Duration::ZERO,
            ..ServeOptions::default()
        };
        let mut connection = BufReader::with_capacity(PREFACE.len(), connection);
        let serving = if tokio::time::timeout(options.head_timeout, connection.fill_buf()).await?? == PREFACE {
            serve_corked(Box::new(connection), &options, |stream| {
                etcd.serve(stream, ended).err_into().boxed()
            })
        } else {
            // Health probes use HTTP/1. This path also handles HTTP/2 whose preface arrived in pieces.
            let service = ServiceExt::<Request<tonic::body::Body>>::map_request(etcd, |request: Request<Body>| {
                request.map(tonic::body::Body::new)
            })
            .map_response(|response: Response<tonic::body::Body>| response.map(body::boxed));
            serve_stream(connection, service, &options, ended)
        };
        serving.await.map_err(anyhow::Error::from_boxed)
    }
}

/// Proxy of etcd connections to the local or a remote replica.
#[derive(Clone)]
pub struct EtcdProxy {
    /// This member.
    pub member: Member,
    /// The local replica's servers.
    pub local: Arc<LocalApi>,
    /// Source of the other replicas.
    pub remote: Arc<MeshApi>,
}

impl EtcdProxy {
    /// Serves a connection with full access, locally or through another replica. The caller must have authenticated the
    /// client.
    pub fn serve(self, mut connection: Box<dyn Connection>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let state = || {
                let phase = *self.member.watch_phase().borrow();
                (self.member.membership_view().role(&self.member.id()), phase)
            };
            if let Some(service) = own_service(|| self.local.etcd(), state).await {
                return service.serve(connection).await;
            }
            for peer in self.remote.candidates() {
                if let Ok(mut replica) = self.member.mesh().open(peer, StreamClass::Store).await {
                    tokio::io::copy_bidirectional(&mut connection, &mut replica).await?;
                    return Ok(());
                }
            }
            bail!("no member with a replica is reachable")
        })
    }
}

/// Returns this member's service, and waits for that of a replica that is starting. A proxied connection would stay with
/// the other replica for good, so this endpoint would report two member IDs, and revisions that go backwards.
async fn own_service<S>(
    service: impl Fn() -> Option<S>,
    state: impl Fn() -> (Option<Role>, ReplicaPhase),
) -> Option<S> {
    let is_expected = || {
        matches!(
            state(),
            (
                Some(Role::Voter | Role::Standby),
                ReplicaPhase::Opening | ReplicaPhase::Ready
            )
        )
    };
    let wait = Wait::new("the local etcd service", STARTUP_DEADLINE);
    wait.until_true(|| service().is_some() || !is_expected()).await.ok()?;
    service()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_voter_or_standby_with_an_open_replica_waits_for_its_own_service() {
        for (role, phase, starts_after_s, expected) in [
            (Role::Voter, ReplicaPhase::Opening, 3, (true, 3)),
            (Role::Voter, ReplicaPhase::Ready, 60, (false, 10)),
            (Role::Voter, ReplicaPhase::None, 3, (false, 0)),
            (Role::Standby, ReplicaPhase::Ready, 0, (true, 0)),
            (Role::Standby, ReplicaPhase::Opening, 3, (true, 3)),
            (Role::Worker, ReplicaPhase::Opening, 3, (false, 0)),
            (Role::Witness, ReplicaPhase::Ready, 3, (false, 0)),
        ] {
            let started = tokio::time::Instant::now();
            let service = || (started.elapsed().as_secs() >= starts_after_s).then_some(());
            let found = own_service(service, || (Some(role), phase)).await;
            assert_eq!(
                (found.is_some(), started.elapsed().as_secs()),
                expected,
                "{role:?} {phase:?}"
            );
        }
    }
}
