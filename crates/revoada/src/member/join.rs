//! The join protocol. The joining member shows that it holds a ticket, verifies that the peer belongs to the ticket's
//! cluster, and then sends the secret. The holder of a join secret takes the same steps, but only ever sends a proof.

mod founding;
mod greeting;
mod holder;
mod promise;
mod rendezvous;
mod tunnel;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper_util::rt::TokioIo;
use revoada_core::chain::{Block, Bundle, is_member_name, verify_bundle};
use revoada_core::command::MeshCommand;
use revoada_core::consensus::ProposeError;
use revoada_core::env::Clock;
use revoada_core::format::{self, Levels};
use revoada_core::join_secret::JoinSecret;
use revoada_core::key::SecretKey;
use revoada_core::state::{MeshOutcome, MeshRefusal};
use revoada_core::ticket::{Ticket, is_issued_by, secret_hash};
use revoada_core::{Class, MemberId};
use revoada_mesh::quic::open_join_tunnel;
use revoada_mesh::{Identity, IncomingJoin, MeshStream};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status};

use self::holder::{Ends, INVALID_TICKET, OLD_TICKET};
pub use self::rendezvous::{Arrival, Rendezvous, RendezvousError};
pub(super) use self::tunnel::Joins;
use super::join_proof::vouched_control_members;
use super::{Member, Shared};
use crate::gossip::MEMBERS_MAX;
use crate::membership::MembershipView;
use crate::raft::network::{envelope, open};
use crate::rpc::{JoinPeer, PeerStream, pb};

/// Timeout for one address, including proof and admission.
const ADDRESS_DEADLINE: Duration = Duration::from_secs(12);

/// Number of proofs, one a second, in which a peer that has just joined can show the seal of its admission.
const PROOFS_MAX: usize = 8;

/// Timeout of the admission on the serving member.
const ADMIT_DEADLINE: Duration = Duration::from_secs(10);

/// Maximum clock skew, the same as in the mesh.
const SKEW_MS_MAX: u64 = 5 * 60 * 1000;

/// The name that a joining member requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedName {
    /// The name.
    pub name: String,
    /// True if the user chose the name. The cluster then never substitutes another.
    pub is_explicit: bool,
}

/// Parameters of a join.
#[derive(Debug, Clone)]
pub struct JoinParams {
    /// The ticket.
    pub ticket: Ticket,
    /// The requested name.
    pub name: RequestedName,
    /// True to join as a witness.
    pub witness: bool,
    /// Software version.
    pub version: String,
}

/// Result of a successful join.
#[derive(Debug, Clone)]
pub struct Joined {
    /// The name assigned to this member.
    pub name: String,
    /// The initial membership view.
    pub membership: MembershipView,
    /// Addresses of the other members.
    pub peers: Vec<(MemberId, Vec<SocketAddr>)>,
}

/// Error joining a cluster.
#[derive(Debug, Clone, thiserror::Error)]
pub enum JoinError {
    /// No member was reachable.
    #[error("no member answers at {}: {last}", tried.join(", "))]
    Unreachable {
        /// Addresses tried.
        tried: Vec<String>,
        /// The most informative failure.
        last: String,
    },
    /// The peer does not belong to the ticket's cluster.
    #[error("{address} does not belong to the ticket's cluster {cluster}: {reason}")]
    WrongCluster {
        /// The peer's address.
        address: String,
        /// Short id of the expected cluster.
        cluster: String,
        /// The reason that verification failed.
        reason: String,
    },
    /// The cluster refused the join.
    #[error("the cluster refused: {reason}")]
    Refused {
        /// The cluster's reason.
        reason: String,
        /// True if another member may know better, because this one does not know the ticket or cannot prove itself.
        is_inconclusive: bool,
    },
    /// The ticket has expired according to this machine's clock.
    #[error("the ticket expired {} s ago: make a new one with `engenho ticket`", late_ms / 1000)]
    Expired {
        /// Time since the expiry, in milliseconds.
        late_ms: u64,
    },
}

/// Opens join streams. A trait, so that a simulation can supply its own transport.
#[async_trait::async_trait]
pub trait JoinDialer: Send + Sync {
    /// Connects to `address` as `key`, and returns the peer's key with the stream.
    async fn dial(&self, address: &str, key: &SecretKey) -> Result<(MemberId, MeshStream), String>;

