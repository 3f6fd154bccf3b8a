//! Rendezvous of the machines that share a join secret: each waits until it can join their cluster, or may create it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use foundation::Backoff;
use futures_util::future::{LocalBoxFuture, join_all};
use revoada_core::chain::Genesis;
use revoada_core::env::{Clock, Entropy};
use revoada_core::join_secret::{self, JoinSecret};
use revoada_core::key::SecretKey;
use revoada_core::ticket::Ticket;
use revoada_core::{Class, ClusterId, Hash32, MemberId};
use revoada_log::Disk;
use revoada_mesh::IncomingJoin;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::greeting::{Answer, Promise, Waiter, greet};
use super::holder::Ends;
use super::promise::PromiseFile;
use super::{JoinCheck, JoinDialer, JoinParams, Joined, RequestedName, founding, join_as_holder, peer_of};
use crate::rpc::{JoinPeer, PeerStream, join_server, pb};

const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A machine that has a join secret and no cluster.
pub struct Rendezvous {
    /// Further addresses at which a member may answer. They have no say in the creation of the cluster.
    pub contacts: Vec<String>,
    /// True to join as a witness, which never creates the cluster.
    pub witness: bool,
    /// Software version.
    pub version: String,
    secret: JoinSecret,
    key: SecretKey,
    name: RequestedName,
    /// Sorted and without duplicates, so that the order of a list does not matter.
    peers: Vec<String>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

/// The end of a rendezvous.
#[derive(Debug)]
pub enum Arrival {
    /// This machine must create the cluster, and then call [`Member::add_founding_secret`](crate::Member::add_founding_secret).
    Found(Genesis),
    /// This machine was admitted.
    Joined(Joined),
}

/// An error that waiting does not mend.
#[derive(Debug, thiserror::Error)]
pub enum RendezvousError {
    /// The cluster has revoked the secret.
    #[error(
        "cluster {} has revoked the join secret {}: use a ticket, or a new secret that `engenho join-secret add` has added",
        cluster.short(),
        secret.short()
    )]
    Revoked {
        /// The cluster.
        cluster: ClusterId,
        /// The secret's id.
        secret: Hash32,
    },
    /// The promise file cannot be read or written.
    #[error("failed to use {}: {cause}; check the disk, or join with a ticket", path.display())]
    Promise {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        cause: io::Error,
    },
}

/// The result of one round of greetings.
enum Round {
    Arrived(Box<Arrival>),
    Waiting(String),
}

impl Rendezvous {
    /// `peers` has the `host:port` of each machine that must consent to a new cluster. `dir` is the data directory.
    pub fn new(
        secret: JoinSecret,
        mut peers: Vec<String>,
        key: SecretKey,
        name: RequestedName,
        disk: Arc<dyn Disk>,
        dir: PathBuf,
    ) -> Self {
        peers.sort();
        peers.dedup();
        Self {
            contacts: Vec::new(),
            witness: false,
            version: String::new(),
            secret,
            key,
            name,
            peers,
            disk,
            dir,
        }
    }

