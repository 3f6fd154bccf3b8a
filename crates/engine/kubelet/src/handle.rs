//! Public handle of a running kubelet: its pods, containers, logs, stats and Node status.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{Runtime, v1};
use engenho_mounts::{VolumeError, Volumes};
use engenho_podspec::NodeSettings;
use foundation::finding::Finding;
use foundation::ordered::Order;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cgroups::Cgroups;
use crate::clock;
use crate::disk_state::{DiskCharges, full_claim};
use crate::eviction::shared_disk::{DiskShare, SharedDisk};
use crate::logs::last::LastLogs;
use crate::metrics::Metrics;
use crate::mirror_pods::MirrorPods;
use crate::node_report::NodeStatusReport;
use crate::node_state::NodeState;
use crate::node_status::pleg_problem;
use crate::options::Tuning;
use crate::pleg::LastRelist;
use crate::pod_cache::PodCache;
use crate::pod_view::{ContainerView, LookupError, PodView};
use crate::prober::Excuses;
use crate::shutdown::ShutdownManager;
use crate::sources::static_pod_reference;
use crate::stats::{StatsProvider, Summary};

/// Dependencies of the server beyond the public methods of [`KubeletHandle`].
pub(crate) struct ServerDeps {
    /// For TokenReviews and SubjectAccessReviews.
    pub client: engenho_client::Client,
    /// For `/configz`.
    pub tuning: Tuning,
    /// For `/metrics/cadvisor`.
    pub cgroups: Cgroups,
    /// For `/lastLogs`.
    pub last_logs: Arc<LastLogs>,
    /// Runs the streaming connections.
    pub tasks: TaskTracker,
    pub stop: CancellationToken,
}

/// Handle of a running kubelet. Cheap to clone.
#[derive(Clone)]
pub struct KubeletHandle {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) node: Arc<NodeState>,
    pub(crate) node_object: watch::Receiver<Option<Arc<Node>>>,
    pub(crate) pod_cache: Arc<PodCache>,
    pub(crate) mirror_pods: Arc<MirrorPods>,
    pub(crate) volumes: Volumes,
    pub(crate) stats: Arc<StatsProvider>,
    pub(crate) shared_disk: Arc<SharedDisk>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) last_relist: Arc<LastRelist>,
    pub(crate) excuses: Arc<Excuses>,
    pub(crate) shutdown: Arc<ShutdownManager>,
    pub(crate) server: Arc<ServerDeps>,
}

impl KubeletHandle {
    /// Renews the service account tokens of pods that were not signed by the key with this ID.
    pub fn set_token_key(&self, key_id: &str) {
        self.volumes.set_token_key(key_id);
    }