    /// Returns the socket addresses that `address` stands for.
    async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, String> {
        Ok(Vec::from_iter(address.parse().ok()))
    }
}

/// A joining member's check of the cluster's blocks. It returns the reason not to join, if there is one.
pub type JoinCheck<'a> = &'a (dyn Fn(&[Block]) -> Option<String> + Sync);

/// Joins the ticket's cluster through the first of its addresses that succeeds.
///
/// It spends no ticket on a cluster that `check` rejects. The check is skipped for a chain that this build cannot read or
/// that is truncated, so the caller repeats it on the result.
pub async fn join(
    dialer: &dyn JoinDialer,
    key: &SecretKey,
    params: &JoinParams,
    clock: &dyn Clock,
    check: Option<JoinCheck<'_>>,
) -> Result<Joined, JoinError> {
    join_as_holder(dialer, key, params, None, clock, check).await
}

/// Joins with the ticket, or with `secret` in place of the ticket's.
async fn join_as_holder(
    dialer: &dyn JoinDialer,
    key: &SecretKey,
    params: &JoinParams,
    secret: Option<&JoinSecret>,
    clock: &dyn Clock,
    check: Option<JoinCheck<'_>>,
) -> Result<Joined, JoinError> {
    let now_ms = clock.unix_ms();
    if now_ms > params.ticket.expires_ms.saturating_add(SKEW_MS_MAX) {
        return Err(JoinError::Expired {
            late_ms: now_ms - params.ticket.expires_ms,
        });
    }
    // Dial all addresses concurrently, because the issuer may be gone. The secret is sent to only one peer at a time.
    let secret_lock = tokio::sync::Mutex::new(());
    let mut attempts: FuturesUnordered<_> = params
        .ticket
        .addresses
        .iter()
        .map(|address| {
            let secret_lock = &secret_lock;
            async move {
                match tokio::time::timeout(
                    ADDRESS_DEADLINE,
                    attempt(dialer, key, (params, secret), address, secret_lock, now_ms, check),
                )
                .await
                {
                    Ok(result) => result,
                    Err(_) => Err(JoinError::Unreachable {
                        tried: vec![address.clone()],
                        last: "no answer in time".into(),
                    }),
                }
            }
        })
        .collect();
    let mut last = None;
    let mut denied = None;
    while let Some(result) = attempts.next().await {
        match result {
            Ok(joined) => return Ok(joined),
            // Any host can say this, so the other addresses are still tried.
            Err(
                error @ JoinError::Refused {
                    is_inconclusive: true, ..
                },
            ) => denied = Some(error),
            Err(error @ JoinError::Refused { .. }) => return Err(error),
            // A wrong cluster is more informative than an unreachable address.
            Err(error @ JoinError::WrongCluster { .. }) => last = Some(error),
            Err(error) => last = last.or(Some(error)),
        }
    }
    Err(match denied.or(last) {
        Some(JoinError::Unreachable { last, .. }) => JoinError::Unreachable {
            tried: params.ticket.addresses.clone(),
            last,
        },
        Some(error) => error,
        None => JoinError::Unreachable {
            tried: Vec::new(),
            last: "the ticket has no address".into(),
        },
    })
}

