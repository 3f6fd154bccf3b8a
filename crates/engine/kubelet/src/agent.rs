//! The agent itself: what it is made of, and in which order that begins.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engenho_cri::Runtime;
use engenho_mounts::{VolumeError, VolumeEvent, Volumes, VolumesOptions};
use engenho_podspec::CgroupVersion;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cgroups::Cgroups;
use crate::devices::Devices;
use crate::dra::{Dra, DraOptions};
use crate::events::{Kind, Recorder};
use crate::handle::AgentHandle;
use crate::images::Images;
use crate::instrumented::Instrumented;
use crate::known::Known;
use crate::metrics::Metrics;
use crate::mirrors::{self, Mirrors};
use crate::node::{self, NodeFacts};
use crate::objects::Objects;
use crate::options::AgentOptions;
use crate::pods::Pods;
use crate::relist::{self, LastSeen};
use crate::shared::Shared;
use crate::sources::{self, Progress, Synced};
use crate::stats::Gatherer;
use crate::statuses::Statuses;
use crate::table::Table;
use crate::{collect, eviction, oom, pod_resources, probes};

/// Most events of volumes that wait to be recorded.
const VOLUME_EVENTS_MAX: usize = 256;
/// Delay between tries to reach the runtime at the start.
const RUNTIME_RETRY: Duration = Duration::from_secs(1);

