//! The greeting, with which the holder of a join secret asks a machine whether it waits too or is in a cluster.

use std::time::Duration;

use bytes::Bytes;
use revoada_core::join_secret::{JoinSecret, Side, is_proof};
use revoada_core::key::SecretKey;
use revoada_core::{ClusterId, Hash32, MemberId};
use tonic::{Code, Status};

use super::holder::Ends;
use super::{JoinDialer, client_over};
use crate::member::Shared;
use crate::rpc::pb;

/// Timeout of one greeting, including the DNS lookup.
const DEADLINE: Duration = Duration::from_secs(12);

/// The durable reason that a waiting machine consents to no other founder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Promise {
    /// It has consented to this founder, which may have created the cluster.
    Founder(MemberId),
    /// It has met this cluster.
    Cluster(ClusterId),
}

/// A machine that has proved the secret, and belongs to no cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Waiter {
    pub key: MemberId,
    /// Random for each process.
    pub instance: u64,
    pub peers: Vec<String>,
    pub is_witness: bool,
    pub promise: Option<Promise>,
}

/// The result of a greeting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    Waiting(Waiter),
    /// The machine names a cluster that the secret endorses. Only the join shows that it belongs to that cluster.
    Member {
        cluster: ClusterId,
        is_revoked: bool,
    },
    /// The rest of a sentence about the address.
    Unusable(String),
}

impl Ends {
    /// Returns the caller's proof of a join secret.
    pub(super) fn secret_proof(self, secret: &JoinSecret) -> pb::SecretProof {
        pb::SecretProof {
            id: Bytes::copy_from_slice(secret.id().as_bytes()),
            signature: Bytes::copy_from_slice(&secret.prove(Side::Caller, self.caller, self.responder)),
        }
    }

    /// Returns the id of the join secret that the caller has proved.
    pub(super) fn proven_secret(self, proof: Option<&pb::SecretProof>) -> Option<Hash32> {
        let proof = proof?;
        let id = Hash32(bytes32(&proof.id)?);
        is_proof(id, Side::Caller, self.caller, self.responder, &proof.signature).then_some(id)
    }
}

fn bytes32(bytes: &[u8]) -> Option<[u8; 32]> {
    bytes.try_into().ok()
}

/// Greets the machine at `address`. With `promise_for`, the caller's list of peers, it asks for the machine's promise.
pub(super) async fn greet(
    dialer: &dyn JoinDialer,
    key: &SecretKey,
    secret: &JoinSecret,
    address: &str,
    promise_for: &[String],
) -> Answer {
    let unusable = |reason: &str| Answer::Unusable(reason.to_owned());
    let exchange = async {
        let Ok((responder, stream)) = dialer.dial(address, key).await else {
            return match dialer.resolve(address).await {
                Ok(_) => unusable("does not answer over UDP"),
                Err(_) => unusable("does not resolve"),
            };
        };
        let Ok(mut client) = client_over(stream).await else {
            return unusable("closed the connection");
        };
        let caller = key.member_id();
        let ends = Ends { caller, responder };
        let request = pb::GreetRequest {
            proof: Some(ends.secret_proof(secret)),
            promise_for: promise_for.to_vec(),
        };
        // A stranger's text is never shown.
        match client.greet(request).await.map_err(|status| status.code()) {
            Ok(reply) => {
                verify(reply.into_inner(), ends, secret).unwrap_or_else(|| unusable("cannot prove the secret"))
            }
            Err(Code::PermissionDenied) => unusable("waits with another join secret"),
            Err(Code::NotFound) => unusable(
                "is in a cluster that does not know this join secret (if it is the right cluster, run `engenho \
                 join-secret add` there)",
            ),
            Err(Code::Unimplemented) => unusable(&format!(
                "runs a release before engenho 0.4.0, which this one does not run beside (to upgrade that cluster, {})",
                revoada_core::format::UPGRADE_PATHS
            )),
            Err(Code::DataLoss) => unusable("failed to write to its data directory"),
            Err(_) => unusable("closed the connection"),
        }
    };
    let answer = tokio::time::timeout(DEADLINE, exchange).await;
    answer.unwrap_or_else(|_| unusable("does not answer over UDP"))
}

