//! Startup of the kubelet: builds its components, gives each its dependencies, and starts their loops.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_client::Client;
use engenho_cri::Runtime;
use engenho_features::Feature;
use engenho_mounts::{VolumeError, VolumeEvent, Volumes, VolumesSetup};
use engenho_podspec::{CgroupVersion, MemoryPolicy};
use foundation::task;
use futures_util::future::BoxFuture;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::api_objects::ApiObjects;
use crate::cgroups::Cgroups;
use crate::checkpoint::{CheckpointStore, PodCheckpoint};
use crate::devices::DeviceManager;
use crate::dra::{Dra, DraOptions};
use crate::events::{Kind, Recorder};
use crate::eviction::EvictionManager;
use crate::eviction::shared_disk::SharedDisk;
use crate::eviction::space::SpaceGuard;
use crate::handle::{KubeletHandle, ServerDeps};
use crate::housekeeping::Housekeeping;
use crate::images::gc::ImageGc;
use crate::images::verifier::Verifier;
use crate::images::{ImageManager, ImageStoreLookup};
use crate::instrumented::Instrumented;
use crate::logs::LogRotator;
use crate::logs::last::LastLogs;
use crate::metrics::Metrics;
use crate::mirror_client::MirrorClient;
use crate::mirror_pods::MirrorPods;
use crate::node_state::NodeState;
use crate::node_status::NodeStatusUpdater;
use crate::options::{KubeletSetup, Tuning};
use crate::pleg::{LastRelist, Pleg};
use crate::pod_cache::PodCache;
use crate::pods::{
    Admission, CheckpointDeps, ContainerStarter, Killer, PodCleanup, PodWorkers, ResizeDeps, SandboxCreator,
    StatusDeps, WorkerDeps,
};
use crate::pods_api::PodsApi;
use crate::qos::QosCgroups;
use crate::shutdown::ShutdownManager;
use crate::source_sync::{Progress, Synced};
use crate::stats::StatsProvider;
use crate::status_manager::StatusManager;
use crate::user_namespaces::UserNamespaces;
use crate::{oom, pod_resources, prober, sources};

/// Capacity of the queue of volume Events.
const VOLUME_EVENTS_MAX: usize = 256;
/// Delay between attempts to reach the container runtime at startup.
const RUNTIME_RETRY: Duration = Duration::from_secs(1);

