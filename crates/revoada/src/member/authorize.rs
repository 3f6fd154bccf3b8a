//! Authorization of mesh RPCs by the caller's key and class. Everything not allowed here is denied.

use revoada_core::chain::{AccessChange, UpgradeStep};
use revoada_core::command::{Command, Hold, MeshCommand};
use revoada_core::state::MeshState;
use revoada_core::{Class, MemberId, format};
use revoada_mesh::StreamClass;
use tonic::{Request, Status};

use super::Shared;
use super::flood::Load;
use crate::rpc::RpcPeer;

/// A kind of request from one member to another.
#[derive(Debug, Clone, Copy)]
pub(super) enum Call<'a> {
    /// Opening a stream. The gRPC calls on it are authorized one by one.
    Stream(StreamClass),
    /// Any method of the Raft service.
    Raft,
    /// A Raft message from a candidate or a leader, or a request for entries from a member that is about to campaign.
    Lead,
    /// A proposal.
    Propose(&'a Command),
    /// A ReadIndex request.
    ReadIndex,
    /// Streaming the membership view.
    MembershipView,
    /// Signing blocks for a seal.
    SignSeals,
    /// A unary call of the layer above; see [`super::CallHandler::is_public`].
    Method { is_public: bool },
}

/// Returns whether `peer` may make the call.
fn allows(state: &MeshState, peer: MemberId, call: Call<'_>) -> bool {
    use Class::{Control, Node, Witness};
    let class = state.class(&peer);
    #[cfg(feature = "mutations")]
    let class = class.or(sim_mutation::is("serve-expelled").then_some(Control));
    let Some(class) = class else { return false };
    #[cfg(feature = "mutations")]
    if sim_mutation::is(match call {
        Call::Lead => "witness-leads",
        Call::Propose(_) => "open-proposals",
        Call::Method { .. } => "open-calls",
        _ => "",
    }) {
        return true;
    }
    match call {
        Call::Lead => class == Control || state.is_trusted(&peer),
        // The barrier entry before a witness rebuilds its replica. No leader has term 0, so it is never applied.
        Call::Propose(Command::App {
            request,
            fence: Some(0),
            payload,
        }) if class == Witness => request.origin == peer && payload.is_empty(),
        Call::Stream(StreamClass::Rpc) | Call::MembershipView | Call::Method { is_public: true } => true,
        Call::Stream(StreamClass::Raft | StreamClass::Snapshot) | Call::Raft | Call::ReadIndex | Call::SignSeals => {
            matches!(class, Control | Witness)
        }
        // The replica authenticates a node's API requests as that node.
        Call::Stream(StreamClass::Api | StreamClass::Tls) => matches!(class, Control | Node),
        Call::Stream(StreamClass::Tunnel | StreamClass::Store)
        | Call::Propose(Command::App { .. })
        | Call::Method { is_public: false } => class == Control,
        Call::Propose(Command::Mesh {
            request, by, command, ..
        }) => *by == peer && request.origin == peer && may_propose(state, peer, command),
    }
}

/// Returns whether `member` may propose the command. Nodes and witnesses may only leave and report their own upgrade.
pub(super) fn may_propose(state: &MeshState, member: MemberId, command: &MeshCommand) -> bool {
    if !matches!(state.class(&member), Some(Class::Node | Class::Witness)) {
        return true;
    }
    match command {
        MeshCommand::Hold {
            member: subject,
            hold: Some(Hold::Drained),
        } => *subject == member && !format::records_access(state.level()),
        MeshCommand::Leave { member: subject }
        | MeshCommand::Access {
            change:
                AccessChange::Hold {
                    member: subject,
                    hold: Some(Hold::Drained),
                },
            ..
        }
        | MeshCommand::Upgrade {
            step: UpgradeStep::Done { member: subject, .. },
            ..
        } => *subject == member,
        MeshCommand::Upgrade {
            step: UpgradeStep::End { completed: false },
            ..
        } => {
            let restart = state.rollout().and_then(|rollout| rollout.restart);
            restart.is_some_and(|restart| restart.member == member)
        }
        _ => false,
    }
}

impl Shared {
    /// See [`MeshState::is_trusted`].
    pub(super) fn is_trusted(&self, member: &MemberId) -> bool {
        self.trust.membership_view().state().is_trusted(member)
    }

    /// Returns whether `peer` may make the call, according to this member's membership view.
    pub(super) fn allows(&self, peer: MemberId, call: Call<'_>) -> bool {
        let is_allowed = allows(self.trust.membership_view().state(), peer, call);
        if !is_allowed {
            tracing::debug!(peer = %peer.short(), "denied a mesh RPC that the caller's class does not allow");
        }
        is_allowed
    }

    /// Authorizes a gRPC request, and returns its caller.
    pub(super) fn authorize<T>(&self, request: &Request<T>, call: Call<'_>) -> Result<MemberId, Status> {
        let caller = request.extensions().get::<RpcPeer>();
        if let Some(RpcPeer(peer)) = caller {
            self.charge(*peer, Load::Calls)?;
        }
        match caller {
            Some(RpcPeer(peer)) if self.allows(*peer, call) => Ok(*peer),
            Some(_) => Err(Status::permission_denied("the caller's class does not allow this call")),
            None => Err(Status::unauthenticated("a call without an authenticated peer")),
        }
    }
}

#[cfg(test)]
mod tests;