fn verify(reply: pb::GreetReply, ends: Ends, secret: &JoinSecret) -> Option<Answer> {
    match reply.state? {
        pb::greet_reply::State::Member(member) => {
            let (cluster, is_revoked) = (ClusterId(bytes32(&member.cluster)?), member.is_revoked);
            let is_endorsed = secret.endorses(cluster, &member.endorsement);
            is_endorsed.then_some(Answer::Member { cluster, is_revoked })
        }
        pb::greet_reply::State::Waiting(waiting) => {
            let promise = match waiting.promise {
                None => None,
                Some(pb::waiting_machine::Promise::Founder(key)) => Some(Promise::Founder(MemberId(bytes32(&key)?))),
                Some(pb::waiting_machine::Promise::Cluster(id)) => Some(Promise::Cluster(ClusterId(bytes32(&id)?))),
            };
            let (caller, responder) = (ends.caller, ends.responder);
            let is_proven = is_proof(secret.id(), Side::Responder, caller, responder, &waiting.signature);
            is_proven.then_some(Answer::Waiting(Waiter {
                key: responder,
                instance: waiting.instance,
                peers: waiting.peers,
                is_witness: waiting.is_witness,
                promise,
            }))
        }
    }
}

impl Waiter {
    /// Returns this machine's reply to `caller`.
    pub(super) fn reply(self, secret: &JoinSecret, caller: MemberId) -> pb::GreetReply {
        let promise = self.promise.map(|promise| match promise {
            Promise::Founder(key) => pb::waiting_machine::Promise::Founder(Bytes::copy_from_slice(&key.0)),
            Promise::Cluster(id) => pb::waiting_machine::Promise::Cluster(Bytes::copy_from_slice(&id.0)),
        });
        let waiting = pb::WaitingMachine {
            signature: Bytes::copy_from_slice(&secret.prove(Side::Responder, caller, self.key)),
            instance: self.instance,
            peers: self.peers,
            is_witness: self.is_witness,
            promise,
        };
        pb::GreetReply {
            state: Some(pb::greet_reply::State::Waiting(waiting)),
        }
    }
}

impl Shared {
    /// Returns a member's reply. Only the holder of a secret that the chain records learns the cluster id.
    pub(super) fn answer_greeting(
        &self,
        caller: MemberId,
        request: &pb::GreetRequest,
    ) -> Result<pb::GreetReply, Status> {
        let (view, responder) = (self.trust.membership_view(), self.me);
        let proven = Ends { caller, responder }.proven_secret(request.proof.as_ref());
        let recorded = proven.and_then(|id| Some((id, view.state().join_secret(&id)?)));
        let (id, endorsement) = recorded.ok_or_else(|| Status::not_found("unknown join secret"))?;
        let member = pb::ClusterMember {
            cluster: Bytes::copy_from_slice(self.cluster.as_bytes()),
            endorsement: Bytes::copy_from_slice(endorsement.as_bytes()),
            is_revoked: !view.state().is_valid_join_secret(&id),
        };
        Ok(pb::GreetReply {
            state: Some(pb::greet_reply::State::Member(member)),
        })
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::env::Entropy;

    use super::*;

    struct Fixed(u8);

    impl Entropy for Fixed {
        fn fill(&self, out: &mut [u8]) {
            out.fill(self.0);
        }
    }

    #[test]
    fn replies_of_strangers_and_relayed_replies_are_rejected() {
        let [own, other] = [1, 2].map(|seed| JoinSecret::generate(&Fixed(seed)));
        let [caller, responder, third] = [1, 2, 3].map(|number| MemberId([number; 32]));
        let is_accepted = |reply| verify(reply, Ends { caller, responder }, &own).is_some();
        let waiting = |key, secret: &JoinSecret| {
            let waiter = Waiter {
                key,
                instance: 0,
                peers: Vec::new(),
                is_witness: false,
                promise: None,
            };
            waiter.reply(secret, caller)
        };
        assert!(is_accepted(waiting(responder, &own)));
        assert!(!is_accepted(waiting(responder, &other)) && !is_accepted(waiting(third, &own)));
        let member = |cluster: u8| pb::GreetReply {
            state: Some(pb::greet_reply::State::Member(pb::ClusterMember {
                cluster: vec![cluster; 32].into(),
                endorsement: own.registration(ClusterId([1; 32])).endorsement.0.to_vec().into(),
                is_revoked: false,
            })),
        };
        assert!(is_accepted(member(1)) && !is_accepted(member(2)));
    }
}
