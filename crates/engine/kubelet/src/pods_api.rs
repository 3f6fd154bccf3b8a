//! The pods API (KEP-4188): the node's pods and their latest statuses, over gRPC for agents on the node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use engenho_protobuf::Codec;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use self::v1alpha1::pods_server::{Pods, PodsServer};
use self::v1alpha1::{
    EventType, GetPodRequest, GetPodResponse, ListPodsRequest, ListPodsResponse, WatchPodsEvent, WatchPodsRequest,
};
use crate::pod_cache::PodCache;
use crate::source_sync::Synced;

#[allow(missing_docs, unreachable_pub, dead_code, clippy::all, clippy::pedantic)]
mod v1alpha1 {
    include!(concat!(env!("OUT_DIR"), "/pods/v1alpha1.rs"));
}

type PodsByUid = BTreeMap<String, Arc<Pod>>;
/// An event of a watch, before its pod is encoded.
type Change = (EventType, Option<Arc<Pod>>);

/// The `Pods` gRPC service.
#[derive(Clone)]
pub(crate) struct PodsApi {
    pub pod_cache: Arc<PodCache>,
    pub synced: watch::Receiver<Synced>,
    pub codec: Codec,
    /// The kubelet's root directory.
    pub dir: PathBuf,
    pub stop: CancellationToken,
}

impl PodsApi {
    /// Serves the API until the kubelet stops.
    pub(crate) async fn run(self) {
        let socket = self.dir.join("pods-api/pods-api.sock");
        let stop = self.stop.clone();
        crate::grpc::serve(&socket, Routes::new(PodsServer::new(self)), &stop).await;
    }

    /// Returns the pods. Until all sources have synced, a client would take missing ones for deleted.
    fn pods(&self) -> Result<PodsByUid, Status> {
        match self.synced.borrow().is_complete() {
            true => Ok(self.pod_cache.desired()),
            false => Err(Status::failed_precondition("Kubelet is initializing")),
        }
    }
}

fn encode(codec: Codec, pod: &Pod) -> Result<Vec<u8>, Status> {
    let json = serde_json::to_vec(pod).ok();
    let message = json.and_then(|json| codec.transcode("v1", "Pod", &json));
    message.ok_or_else(|| Status::internal("failed to marshal pod"))
}

/// Returns the events that lead from `before` to `now`. Deletions come first, because a new pod may reuse the name.
fn changes(before: &PodsByUid, now: &PodsByUid) -> Vec<Change> {
    let deleted = before.iter().filter(|(uid, _)| !now.contains_key(*uid));
    let deleted = deleted.map(|(_, pod)| (EventType::Deleted, Some(Arc::clone(pod))));
    let changed = now.iter().filter_map(|(uid, pod)| {
        let kind = match before.get(uid) {
            None => EventType::Added,
            Some(old) if Arc::ptr_eq(old, pod) || old == pod => return None,
            Some(_) => EventType::Modified,
        };
        Some((kind, Some(Arc::clone(pod))))
    });
    deleted.chain(changed).collect()
}

#[tonic::async_trait]
impl Pods for PodsApi {
    type WatchPodsStream = BoxStream<'static, Result<WatchPodsEvent, Status>>;

    /// A watch compares the pods with those that it last sent, so a slow client skips states and nothing queues up.
    async fn watch_pods(&self, _: Request<WatchPodsRequest>) -> Result<Response<Self::WatchPodsStream>, Status> {
        let changed = self.pod_cache.watch();
        let sent = self.pods()?;
        let mut initial = changes(&PodsByUid::new(), &sent);
        initial.push((EventType::InitialSyncComplete, None));
        let state = (Arc::clone(&self.pod_cache), changed, sent);
        let later = stream::unfold(state, |(cache, mut changed, sent)| async move {
            changed.changed().await.ok()?;
            let now = cache.desired();
            Some((stream::iter(changes(&sent, &now)), (cache, changed, now)))
        });
        let codec = self.codec;
        let event = move |(kind, pod): Change| -> Result<WatchPodsEvent, Status> {
            Ok(WatchPodsEvent {
                r#type: kind.into(),
                pod: pod.map(|pod| encode(codec, &pod)).transpose()?.unwrap_or_default(),
            })
        };
        let events = stream::iter(initial).chain(later.flatten()).map(event);
        Ok(Response::new(
            events.take_until(self.stop.clone().cancelled_owned()).boxed(),
        ))
    }