async fn attempt(
    dialer: &dyn JoinDialer,
    key: &SecretKey,
    (params, secret): (&JoinParams, Option<&JoinSecret>),
    address: &str,
    secret_lock: &tokio::sync::Mutex<()>,
    now_ms: u64,
    check: Option<JoinCheck<'_>>,
) -> Result<Joined, JoinError> {
    let silent = |last: String| JoinError::Unreachable {
        tried: vec![address.to_owned()],
        last,
    };
    let (server, stream) = dialer.dial(address, key).await.map_err(silent)?;
    let mut client = client_over(stream).await.map_err(|error| silent(error.to_string()))?;
    let mut ends = Ends {
        caller: key.member_id(),
        responder: server,
    };
    if server != params.ticket.issuer && prove(&mut client, ends, params, secret, address).await? != Class::Control {
        let failed = |cause: String| silent(format!("the member at {address} reaches no control member ({cause})"));
        let (_, stream) = dialer.dial(address, key).await.map_err(silent)?;
        let tunnel = open_join_tunnel(&Identity::from_secret(key.expose_bytes()), stream).await;
        let (control, stream) = tunnel.map_err(|error| failed(error.to_string()))?;
        client = client_over(stream).await.map_err(|error| failed(error.to_string()))?;
        ends.responder = control;
        if control != params.ticket.issuer && prove(&mut client, ends, params, secret, address).await? != Class::Control
        {
            return Err(failed(format!("{} answered instead", control.short())));
        }
    }
    // The member may not know the address that has just worked, for example behind a port forward.
    let reached = (server, dialer.resolve(address).await.unwrap_or_default());
    if let Some(check) = check
        && let Ok(proof) = client.prove(ends.request(&params.ticket, secret)).await
        && !proof.get_ref().is_truncated
        && let Ok(bundle) = Bundle::from_json(&proof.get_ref().bundle_json)
        && let Some(reason) = check(&bundle.blocks)
    {
        return Err(JoinError::Refused {
            reason,
            is_inconclusive: false,
        });
    }
    let _sending = secret_lock.lock().await;
    let request = pb::JoinRequest {
        secret: bytes::Bytes::copy_from_slice(&params.ticket.secret),
        name: params.name.name.clone(),
        name_is_explicit: params.name.is_explicit,
        witness: params.witness || params.ticket.witness,
        version: params.version.clone(),
        release: params.version.clone(),
        level_min: format::SUPPORTED.min,
        level_max: format::SUPPORTED.max,
        unix_ms: now_ms,
        cluster_tag: ends.request(&params.ticket, secret).cluster_tag,
        secret_proof: secret.map(|secret| ends.secret_proof(secret)),
    };
    let reply = client
        .join(request)
        .await
        .map_err(|status| silent(status.message().to_owned()))?
        .into_inner();
    match reply.result {
        Some(pb::join_reply::Result::Joined(joined)) => {
            let mut joined = accept(joined, params, address)?;
            joined.peers.push(reached);
            Ok(joined)
        }
        Some(pb::join_reply::Result::Refused(failure)) if failure.outcome_unknown => Err(silent(failure.message)),
        Some(pb::join_reply::Result::Refused(failure)) => Err(JoinError::Refused {
            reason: failure.message,
            is_inconclusive: !failure.conclusive,
        }),
        None => Err(silent("empty response".into())),
    }
}

type JoinClient = pb::join_client::JoinClient<tonic::transport::Channel>;

async fn client_over(stream: MeshStream) -> Result<JoinClient, tonic::transport::Error> {
    let stream = parking_lot::Mutex::new(Some(stream));
    let connector = tower::service_fn(move |_: tonic::transport::Uri| {
        let stream = stream.lock().take();
        async move {
            stream
                .map(TokioIo::new)
                .ok_or_else(|| std::io::Error::other("the join stream ended"))
        }
    });
    let channel = Endpoint::from_static("http://join.mesh")
        .connect_with_connector(connector)
        .await?;
    Ok(JoinClient::new(channel).max_decoding_message_size(crate::rpc::MESSAGE_BYTES_MAX))
}

/// Verifies a peer other than the issuer, and returns its class. It must present a chain that starts with the ticket's
/// genesis and admits its key. A control member's must also contain the ticket's anchor, and either that or a seal that it
/// cannot have made itself must cover its admission.
async fn prove(
    client: &mut JoinClient,
    ends: Ends,
    params: &JoinParams,
    secret: Option<&JoinSecret>,
    address: &str,
) -> Result<Class, JoinError> {
    let wrong = |reason: String| JoinError::WrongCluster {
        address: address.to_owned(),
        cluster: params.ticket.cluster.short(),
        reason,
    };
    let denied = |reason: &str| JoinError::Refused {
        reason: reason.to_owned(),
        is_inconclusive: true,
    };
    let failed = |status: Status| match status.code() {
        Code::PermissionDenied => denied(INVALID_TICKET),
        Code::FailedPrecondition => denied(OLD_TICKET),
        Code::Unavailable => JoinError::Unreachable {
            tried: vec![address.to_owned()],
            last: status.message().to_owned(),
        },
        _ => wrong(status.message().to_owned()),
    };
    let server = ends.responder;
    for round in 1..=PROOFS_MAX {
        let proof = client
            .prove(ends.request(&params.ticket, secret))
            .await
            .map_err(failed)?
            .into_inner();
        let bundle = Bundle::from_json(&proof.bundle_json).map_err(|error| wrong(error.to_string()))?;
        let verified = verify_bundle(&bundle, Some(params.ticket.cluster)).map_err(|error| wrong(error.to_string()))?;
        let Some(class) = verified.state.class(&server) else {
            return Err(wrong(format!(
                "its chain does not admit the key {} that answered",
                server.short()
            )));
        };
        if class != Class::Control {
            return Ok(class);
        }
        let vouched = vouched_control_members(&bundle, params.ticket.issuer, params.ticket.anchor);
        let vouched = vouched.ok_or_else(|| {
            wrong(format!(
                "its chain lacks the block that issued the ticket, so the key {} that answered may be a former member's",
                server.short()
            ))
        })?;
        if vouched.contains(&server) {
            return Ok(class);
        }
        if round == PROOFS_MAX && proof.is_truncated {
            return Err(denied(OLD_TICKET));
        }
        // Across NAT, this may be the only member in reach.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Err(wrong(format!(
        "no control member has sealed the admission of the key {} that answered",
        server.short()
    )))
}