    /// Returns the kubelet's part of the disk of its [`VolumeStore`](crate::VolumeStore).
    pub fn volume_disk_share(&self) -> BoxFuture<'_, DiskShare> {
        Box::pin(self.shared_disk.share())
    }

    /// Removes unused images of `bytes`, if they share that disk.
    pub fn make_room_for_volumes(&self, bytes: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.shared_disk.remove_images(bytes))
    }

    /// Returns the existing directories of a pod's cgroup in the freezer's hierarchy, or `None` if that is not mounted.
    pub fn pod_freezers(&self, uid: &str) -> Option<Vec<PathBuf>> {
        let folder = |name: &str| self.server.cgroups.folder("freezer", name);
        let names = engenho_podspec::cgroups::possible_cgroups(uid, &self.node.settings());
        let found = names.iter().map(|name| folder(name)).filter(|path| path.is_dir());
        folder("").is_dir().then(|| found.collect())
    }

    /// Ignores the failures of a pod's probes that start before `time` has passed, because the pod is paused.
    pub fn excuse_probes(&self, uid: &str, time: Duration) {
        self.excuses.set(uid, time);
    }

    /// Returns the owners of the space on the disk of `path`, or `None` until they are known. Blocks.
    pub fn disk_charges(&self, path: &Path) -> Option<DiskCharges> {
        let state = &self.shared_disk.state;
        state.has_measured().then(|| state.charges(path).unwrap_or_default())
    }

    /// Describes the claims whose pods may not write, and the emptyDirs that are kept after a failover. Blocks.
    pub fn disk_findings(&self) -> Vec<Finding> {
        let claims = self.volumes.claim_directories().unwrap_or_default().into_iter();
        let full = claims.filter(|claim| claim.is_full);
        let full = full.map(|claim| full_claim(&format!("{}/{}", claim.namespace, claim.claim), &claim.volume));
        let kept = self.volumes.kept_empty_dirs().into_iter().map(|kept| {
            let message = format!(
                "the emptyDirs of the pod {}/{}, which was moved off this node, are kept for a day in {}",
                kept.namespace,
                kept.pod,
                kept.path.display()
            );
            Finding::notice("EmptyDirsKept", message, "copy what you need, or remove that directory")
        });
        Vec::from_iter(full.chain(kept))
    }

    /// Returns the name of the Node.
    pub fn node_name(&self) -> String {
        self.node.name()
    }

    /// Returns the UID of the Node, once observed. A Node that is deleted and recreated gets a new UID.
    pub fn node_uid(&self) -> Option<String> {
        self.node_object.borrow().as_ref()?.metadata.uid.clone()
    }

    /// Watches the Node object; `None` until it is first seen.
    pub fn node(&self) -> watch::Receiver<Option<Arc<Node>>> {
        self.node_object.clone()
    }

    /// Returns the container runtime, for exec, attach and port-forward.
    pub fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.runtime
    }

    /// Returns all pods on this node, including terminal ones, sorted by namespace and name.
    pub fn pods(&self) -> Vec<Arc<PodView>> {
        let mut views = self.pod_cache.all();
        views.order_by(|one, other| {
            let key = |view: &PodView| (view.pod.metadata.namespace.clone(), view.pod.metadata.name.clone());
            key(one).cmp(&key(other))
        });
        views
    }

    /// Returns the namespace, name and first referenced resource of each static pod that refers to API objects, sorted.
    pub fn static_pod_references(&self) -> Vec<(String, String, String)> {
        let reference = |view: Arc<PodView>| {
            let (resource, metadata) = (static_pod_reference(&view.pod)?, &view.pod.metadata);
            Some((metadata.namespace.clone()?, metadata.name.clone()?, resource.to_owned()))
        };
        let mut all = Vec::from_iter(self.pod_cache.all().into_iter().filter_map(reference));
        all.order();
        all
    }

    /// Looks up a pod by name and, if given, by UID. A static pod also matches the UID of its mirror pod.
    ///
    /// # Errors
    /// The pod is not on this node.
    pub fn pod(&self, namespace: &str, name: &str, uid: Option<&str>) -> Result<Arc<PodView>, LookupError> {
        let is_match = |view: &Arc<PodView>| {
            let metadata = &view.pod.metadata;
            let own = metadata.uid.as_deref().unwrap_or_default();
            metadata.namespace.as_deref() == Some(namespace)
                && metadata.name.as_deref() == Some(name)
                && uid.is_none_or(|uid| {
                    uid == own
                        || self
                            .mirror_pods
                            .uid_in_api(&view.pod, own)
                            .is_some_and(|mirror| mirror == uid)
                })
        };
        let found = self.pod_cache.all().into_iter().filter(is_match);
        // A pod that is being replaced may still be here, so take the newest.
        let newest = found.max_by_key(|view| (view.pod.metadata.creation_timestamp.clone(), !view.is_terminating));
        newest.ok_or_else(|| LookupError::NoPod {
            pod: format!("{namespace}/{name}"),
        })
    }

    /// Returns the running instance of a container, for exec and attach.
    ///
    /// # Errors
    /// The pod has no such container, or the container is not running.
    pub fn running(&self, pod: &PodView, container: &str) -> Result<ContainerView, LookupError> {
        pod.running(container)
    }

    /// Returns the container instance whose log to serve: the latest, or with `previous` the one before.
    ///
    /// # Errors
    /// The pod has no such container, the container has not started, or it has no previous instance.
    pub fn logged(&self, pod: &PodView, container: &str, previous: bool) -> Result<ContainerView, LookupError> {
        pod.logged(container, previous)
    }

    /// Returns the resource usage of the node, pods and containers (`/stats/summary`), at most a few seconds old.
    pub async fn statistics(&self) -> Arc<Summary> {
        self.stats.summary().await
    }

    /// Checks the kubelet's health, for `/healthz`.
    ///
    /// # Errors
    /// The PLEG has not completed a relist for three minutes, or ever.
    pub fn health(&self) -> Result<(), String> {
        pleg_problem(self.last_relist.get(), clock::now_ms()).map_or(Ok(()), Err)
    }

    /// Returns the registry behind `/metrics`. Metric names are upstream's.
    pub fn metrics(&self) -> &prometheus::Registry {
        &self.metrics.registry
    }

    /// Watches the kubelet's part of the Node status: runtime, images, volumes and pressure conditions. The caller
    /// writes each change to the Node.
    pub fn node_status(&self) -> watch::Receiver<Arc<NodeStatusReport>> {
        self.node.watch_status()
    }

    /// Confirms that the Node's `volumesInUse` now lists these volumes. Attachable volumes are mounted only after that.
    pub fn reported_in_use(&self, names: &[String]) {
        self.volumes.reported_in_use(names);
    }

    /// Returns the UIDs of the pods in whose directories a CSI volume is mounted.
    ///
    /// # Errors
    /// The pods' directories or the mount table cannot be read.
    pub async fn pods_with_volume(&self, driver: &str, handle: &str) -> Result<Vec<String>, VolumeError> {
        self.volumes.pods_with(driver, handle).await
    }

    /// Restarts a pod on new mounts of a CSI driver's volumes, in the background. A pod that cannot restart fails.
    pub fn remount(&self, pod_uid: &str, driver: &str) {
        self.shutdown.workers.remount(pod_uid, driver);
    }

    /// Returns the current node settings.
    pub fn settings(&self) -> Arc<NodeSettings> {
        self.node.settings()
    }

    /// Replaces the host's resolvers and search domains, for the sandboxes that are created from now on.
    pub fn set_host_dns(&self, dns: v1::DnsConfig) {
        self.node.set_host_dns(dns);
    }

    /// Runs a graceful node shutdown: stops all pods within the [`ShutdownGrace`](crate::ShutdownGrace). Keep the
    /// kubelet running until this completes, then stop it.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shutdown.run(None))
    }

    /// Returns whether a node shutdown has suspended a pod, or the pod has ended.
    pub fn has_stopped(&self, pod_uid: &str) -> bool {
        self.shutdown.workers.is_suspended(pod_uid) || self.pod_cache.active().iter().all(|view| view.uid() != pod_uid)
    }

    /// Like [`Self::shutdown`], for a node that has only `limit` for its pods, such as a container.
    pub fn shutdown_within(&self, limit: std::time::Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.shutdown.run(Some(limit)))
    }
}