/// A failure to start the kubelet.
#[derive(Debug, thiserror::Error)]
pub enum KubeletError {
    /// The checkpoint directory cannot be created or read.
    #[error("failed to open the kubelet's checkpoint directory {path}: {source}")]
    Directory {
        /// Path of the directory.
        path: String,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The volume manager cannot start.
    #[error("failed to start the kubelet's volume manager: {0}")]
    Volumes(#[from] VolumeError),
    /// Two metrics have the same name.
    #[error("failed to register kubelet metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// A running kubelet.
pub struct Kubelet {
    handle: KubeletHandle,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Kubelet {
    /// Starts a kubelet. It does not wait for the container runtime or the API server: both may appear later, and may
    /// be unavailable at any time.
    ///
    /// # Errors
    /// A failure that retrying does not fix, such as an unusable directory.
    pub fn start(mut options: KubeletSetup) -> Result<Self, KubeletError> {
        options.tuning.drop_disabled(options.settings.features);
        options.settings.cpu_period_us = options.tuning.cpu_period_us.or(options.settings.cpu_period_us);
        if options.settings.cgroup_version == CgroupVersion::V1 && options.tuning.memory != MemoryPolicy::default() {
            tracing::warn!("ignoring the kubelet's settings for swap and memory QoS, which need cgroup v2");
            options.tuning.memory = MemoryPolicy::default();
        }
        options.settings.memory = options.tuning.memory;
        let (tasks, stop) = (TaskTracker::new(), options.stop.clone());
        // The name is part of the on-disk format.
        let dir = options.dir.join("agent");
        let unusable = |source| KubeletError::Directory {
            path: dir.display().to_string(),
            source,
        };
        let store = CheckpointStore::open(dir.clone()).map_err(unusable)?;
        let checkpoints = store.load().map_err(unusable)?;
        let (volume_events, events) = mpsc::channel(VOLUME_EVENTS_MAX);
        let components = Components::new(options, volume_events, tasks.clone())?;
        let workers = components.pod_workers(store, checkpoints);
        let handle = components.handle(workers.clone());
        let startup = stop
            .clone()
            .run_until_cancelled_owned(Box::pin(components.run(workers, events)));
        task::critical("kubelet startup", startup).spawn_tracked(&tasks);
        Ok(Self { handle, tasks, stop })
    }

    /// Returns a handle for querying the kubelet.
    pub fn handle(&self) -> KubeletHandle {
        self.handle.clone()
    }

    /// Stops the kubelet and waits for its tasks. Pods keep running.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.stop.cancel();
            self.tasks.close();
            self.tasks.wait().await;
        })
    }
}

/// The building blocks from which the kubelet's parts are assembled. It exists only during startup.
struct Components {
    client: Client,
    runtime: Arc<dyn Runtime>,
    node: Arc<NodeState>,
    dir: PathBuf,
    static_pods: Option<PathBuf>,
    log_links: Option<PathBuf>,
    last_logs: Arc<LastLogs>,
    tuning: Tuning,
    metrics: Arc<Metrics>,
    recorder: Recorder,
    objects: Arc<ApiObjects>,
    pod_cache: Arc<PodCache>,
    mirror_pods: Arc<MirrorPods>,
    status_manager: Arc<StatusManager>,
    volumes: Volumes,
    devices: Arc<DeviceManager>,
    dra: Arc<Dra>,
    verifier: Option<Arc<Verifier>>,
    image_store: ImageStoreLookup,
    cgroups: Cgroups,
    qos: Arc<QosCgroups>,
    stats: Arc<StatsProvider>,
    shared_disk: Arc<SharedDisk>,
    last_relist: Arc<LastRelist>,
    excuses: Arc<prober::Excuses>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Components {
    fn new(
        options: KubeletSetup,
        volume_events: mpsc::Sender<VolumeEvent>,
        tasks: TaskTracker,
    ) -> Result<Self, KubeletError> {
        let (client, settings, dir, stop) = (options.client, options.settings, options.dir, options.stop);
        let metrics = Arc::new(Metrics::new()?);
        let (recorder, recording) = Recorder::new(client.clone(), settings.name.clone(), stop.clone());
        task::critical("kubelet event recorder", recording).spawn_tracked(&tasks);
        let (objects, informers) = ApiObjects::new(client.clone(), options.reader, settings.name.clone(), stop.clone());
        task::critical("kubelet Service and Node informers", informers).spawn_tracked(&tasks);
        let devices = DeviceManager::new(dir.join("device-plugins"), stop.clone());
        let volumes = Volumes::new(VolumesSetup::new(
            dir.clone(),
            client.clone(),
            settings.features.version(),
            settings.name.clone(),
            settings.allocatable.clone(),
            volume_events,
        ))?;
        let dra = Dra::start(DraOptions {
            client: client.clone(),
            features: settings.features,
            dir: &dir,
            node: objects.node(),
            registry: &metrics.registry,
            tasks: tasks.clone(),
            stop: stop.clone(),
        })?;
        let runtime: Arc<dyn Runtime> = Arc::new(Instrumented::new(options.runtime, Arc::clone(&metrics)));
        let verifies = settings.features.enabled(Feature::KubeletEnsureSecretPulledImages);
        let verifier = verifies.then(|| Verifier::load(&dir, options.tuning.pull_verification.clone()));
        let cgroups = Cgroups::new(settings.cgroup_version, settings.cgroup_driver);
        let node = Arc::new(NodeState::new(settings));
        let (pod_cache, mirror_pods) = (Arc::new(PodCache::default()), Arc::new(MirrorPods::default()));
        let stats = StatsProvider::new(
            runtime.clone(),
            node.clone(),
            pod_cache.clone(),
            volumes.clone(),
            dir.clone(),
        );
        let stats = Arc::new(stats);
        let image_gc = Arc::new(ImageGc {
            runtime: runtime.clone(),
            node: node.clone(),
            pod_cache: pod_cache.clone(),
            recorder: recorder.clone(),
            policy: options.tuning.images,
            verifier: verifier.clone(),
            records: tokio::sync::Mutex::default(),
            kept: parking_lot::Mutex::default(),
        });
        Ok(Self {
            shared_disk: Arc::new(SharedDisk {
                store: options.volume_store,
                state: Arc::default(),
                dir: dir.clone(),
                stats: stats.clone(),
                image_gc,
                lookup: Arc::default(),
                thresholds: options.tuning.eviction.clone(),
            }),
            status_manager: Arc::new(StatusManager::new(client.clone(), mirror_pods.clone())),
            qos: Arc::new(QosCgroups::new(
                cgroups.clone(),
                node.clone(),
                pod_cache.clone(),
                volumes.clone(),
            )),
            stats,
            objects: Arc::new(objects),
            excuses: Arc::default(),
            last_relist: Arc::default(),
            static_pods: options.static_pods,
            log_links: options.log_links,
            last_logs: Arc::new(LastLogs::new(dir.join("last-logs"))),
            tuning: options.tuning,
            client,
            runtime,
            node,
            dir,
            metrics,
            recorder,
            pod_cache,
            mirror_pods,
            volumes,
            devices,
            dra,
            verifier,
            image_store: options.image_store,
            cgroups,
            tasks,
            stop,
        })
    }

    fn pod_workers(&self, store: CheckpointStore, checkpoints: Vec<PodCheckpoint>) -> Arc<PodWorkers> {
        let admission = Admission::new(self.node.clone(), self.objects.clone(), self.pod_cache.clone());
        let deps = Arc::new(self.worker_deps(store));
        PodWorkers::new(deps, admission, checkpoints, self.tasks.clone())
    }

    fn worker_deps(&self, store: CheckpointStore) -> WorkerDeps {
        let images = ImageManager::new(
            self.runtime.clone(),
            self.recorder.clone(),
            self.dir.join("config.json"),
            self.tuning.parallel_pulls,
        )
        .with_store(self.image_store.clone())
        .with_verifier(self.verifier.clone());
        let images = Arc::new(images.with_providers(self.tuning.credential_providers.clone()));
        let user_namespaces = Arc::new(UserNamespaces::default());
        let capacity_freed = Arc::new(Notify::new());
        WorkerDeps {
            runtime: self.runtime.clone(),
            node: self.node.clone(),
            recorder: self.recorder.clone(),
            metrics: self.metrics.clone(),
            volumes: self.volumes.clone(),
            volume_store: self.shared_disk.store.clone(),
            devices: self.devices.clone(),
            user_namespaces: user_namespaces.clone(),
            stop: self.stop.clone(),
            restart_delay_max: self.tuning.restart_delay_max,
            sandboxes: SandboxCreator {
                runtime: self.runtime.clone(),
                recorder: self.recorder.clone(),
                metrics: self.metrics.clone(),
                objects: self.objects.clone(),
                dra: self.dra.clone(),
                cgroups: self.cgroups.clone(),
                qos: self.qos.clone(),
            },
            starter: ContainerStarter {
                runtime: self.runtime.clone(),
                node: self.node.clone(),
                recorder: self.recorder.clone(),
                objects: self.objects.clone(),
                images: images.clone(),
                devices: self.devices.clone(),
                dra: self.dra.clone(),
                volumes: self.volumes.clone(),
                disks: self.shared_disk.state.clone(),
                pods_dir: self.dir.join("pods"),
                log_links: self.log_links.clone(),
            },
            killer: Killer {
                runtime: self.runtime.clone(),
                node: self.node.clone(),
                recorder: self.recorder.clone(),
                pod_cache: self.pod_cache.clone(),
            },
            cleanup: PodCleanup {
                node: self.node.clone(),
                metrics: self.metrics.clone(),
                volumes: self.volumes.clone(),
                devices: self.devices.clone(),
                dra: self.dra.clone(),
                cgroups: self.cgroups.clone(),
                qos: self.qos.clone(),
                capacity_freed: capacity_freed.clone(),
                images,
                user_namespaces: user_namespaces.clone(),
                checkpoints: store.clone(),
                last_logs: self.last_logs.clone(),
                objects: self.objects.clone(),
                pods_dir: self.dir.join("pods"),
                log_links: self.log_links.clone(),
            },
            prober: Arc::new(prober::Context {
                runtime: self.runtime.clone(),
                recorder: self.recorder.clone(),
                metrics: self.metrics.clone(),
                excuses: self.excuses.clone(),
                started: Instant::now(),
                version: self.node.features().version(),
                stop: self.stop.clone(),
            }),
            resize: Arc::new(ResizeDeps {
                runtime: self.runtime.clone(),
                node: self.node.clone(),
                node_object: self.objects.node(),
                recorder: self.recorder.clone(),
                pod_cache: self.pod_cache.clone(),
                cgroups: self.cgroups.clone(),
                qos: self.qos.clone(),
                capacity_freed,
            }),
            status: Arc::new(StatusDeps {
                node: self.node.clone(),
                metrics: self.metrics.clone(),
                manager: self.status_manager.clone(),
                pod_cache: self.pod_cache.clone(),
                dra: self.dra.clone(),
                devices: self.devices.clone(),
            }),
            checkpoint: Arc::new(CheckpointDeps {
                store,
                user_namespaces,
                devices: self.devices.clone(),
            }),
        }
    }

    fn handle(&self, workers: Arc<PodWorkers>) -> KubeletHandle {
        KubeletHandle {
            runtime: self.runtime.clone(),
            node: self.node.clone(),
            node_object: self.objects.node(),
            pod_cache: self.pod_cache.clone(),
            mirror_pods: self.mirror_pods.clone(),
            volumes: self.volumes.clone(),
            stats: self.stats.clone(),
            metrics: self.metrics.clone(),
            last_relist: self.last_relist.clone(),
            shared_disk: self.shared_disk.clone(),
            excuses: self.excuses.clone(),
            shutdown: Arc::new(ShutdownManager {
                workers,
                pod_cache: self.pod_cache.clone(),
                node: self.node.clone(),
                status_manager: self.status_manager.clone(),
                grace: self.tuning.shutdown,
                fails_pods: self.tuning.shutdown_fails_pods,
                by_priority: self.tuning.shutdown_by_priority.clone(),
            }),
            server: Arc::new(ServerDeps {
                client: self.client.clone(),
                tuning: self.tuning.clone(),
                last_logs: self.last_logs.clone(),
                cgroups: self.cgroups.clone(),
                tasks: self.tasks.clone(),
                stop: self.stop.clone(),
            }),
        }
    }

    /// Waits for the container runtime, restores the checkpointed pods, and starts all loops.
    async fn run(self, workers: Arc<PodWorkers>, volume_events: mpsc::Receiver<VolumeEvent>) {
        let (volumes, dra, stop) = (self.volumes.clone(), self.dra.clone(), self.stop.clone());
        // The volume manager must finish by itself: cancelling it would leave its own tasks behind.
        let volume_manager = async move {
            let handlers = [dra.plugin_handler()];
            volumes.run(&handlers, stop).await;
        };
        // Neither can start afresh: one owns the plugin registrations, the other the statuses in flight.
        task::critical("kubelet volume manager", volume_manager).spawn_tracked(&self.tasks);
        let (status_manager, stop) = (self.status_manager.clone(), self.stop.clone());
        let writes = async move { status_manager.run(stop).await };
        task::critical("kubelet status manager", writes).spawn_tracked(&self.tasks);

        self.wait_for_runtime().await;
        let settings = self.node.settings();
        self.recorder
            .node(&settings.name, Kind::Normal, "Starting", "Starting kubelet.");
        if settings.cgroup_version == CgroupVersion::V1 {
            let message = "cgroup v1 support is in maintenance mode, please migrate to cgroup v2";
            self.recorder.node(&settings.name, Kind::Warning, "CgroupV1", message);
        }
        crate::images::access::admit_present_users(&*self.runtime, &self.image_store).await;
        self.qos.update().await;
        workers.restore().await;
        self.start_loops(workers, volume_events);
    }

    /// Runs a loop that cannot start afresh, until the kubelet stops.
    fn critical(&self, name: &'static str, run: BoxFuture<'static, ()>) {
        task::critical(name, self.stop.clone().run_until_cancelled_owned(run)).spawn_tracked(&self.tasks);
    }

    /// Runs a loop until the kubelet stops. After a panic, it starts again from a clone of `state`.
    fn restarting<S, F>(&self, name: &'static str, state: S, run: impl Fn(S) -> F + Send + 'static)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        task::restarting_until(name, self.stop.clone(), move || run(state.clone())).spawn_tracked(&self.tasks);
    }

