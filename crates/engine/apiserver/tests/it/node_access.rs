//! Node Leases, and kubelets on a replica that lags.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apiserver::{ApiServer, Identity};
use parking_lot::Mutex;
use revoada_core::command::RequestId;
use revoada_core::consensus::{Applied, BoxFuture, Consensus, ConsensusStatus, ProposeError, ReadError};
use serde_json::{Value, json};

use crate::it::harness::{World, request};

/// A replica that sees the `missed` writes only when it catches up.
pub(crate) struct Lagging {
    pub inner: Arc<dyn Consensus>,
    pub leader: ApiServer,
    pub missed: Mutex<Vec<http::Request<engenho_apiserver::Body>>>,
}

impl Consensus for Lagging {
    fn propose(
        &self,
        payload: Bytes,
        fence: Option<u64>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        self.inner.propose(payload, fence, deadline)
    }

    fn propose_as(
        &self,
        request: RequestId,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        self.inner.propose_as(request, payload, deadline)
    }

    fn read_index(&self, deadline: Duration) -> BoxFuture<'_, Result<u64, ReadError>> {
        let missed = std::mem::take(&mut *self.missed.lock());
        Box::pin(async move {
            for write in missed {
                let expected = if write.method() == "POST" { 201 } else { 200 };
                assert_eq!(self.leader.handle(write).await.status(), expected);
            }
            self.inner.read_index(deadline).await
        })
    }

    fn status(&self) -> ConsensusStatus {
        self.inner.status()
    }
}

#[tokio::test]
async fn lagging_replica_catches_up_before_denying_a_kubelet() {
    let w = World::new().await;
    let spec = json!({"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    let follower = w.server(Arc::new(Lagging {
        inner: w.consensus.clone(),
        leader: w.api.clone(),
        missed: Mutex::new(vec![request(
            "POST",
            "/api/v1/namespaces/default/pods",
            "application/json",
            Some(pod),
        )]),
    }));
    for (node, code) in [("n1", 200), ("n2", 403)] {
        let mut get = request("GET", "/api/v1/namespaces/default/pods/p", "application/json", None);
        get.extensions_mut().insert(Identity {
            user: format!("system:node:{node}"),
            groups: vec!["system:nodes".into(), "system:authenticated".into()],
            ..Identity::default()
        });
        assert_eq!(follower.handle(get).await.status(), code, "{node}");
    }
}

#[tokio::test]
async fn node_lease_is_owned_by_its_node() {
    let w = World::new().await;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}});
    let (_, node) = w.call("POST", "/api/v1/nodes", Some(node)).await;
    let (_, leases) = w.call("GET", "/apis/coordination.k8s.io/v1/leases", None).await;
    let owners = |index: usize| &leases["items"][index]["metadata"]["ownerReferences"];
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": node["metadata"]["uid"]});
    assert_eq!((owners(0), owners(1)), (&json!([owner]), &Value::Null));
}
