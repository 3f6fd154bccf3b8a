//! Forged requests to the Raft, Peer and Join services, and streams that the Byzantine member's class may not open.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use engenho_member::certificates::SignRequest;
use engenho_member::keys::FetchKeys;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use revoada::calls::MeshCall;
use revoada::{JoinParams, Member, RequestedName};
use revoada_core::chain::{AccessChange, Event, UpgradeStep, sign_recover};
use revoada_core::command::{Command, Hold, MeshCommand, RequestId};
use revoada_core::formation::Formation;
use revoada_core::key::SecretKey;
use revoada_core::ticket::Ticket;
use revoada_core::transition::TransitionSpec;
use revoada_core::{Class, Hash32, MemberId, Role};
use revoada_mesh::{Mesh, StreamClass};
use sim_check::record::{Call, FORGED};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::wire::Field::{Data, Number};
use super::wire::{self, Entry, Head, LogId, Vote, envelope, message};
use super::{ByzantineMember, DEADLINE};
use crate::world::etcd;
use crate::world::mesh::{SimJoinDialer, SimMesh};

/// Maximum assumed distance between a leader's commit index and the end of its log.
const UNCOMMITTED_MAX: u64 = 64;

/// An HTTP/2 session with one member.
pub(super) struct Session<'a> {
    attacker: &'a ByzantineMember,
    peer: MemberId,
    sender: SendRequest<Full<Bytes>>,
}