    /// Retries until the container runtime responds, and records its name and version.
    async fn wait_for_runtime(&self) {
        let mut is_reported = false;
        loop {
            match self.runtime.version().await {
                Ok(version) => return self.node.set_runtime(version.runtime_name, &version.runtime_version),
                Err(error) if !is_reported => {
                    is_reported = true;
                    tracing::warn!(%error, "failed to reach the container runtime; no pods start until it responds");
                    let reason = "container runtime is down".to_owned();
                    self.node.update_status(|status| &mut status.not_ready, Some(reason));
                }
                Err(_) => {}
            }
            tokio::time::sleep(RUNTIME_RETRY).await;
        }
    }

    /// Starts the loops that run until the kubelet stops.
    fn start_loops(&self, workers: Arc<PodWorkers>, volume_events: mpsc::Receiver<VolumeEvent>) {
        let progress: Arc<Progress> = Arc::new(watch::channel(Synced::default()).0);
        let mirror_client = Arc::new(MirrorClient {
            client: self.client.clone(),
            mirror_pods: self.mirror_pods.clone(),
            pod_cache: self.pod_cache.clone(),
            status_manager: self.status_manager.clone(),
            node_object: self.objects.node(),
        });
        let image_gc = self.shared_disk.image_gc.clone();
        let pod_resources = pod_resources::Lister {
            pod_cache: self.pod_cache.clone(),
            devices: self.devices.clone(),
            dra: self.dra.clone(),
        };
        let api_source = sources::ApiSource {
            client: self.client.clone(),
            node_name: self.node.name(),
            workers: workers.clone(),
            mirror_client: mirror_client.clone(),
            progress: progress.clone(),
        };
        let file_source = sources::FileSource {
            dir: self.static_pods.clone(),
            features: self.node.features(),
            node_name: self.node.name(),
            workers: workers.clone(),
            mirror_pods: self.mirror_pods.clone(),
            progress: progress.clone(),
        };
        let pleg = Pleg {
            runtime: self.runtime.clone(),
            workers: workers.clone(),
            metrics: self.metrics.clone(),
            last_relist: self.last_relist.clone(),
            progress: progress.clone(),
        };
        let node_status = NodeStatusUpdater {
            runtime: self.runtime.clone(),
            node: self.node.clone(),
            volumes: self.volumes.clone(),
            devices: self.devices.clone(),
            last_relist: self.last_relist.clone(),
        };
        let eviction = EvictionManager {
            workers: workers.clone(),
            pod_cache: self.pod_cache.clone(),
            stats: self.stats.clone(),
            image_gc: image_gc.clone(),
            last_logs: self.last_logs.clone(),
            shared_disk: self.shared_disk.clone(),
            node: self.node.clone(),
            recorder: self.recorder.clone(),
            metrics: self.metrics.clone(),
            thresholds: self.tuning.eviction.clone(),
        };
        let space_guard = SpaceGuard {
            eviction: eviction.clone(),
            volumes: self.volumes.clone(),
            cgroups: self.cgroups.clone(),
        };
        let log_rotator = LogRotator {
            runtime: self.runtime.clone(),
            pod_cache: self.pod_cache.clone(),
            rotation: self.tuning.logs,
            progress: progress.clone(),
        };
        let housekeeping = Housekeeping {
            workers: workers.clone(),
            image_gc,
            volumes: self.volumes.clone(),
            dra: self.dra.clone(),
            log_links: self.log_links.clone(),
            last_logs: self.last_logs.clone(),
            progress: progress.clone(),
        };
        let volume_events = record_volume_events(self.recorder.clone(), volume_events);
        self.critical("kubelet volume event recorder", Box::pin(volume_events));
        self.critical("kubelet device manager", Box::pin(self.devices.clone().run()));
        let state = (pod_resources, self.dir.join("pod-resources"), self.stop.clone());
        self.restarting("kubelet pod resources server", state, |(lister, dir, stop)| {
            lister.run(dir, stop)
        });
        if self.node.features().enabled(Feature::PodsAPI) {
            let api = PodsApi {
                pod_cache: self.pod_cache.clone(),
                synced: progress.subscribe(),
                codec: engenho_protobuf::Codec::for_version(self.node.features().version()),
                dir: self.dir.clone(),
                stop: self.stop.clone(),
            };
            self.restarting("kubelet pods API server", api, PodsApi::run);
        }
        self.restarting("kubelet QoS cgroup updater", self.qos.clone(), QosCgroups::run);
        if self.node.features().enabled(Feature::MutableCSINodeAllocatableCount) {
            self.restarting(
                "kubelet CSI attach limit updater",
                self.volumes.clone(),
                Volumes::update_attach_limits,
            );
        }
        if self.node.features().enabled(Feature::ResourceHealthStatus) {
            self.restarting(
                "kubelet device health loop",
                workers.clone(),
                PodWorkers::follow_device_health,
            );
        }
        self.restarting("kubelet resize retry loop", workers, PodWorkers::retry_deferred_resizes);
        let state = (self.recorder.clone(), self.node.name());
        self.restarting("kubelet OOM watcher", state, |(recorder, node)| {
            oom::run(recorder, node)
        });
        self.restarting("kubelet pod informer", api_source, sources::ApiSource::run);
        self.restarting("kubelet static pod source", file_source, sources::FileSource::run);
        let state = (mirror_client, progress);
        self.restarting("kubelet mirror client", state, |(client, progress)| {
            client.run(progress)
        });
        self.restarting("kubelet PLEG", pleg, Pleg::run);
        self.restarting("kubelet node status updater", node_status, NodeStatusUpdater::run);
        self.restarting("kubelet eviction manager", eviction, EvictionManager::run);
        self.restarting("kubelet space guard", space_guard, SpaceGuard::run);
        self.restarting("kubelet log rotator", log_rotator, LogRotator::run);
        self.restarting("kubelet housekeeping", housekeeping, Housekeeping::run);
    }
}

async fn record_volume_events(recorder: Recorder, mut events: mpsc::Receiver<VolumeEvent>) {
    while let Some(event) = events.recv().await {
        if event.is_warning {
            recorder.warning(&event.pod, event.reason, event.message);
        } else {
            recorder.normal(&event.pod, event.reason, event.message);
        }
    }
}
