//! Leads each request to its service, or refuses it with the way that there is instead.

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
use crate::commit::Queue;
use crate::maintenance::VERSION;
use crate::replica::{EtcdOptions, Replica};
use crate::unary::Answering;
use crate::{Answer, Answers, pb, status};

pub(crate) const KV: &str = "/etcdserverpb.KV";
/// How often health is looked at for those who watch it.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

/// All gRPC services of one replica. Cheap to clone.
#[derive(Clone)]
pub struct Etcd(Replica);

impl Etcd {
    /// The service, and the work that commits its writes: that has to run as long as the service is used, and never ends.
    pub fn new(client: StoreClient, cluster: Arc<dyn Cluster>, options: EtcdOptions) -> (Self, BoxFuture<'static, ()>) {
        let (queue, waiting) = Queue::new();
        let replica = Replica::new(client, cluster, options, queue);
        (Self(replica.clone()), replica.commit_all(waiting).boxed())
    }
}

/// The answer to a method of etcd that has no meaning here.
fn refusal(method: &str) -> Option<Status> {
    let instead = match method {
        "Authenticate" => return Some(status::AUTH_NOT_ENABLED.into()),
        "AuthEnable" => return Some(status::NO_ROOT_USER.into()),
        "UserGet" | "UserDelete" | "UserChangePassword" | "UserGrantRole" | "UserRevokeRole" => {
            return Some(status::USER_NOT_FOUND.into());
        }
        "RoleGet" | "RoleDelete" | "RoleGrantPermission" | "RoleRevokePermission" => {
            return Some(status::ROLE_NOT_FOUND.into());
        }
        "UserAdd" | "RoleAdd" => "there are no users and roles: clients show a certificate of the group system:masters",
        "MemberAdd" => "members are added with `engenho ticket` and `engenho join TICKET`",
        "MemberRemove" => "members are removed with `engenho leave` or `engenho expel MEMBER`",
        "MemberPromote" => "members are promoted by themselves, or with `engenho promote MEMBER`",
        "MemberUpdate" => "members tell each other their addresses: see `engenho up --advertise`",
        "Downgrade" => "the store has no versions of etcd to go back to",
        "Snapshot" => {
            "the store is no bbolt file: copy keys with `etcdctl make-mirror`, or back up a stopped member's data directory"
        }
        _ => return None,
    };
    Some(Status::unimplemented(format!("engenho: {instead}")))
}

fn refuse(status: Status) -> Answering {
    std::future::ready(Ok(status.into_http())).boxed()
}

impl Service<Request<Body>> for Etcd {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Answering {
        let (service, method) = request.uri().path().rsplit_once('/').unwrap_or_default();
        if let Some(refusal) = refusal(method) {
            return refuse(refusal);
        }
        if request.headers().get("hasleader").is_some_and(|value| value == "true")
            && !self.0.client.consensus.status().quorum
        {
            return refuse(status::NO_LEADER.into());
        }
        if request.method() != http::Method::POST {
            return std::future::ready(Ok(self.0.page(request.uri().path()))).boxed();
        }
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(engenho_etcd_wire::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let broken = |error: tonic_reflection::server::Error| refuse(Status::internal(error.to_string()));
        // Each of these takes messages of at most 4 MiB, and is always ready.
        let replica = self.0.clone();
        match service {
            KV => {
                let (head, body) = request.into_parts();
                let answering = replica.kv(&head.uri.path()[KV.len() + 1..], body);
                answering.unwrap_or_else(|| refuse(Status::unimplemented("engenho: KV has no such method")))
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
            _ => refuse(Status::unimplemented(
                "engenho: there is no such service in etcd's API, version 3",
            )),
        }
    }
}

impl Replica {
    /// What probes ask for in plain HTTP.
    fn page(&self, path: &str) -> Response<Body> {
        let has_quorum = self.client.consensus.status().quorum;
        let (status, text) = match path {
            "/health" | "/readyz" if !has_quorum => (
                StatusCode::SERVICE_UNAVAILABLE,
                r#"{"health":"false","reason":"RAFT NO LEADER"}"#.to_owned(),
            ),
            "/health" => (StatusCode::OK, r#"{"health":"true","reason":""}"#.to_owned()),
            "/livez" | "/readyz" => (StatusCode::OK, "ok\n".to_owned()),
            "/metrics" => (StatusCode::OK, self.metrics(has_quorum)),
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

    /// The few of etcd's own that its tools and alerts look for at this port.
    fn metrics(&self, has_leader: bool) -> String {
        let stats = self.store().stats();
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let resident = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
        let resident_kib: u64 = resident.and_then(|kib| kib.trim().parse().ok()).unwrap_or_default();
        let gauges = [
            ("etcd_server_has_leader", u64::from(has_leader)),
            ("etcd_server_quota_backend_bytes", self.options.quota_bytes),
            ("etcd_mvcc_db_total_size_in_bytes", self.store().bytes()),
            ("etcd_debugging_mvcc_keys_total", stats.keys as u64),
            ("etcd_debugging_mvcc_current_revision", stats.revision),
            ("etcd_debugging_mvcc_compact_revision", stats.compacted),
            ("process_resident_memory_bytes", resident_kib << 10),
        ];
        gauges
            .map(|(name, value)| format!("# TYPE {name} gauge\n{name} {value}\n"))
            .concat()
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
    type WatchStream = Answers<HealthCheckResponse>;

    async fn check(&self, _: tonic::Request<HealthCheckRequest>) -> Answer<HealthCheckResponse> {
        Ok(tonic::Response::new(self.health()))
    }

    async fn watch(&self, _: tonic::Request<HealthCheckRequest>) -> Answer<Self::WatchStream> {
        let changes = futures_util::stream::unfold((self.clone(), None), |(replica, told)| async move {
            while told == Some(replica.health()) {
                tokio::time::sleep(HEALTH_INTERVAL).await;
            }
            let now = replica.health();
            Some((Ok(now), (replica, Some(now))))
        });
        Ok(tonic::Response::new(changes.boxed()))
    }
}
