//! The store as etcd. A connection is served by this member's own replica, or passed on whole to another's; it ends with
//! that replica, and clients connect again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use engenho_apiserver::{Body, Connection, ServeOptions, body, serve_corked, serve_stream};
use engenho_etcd::{Cluster, ClusterMember, Etcd, EtcdOptions};
use engenho_store::{Store, StoreClient};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use http::{Request, Response};
use revoada::Member;
use revoada_core::{ClusterId, MemberId};
use revoada_mesh::StreamClass;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_util::sync::{CancellationToken, DropGuard};
use tower::ServiceExt;

use super::announce::Extra;
use super::api::{Local, MeshApi};

const MOVE_DEADLINE: Duration = Duration::from_secs(5);
/// How a connection of HTTP/2 begins.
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
        let (known, everyone) = (self.0.known(), self.0.watch_everyone().borrow().clone());
        let replicas = known
            .chain()
            .admitted()
            .iter()
            .filter(|(id, _)| known.config().contains(id));
        let members = replicas.map(|(id, admitted)| {
            let said = everyone
                .get(id)
                .map(|heard| heard.announcement.clone())
                .unwrap_or_default();
            ClusterMember {
                id: *id,
                name: admitted.name.clone(),
                peer_urls: said
                    .addresses
                    .iter()
                    .map(|address| format!("quic://{address}"))
                    .collect(),
                client_urls: Extra::of(&said).etcd.into_iter().collect(),
                votes: known.config().voters.contains(id),
            }
        });
        members.collect()
    }

    async fn move_leader(&self, to: MemberId) -> Result<(), String> {
        self.0.hand_over_leadership_to(Some(to), MOVE_DEADLINE).await
    }
}

/// The service of one replica.
#[derive(Clone)]
pub struct Service {
    etcd: Etcd,
    ended: CancellationToken,
}

impl Service {
    /// It ends, and its connections do, when the guard is dropped.
    pub fn start(member: &Member, store: Arc<Store>, options: EtcdOptions) -> (Self, DropGuard) {
        let client = StoreClient::new(store, member.consensus());
        let (etcd, commits) = Etcd::new(client, Arc::new(Replicas(member.clone())), options);
        let ended = member.stop_token().child_token();
        let commits = ended.clone().run_until_cancelled_owned(commits);
        member.spawn(async move { commits.await.unwrap_or_default() });
        (
            Self {
                etcd,
                ended: ended.clone(),
            },
            ended.drop_guard(),
        )
    }

    /// Serves somebody who may do everything.
    pub fn serve(self, connection: Box<dyn Connection>) -> BoxFuture<'static, Result<()>> {
        self.speak(connection).boxed()
    }

    async fn speak(self, connection: Box<dyn Connection>) -> Result<()> {
        let Self { etcd, ended } = self;
        // Watches never end by themselves.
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
            // Probes speak HTTP/1. This takes HTTP/2 too, if that came byte by byte.
            let service = ServiceExt::<Request<tonic::body::Body>>::map_request(etcd, |request: Request<Body>| {
                request.map(tonic::body::Body::new)
            })
            .map_response(|response: Response<tonic::body::Body>| response.map(body::boxed));
            serve_stream(connection, service, &options, ended)
        };
        serving.await.map_err(anyhow::Error::from_boxed)
    }
}

/// Leads connections to a replica.
#[derive(Clone)]
pub struct Entrance {
    /// This member.
    pub member: Member,
    /// Its own replica's servers.
    pub local: Arc<Local>,
    /// Knows who else has one.
    pub remote: Arc<MeshApi>,
}

impl Entrance {
    /// Serves a client that may do everything, here or through a member with a replica.
    pub fn lead(self, mut connection: Box<dyn Connection>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            if let Some(service) = self.local.etcd() {
                return service.serve(connection).await;
            }
            for peer in self.remote.candidates() {
                if let Ok(mut replica) = self.member.mesh().open(peer, StreamClass::Store).await {
                    tokio::io::copy_bidirectional(&mut connection, &mut replica).await?;
                    return Ok(());
                }
            }
            bail!("no member with a replica answers")
        })
    }
}