    async fn list_pods(&self, _: Request<ListPodsRequest>) -> Result<Response<ListPodsResponse>, Status> {
        let pods = self.pods()?;
        let pods = pods
            .values()
            .map(|pod| encode(self.codec, pod))
            .collect::<Result<_, _>>()?;
        Ok(Response::new(ListPodsResponse { pods }))
    }

    async fn get_pod(&self, request: Request<GetPodRequest>) -> Result<Response<GetPodResponse>, Status> {
        let uid = request.into_inner().pod_uid;
        let pod = self.pods()?.remove(&uid);
        let pod = pod.ok_or_else(|| Status::not_found(format!("pod with UID {uid} not found")))?;
        let pod = encode(self.codec, &pod)?;
        Ok(Response::new(GetPodResponse { pod }))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engenho_features::KubernetesVersion;
    use foundation::Wait;
    use serde_json::json;
    use tonic::Code;

    use super::v1alpha1::pods_client::PodsClient;
    use super::*;
    use crate::pod_view::PodView;

    fn set(cache: &PodCache, uid: &str, phase: &str) {
        let pod = json!({"metadata": {"uid": uid}, "status": {"phase": phase}});
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod).unwrap());
        let view = PodView {
            allocated: Arc::clone(&pod),
            pod,
            sandbox: None,
            containers: Vec::new(),
            is_terminating: false,
        };
        cache.set(uid, view);
    }

    #[tokio::test]
    async fn pods_are_served_on_the_socket_once_the_sources_have_synced() {
        let dir = tempfile::tempdir().unwrap();
        let (progress, synced) = watch::channel(Synced::default());
        let codec = Codec::for_version(KubernetesVersion::V1_37);
        let cache = Arc::new(PodCache::default());
        let stop = CancellationToken::new();
        let api = PodsApi {
            pod_cache: Arc::clone(&cache),
            synced,
            codec,
            dir: dir.path().to_owned(),
            stop: stop.clone(),
        };
        let phase = |message: &[u8]| {
            let framed = engenho_protobuf::frame_object("v1", "Pod", message);
            codec.decode(&framed, None).unwrap()["status"]["phase"].clone()
        };
        let calls = async {
            let url = format!("unix://{}/pods-api/pods-api.sock", dir.path().display());
            let endpoint = tonic::transport::Endpoint::from_shared(url).unwrap();
            let wait = Wait::new("the socket", Duration::from_secs(30));
            let channel = wait.until_some(|| async { endpoint.connect().await.ok() }).await;
            let mut client = PodsClient::new(channel.unwrap());
            set(&cache, "a", "Pending");
            let early = client.list_pods(ListPodsRequest {}).await.unwrap_err();
            assert_eq!(early.code(), Code::FailedPrecondition);
            progress.send_replace(Synced { api: true, files: true });
            let listed = client.list_pods(ListPodsRequest {}).await.unwrap().into_inner();
            assert_eq!(Vec::from_iter(listed.pods.iter().map(|pod| phase(pod))), ["Pending"]);

            let mut events = client.watch_pods(WatchPodsRequest {}).await.unwrap().into_inner();
            for expected in [EventType::Added, EventType::InitialSyncComplete] {
                assert_eq!(events.message().await.unwrap().unwrap().r#type(), expected);
            }
            set(&cache, "a", "Running");
            let modified = events.message().await.unwrap().unwrap();
            assert_eq!(
                (modified.r#type(), phase(&modified.pod)),
                (EventType::Modified, json!("Running"))
            );
            let get = || GetPodRequest {
                pod_uid: "a".to_owned(),
            };
            assert_eq!(client.get_pod(get()).await.unwrap().into_inner().pod, modified.pod);

            set(&cache, "a", "Running");
            tokio::task::yield_now().await;
            cache.mark_removed("a");
            assert_eq!(events.message().await.unwrap().unwrap().r#type(), EventType::Deleted);
            assert_eq!(client.get_pod(get()).await.unwrap_err().code(), Code::NotFound);
            stop.cancel();
            assert_eq!(events.message().await.unwrap(), None);
        };
        let both = futures_util::future::join(api.run(), calls);
        tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    }
}