fn accept(joined: pb::Joined, params: &JoinParams, address: &str) -> Result<Joined, JoinError> {
    let wrong = |reason: String| JoinError::WrongCluster {
        address: address.to_owned(),
        cluster: params.ticket.cluster.short(),
        reason,
    };
    let encoded = joined
        .known
        .ok_or_else(|| wrong("its response has no membership view".into()))?;
    let membership: MembershipView = open("membership view", &encoded).map_err(|error| wrong(error.to_string()))?;
    if membership.chain().cluster() != params.ticket.cluster {
        return Err(wrong(format!(
            "it is a member of cluster {}",
            membership.chain().cluster().short()
        )));
    }
    let peers = joined
        .peers
        .into_iter()
        .filter_map(|peer| {
            let id = super::propose::member_id(&peer.member)?;
            Some((
                id,
                peer.addresses
                    .iter()
                    .filter_map(|address| address.parse().ok())
                    .collect(),
            ))
        })
        .collect();
    Ok(Joined {
        name: joined.name,
        membership,
        peers,
    })
}

/// Server side of the join protocol, served only on join connections.
pub struct JoinService {
    shared: Arc<Shared>,
    version: String,
}

impl Member {
    /// Returns the gRPC service for joining members.
    pub fn join_service(&self, version: &str) -> JoinService {
        JoinService {
            shared: Arc::clone(&self.shared),
            version: version.to_owned(),
        }
    }

    /// Serves the join streams that `accept` yields, until this member stops or `accept` returns `None`.
    pub fn serve_joins<F>(&self, version: &str, accept: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = Option<IncomingJoin>> + Send,
    {
        let stop = self.shared.stop.clone();
        let (streams, server) = crate::rpc::join_server(self.join_service(version), stop.clone());
        self.run(server);
        self.shared.joins.server.get_or_init(|| streams.clone());
        let shared = Arc::clone(&self.shared);
        self.supervise("join streams", async move {
            loop {
                let incoming = tokio::select! {
                    incoming = accept() => incoming,
                    () = stop.cancelled() => return,
                };
                let Some(incoming) = incoming else { return };
                let peer = JoinPeer {
                    member: incoming.peer,
                    remote: incoming.remote,
                };
                if shared.require_control().is_err() {
                    shared.pass_join_on(incoming.stream, peer);
                } else if streams.send(PeerStream::new(incoming.stream, peer)).await.is_err() {
                    return shared.report_exit(crate::rpc::JOIN_SERVER);
                }
            }
        });
    }
}

#[tonic::async_trait]
impl pb::join_server::Join for JoinService {
    async fn greet(&self, request: Request<pb::GreetRequest>) -> Result<Response<pb::GreetReply>, Status> {
        let caller = peer_of(&request)?.member;
        self.shared
            .answer_greeting(caller, request.get_ref())
            .map(Response::new)
    }

