//! The services Cluster and Auth: who has a replica, and that nobody has a password.

use revoada_core::{ClusterId, MemberId};
use tonic::{Request, Response};

use crate::replica::Replica;
use crate::{Answer, pb};

/// A member that has a replica.
#[derive(Debug, Clone)]
pub struct ClusterMember {
    /// Its key. Clients see the first eight bytes.
    pub id: MemberId,
    /// Its name.
    pub name: String,
    /// Where other members reach it.
    pub peer_urls: Vec<String>,
    /// Where clients do, if they can over the network.
    pub client_urls: Vec<String>,
    /// Whether it votes; else it is what etcd calls a learner.
    pub votes: bool,
}

/// What the service asks about the cluster around it.
#[async_trait::async_trait]
pub trait Cluster: Send + Sync + 'static {
    /// The cluster's id.
    fn id(&self) -> ClusterId;

    /// This member's.
    fn me(&self) -> MemberId;

    /// All that have a replica.
    fn members(&self) -> Vec<ClusterMember>;

    /// Has this member, which leads, hand over to a voter. The error is for people.
    async fn move_leader(&self, to: MemberId) -> Result<(), String>;
}

/// An id in etcd's 64 bits. In hexadecimal digits it begins as `engenho status` shows it.
pub(crate) fn short(id: &[u8; 32]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| id[at]))
}

impl Replica {
    /// This member's id for clients.
    pub fn id(&self) -> u64 {
        short(self.cluster.me().as_bytes())
    }
}

#[tonic::async_trait]
impl pb::cluster_server::Cluster for Replica {
    async fn member_list(&self, request: Request<pb::MemberListRequest>) -> Answer<pb::MemberListResponse> {
        if request.get_ref().linearizable {
            self.linearize().await?;
        }
        let members = self.cluster.members().into_iter().map(|member| pb::Member {
            id: short(member.id.as_bytes()),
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
    async fn auth_disable(&self, _: Request<pb::AuthDisableRequest>) -> Answer<pb::AuthDisableResponse> {
        Ok(Response::new(pb::AuthDisableResponse { header: self.header() }))
    }

    async fn auth_status(&self, _: Request<pb::AuthStatusRequest>) -> Answer<pb::AuthStatusResponse> {
        Ok(Response::new(pb::AuthStatusResponse {
            header: self.header(),
            enabled: false,
            auth_revision: 1,
        }))
    }

    async fn user_list(&self, _: Request<pb::AuthUserListRequest>) -> Answer<pb::AuthUserListResponse> {
        Ok(Response::new(pb::AuthUserListResponse {
            header: self.header(),
            users: Vec::new(),
        }))
    }

    async fn role_list(&self, _: Request<pb::AuthRoleListRequest>) -> Answer<pb::AuthRoleListResponse> {
        Ok(Response::new(pb::AuthRoleListResponse {
            header: self.header(),
            roles: Vec::new(),
        }))
    }
}