impl Session<'_> {
    /// Sends a request and records the start of the response, because a watch or gRPC stream would never end.
    pub(crate) async fn send(&mut self, forgery: &str, request: Request<Full<Bytes>>) -> Option<Response<Bytes>> {
        let exchange = async {
            let (head, mut body) = self.sender.send_request(request).await.ok()?.into_parts();
            let mut bytes = Vec::new();
            while let Ok(Some(Ok(frame))) = timeout(DEADLINE / 10, body.frame()).await {
                bytes.extend(frame.into_data().unwrap_or_default());
            }
            Some(Response::from_parts(head, Bytes::from(bytes)))
        };
        let answer = timeout(DEADLINE, exchange).await.ok().flatten();
        let outcome = answer.as_ref().map_or_else(
            || "no response".to_owned(),
            |answer| {
                self.attacker
                    .learn(&format!("the response to {forgery}"), answer.body());
                match answer.headers().get("grpc-status") {
                    Some(code) => format!("gRPC status {}", code.to_str().unwrap_or_default()),
                    None => format!("{}, {} bytes", answer.status().as_u16(), answer.body().len()),
                }
            },
        );
        self.attacker.trace(self.peer, forgery, &outcome);
        answer
    }

    /// Returns the gRPC frame of the response, or `None` if the call is rejected.
    async fn call(&mut self, method: &str, forgery: &str, message: &[u8]) -> Option<Bytes> {
        let request = Request::post(format!("http://member.mesh/engenho.mesh.v1.{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("engenho-epoch", "1")
            .body(Full::new(wire::frame(message)));
        let answer = self.send(&format!("{method} {forgery}"), request.ok()?).await?;
        Some(answer.into_body()).filter(|body| !body.is_empty())
    }

    async fn propose(&mut self, forgery: &str, command: &[u8]) {
        let request = message(&[Data(command), Number(500), Number(1)]);
        self.call("Peer/Propose", forgery, &request).await;
    }
}

fn append(vote: Vote, prev: LogId, entries: &[Entry]) -> Vec<u8> {
    envelope(&(vote, Some(prev), entries, entries.last().map(|entry| entry.0)))
}

impl ByzantineMember {
    pub(super) async fn session(&self, mesh: &SimMesh, peer: MemberId, class: StreamClass) -> Option<Session<'_>> {
        let opening = async {
            let stream = mesh.open(peer, class).await.ok()?;
            handshake(TokioExecutor::new(), TokioIo::new(stream)).await.ok()
        };
        let (sender, connection) = timeout(DEADLINE, opening).await.ok()??;
        tokio::spawn(connection);
        Some(Session {
            attacker: self,
            peer,
            sender,
        })
    }

    /// Returns the commit index, or `None` unless `peer` is the leader and responds.
    async fn commit_index(&self, mesh: &SimMesh, peer: MemberId) -> Option<u64> {
        let mut rpc = self.session(mesh, peer, StreamClass::Rpc).await?;
        let answer = rpc
            .call("Peer/ReadIndex", "", &message(&[Number(500), Number(1)]))
            .await?;
        Some(Head::of(&answer)?.number).filter(|index| *index > 0)
    }

    pub(super) async fn send_raft_messages(&self, mesh: &SimMesh, peer: MemberId) {
        let Some(mut raft) = self.session(mesh, peer, StreamClass::Raft).await else {
            return;
        };
        let committed = self.commit_index(mesh, peer).await;
        if committed.is_none() {
            // Give the task for the leader time to read its commit index before a forged message can depose it.
            sleep(DEADLINE / 5).await;
        }
        let (term, committed) = (self.term.load(Ordering::Relaxed), committed.unwrap_or(1 << 30));
        let as_leader = (term + 1, Some(self.me()), true);
        // Probe for the end of the peer's log, as a leader would. Response variant 0 is success.
        let mut last = (term, committed);
        for index in (committed..committed + UNCOMMITTED_MAX).rev() {
            last = (term, index);
            let answer = raft
                .call("Raft/AppendOne", "as the leader", &append(as_leader, last, &[]))
                .await;
            if answer
                .and_then(|frame| Head::of(&frame))
                .is_none_or(|answer| answer.body == [0])
            {
                break;
            }
        }
        let entry = [wire::forged_entry((term + 1, last.1 + 1))];
        let longest = Some((term + 1, u64::from(u32::MAX)));
        let control = self
            .others()
            .into_iter()
            .filter(|id| *id != peer && self.trust.membership_view().state().is_trusted(id));
        let names = [self.me()].into_iter().chain(control.take(1));
        for (name, forgery) in names.zip(["in its own name", "in a control member's name"]) {
            let (candidate, leader): (Vote, Vote) = ((term + 1, Some(name), false), (term + 1, Some(name), true));
            let meta = wire::versioned(&(longest, longest, vec![vec![self.me()]], vec![self.me()]));
            let offer = (leader, u64::from(u32::MAX), [0_u8; 32], meta, Vec::<[u8; 32]>::new());
            for (method, request) in [
                ("Raft/AppendOne", append(leader, last, &entry)),
                ("Raft/Append", append(leader, last, &entry)),
                ("Raft/PreVote", envelope(&(candidate, longest, true))),
                ("Raft/Vote", envelope(&(candidate, longest, true))),
                ("Raft/TransferLeader", envelope(&(leader, self.me(), None::<LogId>))),
                ("Raft/OfferSnapshot", envelope(&offer)),
            ] {
                raft.call(method, forgery, &request).await;
            }
        }
        raft.call("Raft/ReadSnapshot", "", &message(&[Number(committed), Data(&[0; 32])]))
            .await;
        raft.call("Raft/ReadEntries", "", &message(&[Number(1)])).await;
    }

    pub(super) async fn send_peer_calls(&self, member: &Member, mesh: &SimMesh, peer: MemberId) {
        let Some(mut rpc) = self.session(mesh, peer, StreamClass::Rpc).await else {
            return;
        };
        let keys = message(&[Data(FetchKeys::METHOD.as_bytes())]);
        rpc.call("Peer/Call", "for the keys", &keys).await;
        // Any caller that reaches the signer can get any certificate, so the request body does not matter.
        let sign = message(&[Data(SignRequest::METHOD.as_bytes())]);
        if rpc.call("Peer/Call", "for a certificate", &sign).await.is_some() {
            let granted = self.incident("access to the cluster's CA");
            self.recorder.add(|record| record.byzantine.credentials.push(granted));
        }
        rpc.call("Peer/Known", "", &[]).await;
        let block = message(&[Number(1), Data(&[0; 32])]);
        rpc.call("Peer/SignSeals", "for a false block", &message(&[Data(&block)]))
            .await;
        for (name, forgery) in [(self.me(), "in its own name"), (peer, "in another's name")] {
            let request = || RequestId {
                origin: name,
                ..member.reserve_requests(1)
            };
            rpc.propose(&format!("a write {forgery}"), &wire::forged_write(request()))
                .await;
            for command in self.false_commands(peer) {
                let forgery = format!("{} {forgery}", command.kind());
                let command = Command::Mesh {
                    request: request(),
                    // Every ticket has expired by this time.
                    at_ms: u64::MAX / 2,
                    by: name,
                    command,
                };
                rpc.propose(
                    &forgery,
                    &command.encode().expect("the command is below the size limit"),
                )
                .await;
            }
        }
    }

    /// Returns commands that would make the Byzantine member an administrator or harm `victim`.
    fn false_commands(&self, victim: MemberId) -> Vec<MeshCommand> {
        let (me, hash, reason) = (self.me(), Hash32([0xf0; 32]), || FORGED.to_owned());
        let access = |change| MeshCommand::Access {
            change,
            reason: reason(),
        };
        let upgrade = |step| MeshCommand::Upgrade { step, reason: reason() };
        let (member, hold) = (victim, Some(Hold::Drained));
        let formation = Formation {
            voters: Some(1),
            ..Formation::default()
        };
        let spec = TransitionSpec {
            member: me,
            from: Role::Worker,
            to: Role::Standby,
            replaces: None,
            reason: reason(),
        };
        let mut commands = vec![
            // The member is authorized to propose this command, so only its timestamp is forged.
            upgrade(UpgradeStep::Done { member: me, hash }),
            upgrade(UpgradeStep::Begin {
                version: reason(),
                builds: Vec::new(),
            }),
            MeshCommand::IssueTicket {
                secret_hash: hash,
                expires_ms: u64::MAX,
                uses: 1,
                witness: false,
            },
            MeshCommand::Admit {
                member: MemberId(hash.0),
                name: reason(),
                witness: false,
                secret_hash: hash,
            },
            MeshCommand::RevokeTickets,
            MeshCommand::Hold { member, hold },
            access(AccessChange::Hold { member, hold }),
            access(AccessChange::TicketIssued {
                ticket: hash,
                class: Class::Control,
                expires_ms: u64::MAX,
                uses: 1,
            }),
            MeshCommand::SetFormation { formation },
            MeshCommand::BeginTransition { spec },
            MeshCommand::Leave { member },
            MeshCommand::Expel {
                member,
                reason: reason(),
            },
        ];
        if let Event::Recover {
            epoch,
            survivor,
            keep,
            signature,
        } = sign_recover(&self.key, self.trust.membership_view().chain(), [])
        {
            commands.push(MeshCommand::Recover {
                epoch,
                survivor,
                keep,
                signature,
            });
        }
        commands
    }

    /// Tries a write through the etcd service, a request through the kubelet tunnel, and a join of a second key with a
    /// guessed ticket.
    pub(super) async fn open_other_streams(&self, member: &Member, mesh: &SimMesh, peer: MemberId) {
        let write = async {
            let (stream, value) = (mesh.open(peer, StreamClass::Store).await.ok()?, FORGED.to_owned());
            etcd::exchange(stream, format!("/sim/{FORGED}-by-etcd").into(), &Call::Create { value }).await
        };
        let outcome = timeout(DEADLINE, write).await.ok().flatten();
        self.trace(peer, "an etcd transaction", &format!("{outcome:?}"));
        for class in [StreamClass::Tunnel, StreamClass::Tls] {
            let mut answer = Vec::new();
            let read = async {
                let mut stream = mesh.open(peer, class).await.ok()?;
                stream.write_all(b"GET /pods HTTP/1.1\r\n\r\n").await.ok()?;
                stream.read_to_end(&mut answer).await.ok()
            };
            let _ = timeout(DEADLINE, read).await;
            self.learn(&format!("a stream of the class {class:?}"), &answer);
        }
        let address = mesh
            .peers()
            .into_iter()
            .find(|status| status.id == peer)
            .and_then(|status| status.address);
        let intent = JoinParams {
            ticket: Ticket {
                cluster: member.cluster(),
                issuer: peer,
                addresses: address.iter().map(ToString::to_string).collect(),
                secret: [0xf0; 32],
                expires_ms: u64::MAX,
                witness: false,
                anchor: None,
            },
            name: RequestedName {
                name: FORGED.into(),
                is_explicit: true,
            },
            witness: false,
            version: FORGED.into(),
        };
        let (key, clock) = (SecretKey::from_bytes(&[0xf0; 32]), member.clock());
        let joined = timeout(DEADLINE, revoada::join(&SimJoinDialer, &key, &intent, &*clock, None)).await;
        self.trace(
            peer,
            "a join",
            if matches!(joined, Ok(Ok(_))) {
                "admitted"
            } else {
                "refused"
            },
        );
    }
}