    async fn prove(&self, request: Request<pb::ProveRequest>) -> Result<Response<pb::ProveReply>, Status> {
        let caller = peer_of(&request)?.member;
        self.shared.proof(caller, request.get_ref()).await.map(Response::new)
    }

    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinReply>, Status> {
        let peer = peer_of(&request)?;
        let result = match self.admit(peer, request.into_inner()).await {
            Ok(joined) => pb::join_reply::Result::Joined(joined),
            Err(failure) => pb::join_reply::Result::Refused(failure),
        };
        Ok(Response::new(pb::JoinReply { result: Some(result) }))
    }
}

fn peer_of<T>(request: &Request<T>) -> Result<JoinPeer, Status> {
    let peer = request.extensions().get::<JoinPeer>();
    peer.copied().ok_or_else(|| Status::unauthenticated("no key"))
}

fn refused(message: impl Into<String>) -> pb::Failure {
    pb::Failure {
        message: message.into(),
        outcome_unknown: false,
        conclusive: true,
    }
}

impl JoinService {
    async fn admit(&self, peer: JoinPeer, request: pb::JoinRequest) -> Result<pb::Joined, pb::Failure> {
        let secret: [u8; 32] = request
            .secret
            .as_ref()
            .try_into()
            .map_err(|_| refused("the ticket's secret has the wrong size"))?;
        let ends = Ends {
            caller: peer.member,
            responder: self.shared.me,
        };
        let join_secret = ends.proven_secret(request.secret_proof.as_ref());
        let ticket = join_secret.unwrap_or_else(|| secret_hash(&secret));
        // This comes first, because the other refusals show the class, the release, the clock or the voters.
        self.shared
            .authorize_join(peer.member, ticket, &request.cluster_tag)
            .await?;
        // Reported as an unknown outcome, so that the joining member tries the ticket's other addresses.
        self.shared.require_control().map_err(|_| pb::Failure {
            message: "this is no control member".into(),
            outcome_unknown: true,
            conclusive: false,
        })?;
        self.check(peer, &secret, &request)?;
        let mut name = request.name.clone();
        for attempt in 2..=100 {
            let command = MeshCommand::Admit {
                member: peer.member,
                name: name.clone(),
                witness: request.witness,
                secret_hash: ticket,
            };
            match self.shared.propose_mesh(command, ADMIT_DEADLINE).await {
                Ok(MeshOutcome::Admitted { name, .. }) => return self.join_response(peer, name).await,
                Ok(MeshOutcome::Refused(MeshRefusal::NameTaken { .. })) if !request.name_is_explicit => {
                    let suffix = format!("-{attempt}");
                    let stem: String = request.name.chars().take(63 - suffix.len()).collect();
                    name = stem + &suffix;
                }
                Ok(MeshOutcome::Refused(MeshRefusal::NameTaken { name, member })) if join_secret.is_some() => {
                    return Err(refused(format!(
                        "the name {name} belongs to member {}, and only an operator can tell whether its disk is gone: \
                         run `engenho expel {name} --disk-is-safe` on a member if this machine replaces it and the old \
                         disk is destroyed or still yours, or choose another --name",
                        member.short()
                    )));
                }
                Ok(MeshOutcome::Refused(MeshRefusal::AdmittedAs { name: existing })) if existing != name => {
                    name = existing
                }
                Ok(MeshOutcome::Refused(refusal)) => return Err(refused(refusal.to_string())),
                Ok(_) => return Err(refused("unexpected response to the admission".to_owned())),
                Err(error) => {
                    return Err(pb::Failure {
                        message: error.to_string(),
                        outcome_unknown: !matches!(error, ProposeError::NoQuorum { .. }),
                        conclusive: true,
                    });
                }
            }
        }
        Err(refused("a hundred names like it are taken: choose one with --name"))
    }

    /// Runs the checks that need no proposal.
    fn check(&self, peer: JoinPeer, secret: &[u8; 32], request: &pb::JoinRequest) -> Result<(), pb::Failure> {
        let membership = self.shared.trust.membership_view();
        if membership
            .chain()
            .expelled()
            .keys()
            .chain(membership.chain().nodes())
            .any(|member| is_issued_by(secret, member))
        {
            return Err(refused(
                "the ticket's issuer is no control member any more: make a new one with `engenho ticket`",
            ));
        }
        let now_ms = self.shared.unix_ms();
        let skew_ms = now_ms.abs_diff(request.unix_ms);
        if skew_ms > SKEW_MS_MAX {
            let way = if request.unix_ms > now_ms { "ahead of" } else { "behind" };
            return Err(refused(format!(
                "this machine's clock is {} s {way} the cluster's: set it right (for example with NTP) and join again",
                skew_ms / 1000
            )));
        }
        if !is_member_name(&request.name) {
            return Err(refused(format!(
                "{:?} is not a DNS name of at most 63 characters: choose another with --name",
                request.name
            )));
        }
        check_levels(
            request,
            self.shared.trust.membership_view().state().level(),
            &self.version,
        )
        .map_err(refused)?;
        let admitted = membership.chain().admitted();
        if admitted.len() >= MEMBERS_MAX && !admitted.contains_key(&peer.member) {
            return Err(refused(format!(
                "the cluster has {MEMBERS_MAX} members, the most that it supports: remove one with `engenho expel`"
            )));
        }
        Ok(())
    }

