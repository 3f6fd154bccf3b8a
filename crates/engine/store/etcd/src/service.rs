//! Request routing: gRPC services, HTTP health endpoints, and errors for unsupported etcd methods.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use engenho_etcd_wire::v3electionpb::election_server::ElectionServer;
use engenho_etcd_wire::v3lockpb::lock_server::LockServer;
use engenho_store::StoreClient;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use http::{Request, Response, StatusCode};
use tonic::Status;
use tonic::body::Body;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tower::Service;

use crate::cluster::Cluster;
use crate::commit::CommitQueue;
use crate::maintenance::VERSION;
use crate::replica::{EtcdOptions, Replica};
use crate::unary::ResponseFuture;
use crate::{RpcResult, RpcStream, pb, status};

pub(crate) const KV: &str = "/etcdserverpb.KV";
/// Polling interval for gRPC health watches.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

/// All gRPC services of one replica. Cheap to clone.
#[derive(Clone)]
pub struct Etcd(Replica);

impl Etcd {
    /// Creates the service and its group commit loop. The loop never completes, and must run as long as the service is
    /// in use.
    pub fn new(client: StoreClient, cluster: Arc<dyn Cluster>, options: EtcdOptions) -> (Self, BoxFuture<'static, ()>) {
        let (queue, waiting) = CommitQueue::new();
        let replica = Replica::new(client, cluster, options, queue);
        (Self(replica.clone()), replica.commit_all(waiting).boxed())
    }
}

/// Returns the error for an unsupported etcd method, with the alternative where there is one.
fn unsupported(method: &str) -> Option<Status> {
    let instead = match method {
        "Authenticate" => return Some(status::AUTH_NOT_ENABLED.into()),
        "AuthEnable" => return Some(status::NO_ROOT_USER.into()),
        "UserGet" | "UserDelete" | "UserChangePassword" | "UserGrantRole" | "UserRevokeRole" => {
            return Some(status::USER_NOT_FOUND.into());
        }
        "RoleGet" | "RoleDelete" | "RoleGrantPermission" | "RoleRevokePermission" => {
            return Some(status::ROLE_NOT_FOUND.into());
        }
        "UserAdd" | "RoleAdd" => {
            "etcd users and roles are not supported: authenticate with a client certificate in the group system:masters"
        }
        "MemberAdd" => "members are added with `engenho ticket` and `engenho join TICKET`",
        "MemberRemove" => "members are removed with `engenho leave` or `engenho expel MEMBER`",
        "MemberPromote" => "members are promoted automatically, or with `engenho promote MEMBER`",
        "MemberUpdate" => "members announce their addresses automatically: see `engenho up --advertise`",
        "Downgrade" => "downgrade is not supported: the store does not use etcd's storage versions",
        "Snapshot" => {
            "the store is not a bbolt file: copy keys with `etcdctl make-mirror`, or back up a stopped member's data directory"
        }
        _ => return None,
    };
    Some(Status::unimplemented(format!("engenho: {instead}")))
}

fn reject(status: Status) -> ResponseFuture {
    std::future::ready(Ok(status.into_http())).boxed()
}

impl Service<Request<Body>> for Etcd {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ResponseFuture {
        let (service, method) = request.uri().path().rsplit_once('/').unwrap_or_default();
        if let Some(unsupported) = unsupported(method) {
            return reject(unsupported);
        }
        if request.headers().get("hasleader").is_some_and(|value| value == "true")
            && !self.0.client.consensus.status().quorum
        {
            return reject(status::NO_LEADER.into());
        }
        if request.method() != http::Method::POST {
            return std::future::ready(Ok(self.0.http_endpoint(request.uri().path()))).boxed();
        }
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(engenho_etcd_wire::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let broken = |error: tonic_reflection::server::Error| reject(Status::internal(error.to_string()));
        // Each of these servers accepts messages of up to 4 MiB and is always ready.
        let replica = self.0.clone();
        match service {
            KV => {
                let (head, body) = request.into_parts();
                let pending = replica.kv(&head.uri.path()[KV.len() + 1..], body);
                pending.unwrap_or_else(|| reject(Status::unimplemented("engenho: unknown method of the KV service")))
            }
            "/etcdserverpb.Watch" => pb::watch_server::WatchServer::new(replica).call(request),
            "/etcdserverpb.Lease" => pb::lease_server::LeaseServer::new(replica).call(request),
            "/etcdserverpb.Maintenance" => pb::maintenance_server::MaintenanceServer::new(replica).call(request),
            "/etcdserverpb.Cluster" => pb::cluster_server::ClusterServer::new(replica).call(request),
            "/etcdserverpb.Auth" => pb::auth_server::AuthServer::new(replica).call(request),
            "/v3lockpb.Lock" => LockServer::new(replica).call(request),
            "/v3electionpb.Election" => ElectionServer::new(replica).call(request),
            "/grpc.health.v1.Health" => HealthServer::new(replica).call(request),
            "/grpc.reflection.v1.ServerReflection" => reflection()
                .build_v1()
                .map_or_else(broken, |mut server| server.call(request)),
            "/grpc.reflection.v1alpha.ServerReflection" => reflection()
                .build_v1alpha()
                .map_or_else(broken, |mut server| server.call(request)),
            _ => reject(Status::unimplemented(
                "engenho: unknown service; only the etcd v3 API is served",
            )),
        }
    }
}

impl Replica {
    /// Serves the plain HTTP endpoints for probes, metrics and the version.
    fn http_endpoint(&self, path: &str) -> Response<Body> {
        let has_quorum = self.client.consensus.status().quorum;
        let (status, text) = match path {
            "/health" | "/readyz" if !has_quorum => (
                StatusCode::SERVICE_UNAVAILABLE,
                r#"{"health":"false","reason":"RAFT NO LEADER"}"#.to_owned(),
            ),
            "/health" => (StatusCode::OK, r#"{"health":"true","reason":""}"#.to_owned()),
            "/livez" | "/readyz" => (StatusCode::OK, "ok\n".to_owned()),
            "/metrics" => match self.metrics(has_quorum) {
                Ok(text) => (StatusCode::OK, text),
                Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
            },
            "/version" => (
                StatusCode::OK,
                format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"3.5.0"}}"#),
            ),
            _ => (StatusCode::NOT_FOUND, String::new()),
        };
        let mut response = Response::new(Body::new(text));
        *response.status_mut() = status;
        response
    }

    fn health(&self) -> HealthCheckResponse {
        let status = if self.client.consensus.status().quorum {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        HealthCheckResponse { status: status.into() }
    }
}

#[tonic::async_trait]
impl Health for Replica {
    type WatchStream = RpcStream<HealthCheckResponse>;

    async fn check(&self, _: tonic::Request<HealthCheckRequest>) -> RpcResult<HealthCheckResponse> {
        Ok(tonic::Response::new(self.health()))
    }

    async fn watch(&self, _: tonic::Request<HealthCheckRequest>) -> RpcResult<Self::WatchStream> {
        let changes = futures_util::stream::unfold((self.clone(), None), |(replica, last_sent)| async move {
            while last_sent == Some(replica.health()) {
                tokio::time::sleep(HEALTH_INTERVAL).await;
            }
            let now = replica.health();
            Some((Ok(now), (replica, Some(now))))
        });
        Ok(tonic::Response::new(changes.boxed()))
    }
}
