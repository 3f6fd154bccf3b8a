//! etcd's Cluster and Auth services: the member list, and an auth status that is always disabled.

use revoada_core::{ClusterId, MemberId};
use tonic::{Request, Response};

use crate::replica::Replica;
use crate::{RpcResult, pb};

/// A member that has a replica.
#[derive(Debug, Clone)]
pub struct ClusterMember {
    /// Member ID. etcd clients see its first eight bytes.
    pub id: MemberId,
    /// Member name.
    pub name: String,
    /// URLs at which other members reach this member.
    pub peer_urls: Vec<String>,
    /// URLs for etcd clients. Empty if the member does not serve them over the network.
    pub client_urls: Vec<String>,
    /// True for a voter. Other members are reported as learners.
    pub votes: bool,
}

/// Cluster membership and leadership transfer, as the etcd services need them.
#[async_trait::async_trait]
pub trait Cluster: Send + Sync + 'static {
    /// Returns the cluster ID.
    fn id(&self) -> ClusterId;

    /// Returns this member's ID.
    fn me(&self) -> MemberId;

    /// Returns all members that have a replica.
    fn members(&self) -> Vec<ClusterMember>;

    /// Transfers leadership from this member to the voter `to`. The error is a human-readable message.
    async fn move_leader(&self, to: MemberId) -> Result<(), String>;
}

/// Truncates an ID to etcd's 64 bits. In hexadecimal, the result starts like the ID in `engenho status`.
pub(crate) fn truncate_id(id: &[u8; 32]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| id[at]))
}

impl Replica {
    /// Returns this member's etcd member ID.
    pub(crate) fn id(&self) -> u64 {
        truncate_id(self.cluster.me().as_bytes())
    }
}

#[tonic::async_trait]
impl pb::cluster_server::Cluster for Replica {
    async fn member_list(&self, request: Request<pb::MemberListRequest>) -> RpcResult<pb::MemberListResponse> {
        if request.get_ref().linearizable {
            self.linearize().await?;
        }
        let members = self.cluster.members().into_iter().map(|member| pb::Member {
            id: truncate_id(member.id.as_bytes()),
            name: member.name,
            peer_urls: member.peer_urls,
            client_urls: member.client_urls,
            is_learner: !member.votes,
        });
        Ok(Response::new(pb::MemberListResponse {
            header: self.header(),
            members: members.collect(),
        }))
    }
}

#[tonic::async_trait]
impl pb::auth_server::Auth for Replica {
    async fn auth_disable(&self, _: Request<pb::AuthDisableRequest>) -> RpcResult<pb::AuthDisableResponse> {
        Ok(Response::new(pb::AuthDisableResponse { header: self.header() }))
    }

    async fn auth_status(&self, _: Request<pb::AuthStatusRequest>) -> RpcResult<pb::AuthStatusResponse> {
        Ok(Response::new(pb::AuthStatusResponse {
            header: self.header(),
            enabled: false,
            auth_revision: 1,
        }))
    }

    async fn user_list(&self, _: Request<pb::AuthUserListRequest>) -> RpcResult<pb::AuthUserListResponse> {
        Ok(Response::new(pb::AuthUserListResponse {
            header: self.header(),
            users: Vec::new(),
        }))
    }

    async fn role_list(&self, _: Request<pb::AuthRoleListRequest>) -> RpcResult<pb::AuthRoleListResponse> {
        Ok(Response::new(pb::AuthRoleListResponse {
            header: self.header(),
            roles: Vec::new(),
        }))
    }
}