    /// Builds the join response. Waits for a membership view in which the new member is admitted.
    async fn join_response(&self, peer: JoinPeer, name: String) -> Result<pb::Joined, pb::Failure> {
        let mut watch = self.shared.trust.watch();
        let admitted = watch.wait_for(|membership| membership.chain().standing(&peer.member).is_admitted());
        let membership = match tokio::time::timeout(Duration::from_secs(5), admitted).await {
            Ok(Ok(membership)) => Arc::clone(&membership),
            _ => {
                return Err(pb::Failure {
                    message: "admitted, but this member has not seen it yet: try again".into(),
                    outcome_unknown: true,
                    conclusive: false,
                });
            }
        };
        tracing::info!(member = %peer.member.short(), %name, remote = %peer.remote, "member joined the cluster");
        let peer_states = self.shared.gossip.peer_states().borrow().clone();
        let mut peers: Vec<pb::PeerAddresses> = peer_states
            .iter()
            .filter(|(id, peer_state)| **id != self.shared.me && !peer_state.announcement.addresses.is_empty())
            .map(|(id, peer_state)| wire_peer(id, &peer_state.announcement.addresses))
            .collect();
        peers.push(wire_peer(&self.shared.me, &self.shared.addresses()));
        let observed = self.shared.relay_addresses();
        peers.extend(observed.iter().map(|(id, addresses)| wire_peer(id, addresses)));
        Ok(pb::Joined {
            name,
            known: Some(envelope(&*membership)),
            peers,
        })
    }
}

fn wire_peer(id: &MemberId, addresses: &[SocketAddr]) -> pb::PeerAddresses {
    pb::PeerAddresses {
        member: bytes::Bytes::copy_from_slice(id.as_bytes()),
        addresses: addresses.iter().map(ToString::to_string).collect(),
    }
}

/// Refuses a joining member of an older release, or one that does not support the cluster's format level.
fn check_levels(request: &pb::JoinRequest, level: u32, our_version: &str) -> Result<(), String> {
    let (version, levels) = match (request.level_min, request.level_max) {
        (_, 0) => (&request.version, Levels::default()),
        (min, max) => (&request.release, Levels { min, max }),
    };
    if !format::has_base(levels.max) {
        return Err(format!(
            "this machine runs engenho {version}, and the cluster runs {our_version}, which runs beside 0.4.0 and later \
             only: install {our_version} here; to upgrade an older cluster, {}",
            format::UPGRADE_PATHS
        ));
    }
    if levels.contains(level) {
        return Ok(());
    }
    let wanted = match version.as_str() == our_version {
        true => "the same build of engenho as the cluster's members".to_owned(),
        false => format!("engenho {our_version}"),
    };
    Err(format!(
        "this machine runs engenho {version}, which supports format {levels}, and the cluster is at level {level}: \
         install {wanted}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_member_must_support_the_format_level() {
        let old = pb::JoinRequest {
            version: "0.1.0".into(),
            ..Default::default()
        };
        let request = |release: &str, level_min, level_max| pb::JoinRequest {
            release: release.into(),
            level_min,
            level_max,
            ..old.clone()
        };
        let refusal = |request: &pb::JoinRequest, level| check_levels(request, level, "0.5.0").unwrap_err();
        // An older release is refused also at a level that it supports.
        assert!(refusal(&old, 1).contains("runs engenho 0.1.0"));
        assert!(refusal(&request("0.3.0", 1, 5), 5).contains(format::UPGRADE_PATHS));
        assert_eq!(check_levels(&request("0.4.0", 1, 6), 6, "0.5.0"), Ok(()));
        assert!(refusal(&request("0.4.0", 1, 6), 7).contains("install engenho 0.5.0"));
        assert!(refusal(&request("0.5.0", 1, 6), 7).contains("install the same build"));
        assert!(refusal(&request("0.9.0", 8, 9), 7).contains("runs engenho 0.9.0"));
    }
}
