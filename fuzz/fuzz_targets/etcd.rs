//! Fuzzes the etcd v3 API with a sequence of calls on an empty store. Each call is a method byte, a length byte and the
//! protobuf message.
#![no_main]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_etcd::{Cluster, ClusterMember, Etcd, EtcdOptions};
use engenho_store::{StoreOptions, testing};
use http_body_util::{BodyExt, Full};
use libfuzzer_sys::fuzz_target;
use revoada_core::{ClusterId, MemberId};
use tower::ServiceExt;

const METHODS: &str = "KV/Range KV/Put KV/DeleteRange KV/Txn KV/Compact Watch/Watch Lease/LeaseGrant Lease/LeaseRevoke \
    Lease/LeaseKeepAlive Lease/LeaseTimeToLive Maintenance/Alarm Maintenance/HashKV Maintenance/MoveLeader";
/// Timeout of each call, because watches never end.
const CALL_TIMEOUT: Duration = Duration::from_millis(2);

struct EmptyCluster;

#[async_trait::async_trait]
impl Cluster for EmptyCluster {
    fn id(&self) -> ClusterId {
        ClusterId([0; 32])
    }

    fn me(&self) -> MemberId {
        MemberId([0; 32])
    }

    fn members(&self) -> Vec<ClusterMember> {
        Vec::new()
    }

    async fn move_leader(&self, _: MemberId) -> Result<(), String> {
        Ok(())
    }
}

async fn call_all(mut input: &[u8]) {
    let client = testing::client_with(StoreOptions::default());
    let (etcd, commits) = Etcd::new(client, Arc::new(EmptyCluster), EtcdOptions::default());
    tokio::spawn(commits);
    while let [method, length, rest @ ..] = input
        && let Some((message, rest)) = rest.split_at_checked(usize::from(*length))
    {
        let method = METHODS.split(' ').cycle().nth(usize::from(*method)).unwrap();
        let frame = Bytes::from([&[0, 0, 0, 0, *length], message].concat());
        let request = http::Request::post(format!("/etcdserverpb.{method}"))
            .header("content-type", "application/grpc")
            .body(tonic::body::Body::new(Full::new(frame)));
        let response = etcd.clone().oneshot(request.unwrap());
        let _ = tokio::time::timeout(CALL_TIMEOUT, async { response.await.unwrap().collect().await }).await;
        input = rest;
    }
}

fuzz_target!(|input: &[u8]| {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.unwrap().block_on(call_all(input));
});