    /// Waits without a limit, and answers the `incoming` greetings. `report` gets the reason after each round.
    pub fn run<'a>(
        &'a self,
        dialer: &'a dyn JoinDialer,
        mut incoming: mpsc::Receiver<IncomingJoin>,
        clock: &'a dyn Clock,
        entropy: &'a dyn Entropy,
        check: Option<JoinCheck<'a>>,
        report: &'a (dyn Fn(String) + Sync),
    ) -> LocalBoxFuture<'a, Result<Arrival, RendezvousError>> {
        Box::pin(async move {
            let service = self.service(entropy)?;
            let stop = CancellationToken::new();
            let _stopping = stop.clone().drop_guard();
            let (streams, server) = join_server(service.clone(), stop);
            server.spawn();
            let serving = async {
                while let Some(IncomingJoin { peer, remote, stream }) = incoming.recv().await {
                    let peer = JoinPeer { member: peer, remote };
                    // If the queue is full, the caller greets again.
                    let _ = streams.try_send(PeerStream::new(stream, peer));
                }
                std::future::pending::<Result<Arrival, RendezvousError>>().await
            };
            let waiting = async {
                let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
                loop {
                    match self.round(&service, dialer, clock, check).await {
                        Ok(Round::Arrived(arrival)) => return Ok(*arrival),
                        Ok(Round::Waiting(reason)) => report(reason),
                        Err(error) => return Err(error),
                    }
                    tokio::time::sleep(backoff.next_delay()).await;
                }
            };
            tokio::select! {
                ended = serving => ended,
                ended = waiting => ended,
            }
        })
    }

    fn service(&self, entropy: &dyn Entropy) -> Result<WaitingService, RendezvousError> {
        let promise = PromiseFile::open(Arc::clone(&self.disk), PromiseFile::path(&self.dir, self.secret.id()));
        let mut instance = [0; 8];
        entropy.fill(&mut instance);
        Ok(WaitingService {
            secret: self.secret.clone(),
            promise: Arc::new(promise.map_err(|cause| self.promise_error(cause))?),
            me: Waiter {
                key: self.key.member_id(),
                instance: u64::from_le_bytes(instance),
                peers: self.peers.clone(),
                is_witness: self.witness,
                promise: None,
            },
        })
    }

    fn promise_error(&self, cause: io::Error) -> RendezvousError {
        let path = PromiseFile::path(&self.dir, self.secret.id());
        RendezvousError::Promise { path, cause }
    }

    async fn greet_all(&self, dialer: &dyn JoinDialer, addresses: &[String], promise_for: &[String]) -> Vec<Answer> {
        let mut greetings = Vec::new();
        for address in addresses {
            greetings.push(greet(dialer, &self.key, &self.secret, address, promise_for));
        }
        join_all(greetings).await
    }

    async fn round(
        &self,
        service: &WaitingService,
        dialer: &dyn JoinDialer,
        clock: &dyn Clock,
        check: Option<JoinCheck<'_>>,
    ) -> Result<Round, RendezvousError> {
        let addresses = [&self.peers[..], &self.contacts[..]].concat();
        let answers = self.greet_all(dialer, &addresses, &[]).await;
        let mut members: Vec<(String, ClusterId, bool)> = Vec::new();
        for (address, answer) in addresses.iter().zip(&answers) {
            if let Answer::Member { cluster, is_revoked } = answer {
                members.push((address.clone(), *cluster, *is_revoked));
            }
        }
        if let Some((address, cluster, _)) = members.first().cloned() {
            let made = service.promise.make(Promise::Cluster(cluster)).await;
            made.map_err(|cause| self.promise_error(cause))?;
            if let Some((other, second, _)) = members.iter().find(|member| member.1 != cluster) {
                return Ok(Round::Waiting(format!(
                    "{address} is in cluster {}, but {other} is in cluster {}, and both know the join secret (list the \
                     machines of only one)",
                    cluster.short(),
                    second.short()
                )));
            }
            if members.iter().any(|member| member.2) {
                let secret = self.secret.id();
                return Err(RendezvousError::Revoked { cluster, secret });
            }
            let params = self.join_params(cluster, members.into_iter().map(|member| member.0).collect());
            let joined = join_as_holder(dialer, &self.key, &params, Some(&self.secret), clock, check).await;
            return Ok(match joined {
                Ok(joined) => Round::Arrived(Box::new(Arrival::Joined(joined))),
                Err(error) => Round::Waiting(format!("failed to join cluster {}: {error}", cluster.short())),
            });
        }
        let (me, answers) = (&service.me, &answers[..self.peers.len()]);
        let mut obstacles = founding::obstacles(me, answers);
        if self.secret.class() == Class::Node {
            obstacles.insert(0, "no cluster with this secret for nodes answers".to_owned());
        }
        if !obstacles.is_empty() {
            return Ok(Round::Waiting(obstacles.join(", and ")));
        }
        let promises = self.greet_all(dialer, &self.peers, &self.peers).await;
        if founding::have_all_promised(me, answers, &promises) {
            let genesis = self.secret.genesis(me.key, self.name.name.clone(), clock.unix_ms());
            return Ok(Round::Arrived(Box::new(Arrival::Found(genesis))));
        }
        let reason = founding::obstacles(me, &promises).into_iter().next();
        let restarted = || "a machine restarted while it was asked for its promise".to_owned();
        Ok(Round::Waiting(reason.unwrap_or_else(restarted)))
    }

    /// Returns a join with a ticket that has no secret. Its issuer is the key that only the join secret's holders have.
    fn join_params(&self, cluster: ClusterId, addresses: Vec<String>) -> JoinParams {
        JoinParams {
            ticket: Ticket {
                cluster,
                issuer: MemberId(self.secret.id().0),
                addresses,
                secret: [0; 32],
                expires_ms: join_secret::EXPIRES_MS,
                witness: false,
                anchor: None,
            },
            name: self.name.clone(),
            witness: self.witness,
            version: self.version.clone(),
        }
    }
}

/// The join service of a waiting machine, which only answers greetings.
#[derive(Clone)]
struct WaitingService {
    secret: JoinSecret,
    promise: Arc<PromiseFile>,
    /// This machine, without its promise.
    me: Waiter,
}

#[tonic::async_trait]
impl pb::join_server::Join for WaitingService {
    async fn greet(&self, request: Request<pb::GreetRequest>) -> Result<Response<pb::GreetReply>, Status> {
        let (caller, responder) = (peer_of(&request)?.member, self.me.key);
        let request = request.into_inner();
        if (Ends { caller, responder }).proven_secret(request.proof.as_ref()) != Some(self.secret.id()) {
            return Err(Status::permission_denied("another join secret"));
        }
        if !request.promise_for.is_empty()
            && request.promise_for == self.me.peers
            && let Err(error) = self.promise.make(Promise::Founder(caller)).await
        {
            tracing::error!(%error, "failed to write the promise file");
            return Err(Status::data_loss("failed to write the promise file"));
        }
        let me = Waiter {
            promise: self.promise.get(),
            ..self.me.clone()
        };
        Ok(Response::new(me.reply(&self.secret, caller)))
    }

    async fn prove(&self, _: Request<pb::ProveRequest>) -> Result<Response<pb::ProveReply>, Status> {
        Err(no_cluster())
    }

    async fn join(&self, _: Request<pb::JoinRequest>) -> Result<Response<pb::JoinReply>, Status> {
        Err(no_cluster())
    }
}

fn no_cluster() -> Status {
    Status::unavailable("this machine has not joined a cluster yet")
}