/// Why an agent cannot start.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// A directory of the agent's own.
    #[error("the node agent cannot use {path}: {source}")]
    Directory {
        /// Which one.
        path: String,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The part that looks after volumes.
    #[error("the node agent cannot look after volumes: {0}")]
    Volumes(#[from] VolumeError),
    /// Two metrics of one name.
    #[error("the node agent cannot count: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// A running agent.
pub struct Agent {
    handle: AgentHandle,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Agent {
    /// Starts an agent. It returns before the runtime and the API are reached: both may come later, and go and come
    /// again.
    ///
    /// # Errors
    /// Something that doesn't get better by waiting: a directory that cannot be used.
    pub fn start(options: AgentOptions) -> Result<Self, AgentError> {
        let (tasks, stop) = (TaskTracker::new(), options.stop.clone());
        let dir = options.dir.join("agent");
        let at = |source| AgentError::Directory {
            path: dir.display().to_string(),
            source,
        };
        let known = Known::open(dir.clone()).map_err(at)?;
        let records = known.load().map_err(at)?;
        let (client, settings) = (options.client, options.settings);
        let metrics = Arc::new(Metrics::new()?);
        let (recorder, recording) = Recorder::new(client.clone(), settings.name.clone(), stop.clone());
        tasks.spawn(recording);
        let (objects, following) = Objects::new(client.clone(), settings.name.clone(), stop.clone());
        tasks.spawn(following);
        let devices = Devices::new(options.dir.join("device-plugins"), stop.clone());
        let (volume_events, events) = mpsc::channel(VOLUME_EVENTS_MAX);
        let volumes = Volumes::new(VolumesOptions {
            dir: options.dir.clone(),
            client: client.clone(),
            node_name: settings.name.clone(),
            allocatable: settings.allocatable.clone(),
            events: volume_events,
        })?;
        let dra = Dra::start(DraOptions {
            client: client.clone(),
            dir: &options.dir,
            node: objects.node(),
            registry: &metrics.registry,
            tasks: tasks.clone(),
            stop: stop.clone(),
        })?;
        let mirrors = Arc::new(Mirrors::default());
        let runtime: Arc<dyn Runtime> = Arc::new(Instrumented::new(options.runtime, Arc::clone(&metrics)));
        let shared = Arc::new(Shared {
            images: Images::new(
                runtime.clone(),
                recorder.clone(),
                options.dir.join("config.json"),
                options.tuning.parallel_pulls,
            )
            .with_providers(options.tuning.credential_providers.clone()),
            probes: Arc::new(probes::Context {
                runtime: runtime.clone(),
                recorder: recorder.clone(),
                metrics: metrics.clone(),
                started: Instant::now(),
                stop: stop.clone(),
            }),
            statuses: Statuses::new(client.clone(), mirrors.clone()),
            cgroups: Cgroups::new(settings.cgroup_version, settings.cgroup_driver),
            client,
            runtime,
            runtime_name: OnceLock::new(),
            settings: Arc::new(settings).into(),
            dir: options.dir,
            log_links: options.log_links,
            tuning: options.tuning,
            volumes,
            objects,
            recorder,
            table: Table::default(),
            mirrors,
            known,
            metrics,
            gatherer: Gatherer::default(),
            seen_images: collect::SeenImages::default(),
            facts: watch::channel(Arc::new(NodeFacts::at_start())).0,
            ids: parking_lot::Mutex::default(),
            devices,
            dra,
            room: Notify::new(),
            tiers: Notify::new(),
            going_down: CancellationToken::new(),
            stop: stop.clone(),
            tasks: tasks.clone(),
        });
        let pods = Pods::new(shared, records);
        let seen = Arc::new(LastSeen::default());
        let handle = AgentHandle {
            pods: pods.clone(),
            seen: seen.clone(),
        };
        let running = run(pods, seen, options.static_pods, events);
        let until = stop.clone();
        tasks.spawn(async move {
            until.run_until_cancelled(running).await;
        });
        Ok(Self { handle, tasks, stop })
    }

    /// What others see of the agent.
    pub fn handle(&self) -> AgentHandle {
        self.handle.clone()
    }

    /// Ends the agent and waits for its tasks. Pods run on.
    pub async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// Begins all that goes on as long as the agent does, once the runtime is there.
async fn run(
    pods: Arc<Pods>,
    seen: Arc<LastSeen>,
    static_pods: Option<std::path::PathBuf>,
    volume_events: mpsc::Receiver<VolumeEvent>,
) {
    let shared = pods.shared().clone();
    let volumes = {
        let shared = shared.clone();
        async move {
            let handlers = [shared.dra.plugin_handler()];
            shared.volumes.run_with_plugins(&handlers, shared.stop.clone()).await;
        }
    };
    // It has to end by itself, or what it began would be left behind.
    shared.tasks.spawn(volumes);
    let statuses = {
        let shared = shared.clone();
        async move { shared.statuses.run(shared.stop.clone()).await }
    };
    shared.tasks.spawn(statuses);
    let name = reach(&shared).await;
    let _ = shared.runtime_name.set(name);
    let (node, settings) = (shared.node_name(), shared.settings());
    shared
        .recorder
        .node(&node, Kind::Normal, "Starting", "Starting kubelet.");
    if settings.cgroup_version == CgroupVersion::V1 {
        let message = "cgroup v1 support is in maintenance mode, please migrate to cgroup v2";
        shared.recorder.node(&node, Kind::Warning, "CgroupV1", message);
    }
    let progress: Arc<Progress> = Arc::new(watch::channel(Synced::default()).0);
    collect::write_tiers(&shared).await;
    pods.restore().await;
    let mirroring = {
        let (shared, mut synced) = (shared.clone(), progress.subscribe());
        async move {
            // Before that nobody knows which mirrors there are.
            if synced.wait_for(|synced| synced.api).await.is_ok() {
                mirrors::run(shared).await;
            }
        }
    };
    let go = |what: BoxFuture<'static, ()>| {
        let stop = shared.stop.clone();
        shared.tasks.spawn(async move {
            stop.run_until_cancelled(what).await;
        });
    };
    go(tell_volumes(shared.clone(), volume_events).boxed());
    go(shared.devices.clone().run().boxed());
    go(pod_resources::run(shared.clone()).boxed());
    go(collect::follow_tiers(shared.clone()).boxed());
    go(pods.clone().follow_room().boxed());
    go(oom::run(shared.clone()).boxed());
    go(sources::follow_api(pods.clone(), progress.clone()).boxed());
    go(sources::follow_files(pods.clone(), static_pods, progress.clone()).boxed());
    go(mirroring.boxed());
    go(relist::run(pods.clone(), seen.clone(), progress.clone()).boxed());
    go(node::run(shared.clone(), seen).boxed());
    go(eviction::run(pods.clone()).boxed());
    go(collect::rotate(shared.clone(), progress.clone()).boxed());
    go(collect::run(pods, progress).boxed());
}

/// Waits for the runtime, and gives its name.
async fn reach(shared: &Shared) -> String {
    let mut is_told = false;
    loop {
        match shared.runtime.version().await {
            Ok(version) => {
                let name = version.runtime_name.clone();
                shared.facts.send_modify(|facts| {
                    Arc::make_mut(facts).runtime_version = format!("{name}://{}", version.runtime_version);
                });
                return name;
            }
            Err(error) if !is_told => {
                is_told = true;
                tracing::warn!(%error, "no pods until the container runtime answers");
                shared.facts.send_modify(|facts| {
                    Arc::make_mut(facts).not_ready = Some("container runtime is down".to_owned());
                });
            }
            Err(_) => {}
        }
        tokio::time::sleep(RUNTIME_RETRY).await;
    }
}

async fn tell_volumes(shared: Arc<Shared>, mut events: mpsc::Receiver<VolumeEvent>) {
    while let Some(event) = events.recv().await {
        if event.is_warning {
            shared.recorder.warning(&event.pod, event.reason, event.message);
        } else {
            shared.recorder.normal(&event.pod, event.reason, event.message);
        }
    }
}
