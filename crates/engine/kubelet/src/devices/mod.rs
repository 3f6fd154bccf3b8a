//! Device manager: the device plugin API, through which plugins offer devices such as GPUs to pods.
//!
//! Plugins register on a socket ([`DeviceManager::run`]) and then stream their devices with ListAndWatch. `pool` tracks
//! the allocations. A pod's devices are allocated before anything of it starts and released when it has terminated.
//! Allocations survive a kubelet restart in the pod's checkpoint.

mod error;
mod plugin;
mod pool;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::v1;
use engenho_podspec::Devices as CriDevices;
use foundation::{file, input, task};
use k8s_openapi::api::core::v1::{Pod, ResourceStatus};
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Request, Response, Status};

use self::error::DeviceError;
use self::plugin::{Plugin, device_health};
pub use self::pool::DeviceCount;
pub(crate) use self::pool::{Allocation, PodDevices};
use self::pool::{DevicePool, DeviceRequest, choose};
use self::v1beta1::registration_server::{Registration, RegistrationServer};
use self::v1beta1::{Empty, RegisterRequest};

/// Generated messages and services of the device plugin API.
pub(crate) mod v1beta1 {
    #![allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
    tonic::include_proto!("v1beta1");
}

const VERSION: &str = "v1beta1";
/// Registration socket, in the device plugin directory.
const SOCKET: &str = "kubelet.sock";
/// File of the resources that had a plugin when the kubelet stopped. After a restart, their pods wait for the plugin.
const RESOURCES: &str = "resources.json";
/// Mode of the device plugin directory, as upstream.
const DIR_MODE: u32 = 0o750;
/// Maximum number of resources.
const RESOURCES_MAX: usize = 256;
/// Maximum length of a resource or socket name, in bytes.
const NAME_BYTES_MAX: usize = 317;
/// Time for a disconnected plugin to return before its resource is removed.
const DISCONNECT_GRACE_PERIOD: Duration = Duration::from_secs(300);
/// Maximum time that a pod waits for a plugin that is still starting.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before the registration socket is created again after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// Maximum number of concurrent calls on one connection.
const CALLS_MAX: usize = 8;

struct Registered {
    plugin: Plugin,
    /// Cancels the plugin's ListAndWatch task.
    _stop: DropGuard,
}

/// Tracks device plugins and allocates their devices to pods.
pub(crate) struct DeviceManager {
    dir: PathBuf,
    pool: Mutex<DevicePool>,
    /// Serialises changes, so that an older checkpoint cannot replace a newer one.
    changing: Mutex<()>,
    /// Plugins by resource name.
    plugins: Mutex<BTreeMap<String, Registered>>,
    counts: watch::Sender<BTreeMap<String, DeviceCount>>,
    /// Serialises allocation, so that each pod sees the allocations of earlier pods.
    allocating: tokio::sync::Mutex<()>,
    stop: CancellationToken,
}

impl DeviceManager {
    /// Creates a manager for the device plugin directory `dir`. It is idle until [`DeviceManager::run`].
    pub(crate) fn new(dir: PathBuf, stop: CancellationToken) -> Arc<Self> {
        let known = input::read(dir.join(RESOURCES), input::FILE_BYTES_MAX).ok();
        let known: BTreeSet<String> = known
            .and_then(|text| serde_json::from_slice(&text).ok())
            .unwrap_or_default();
        let mut pool = DevicePool::default();
        known
            .iter()
            .take(RESOURCES_MAX)
            .for_each(|name| pool.set(name, BTreeMap::new()));
        Arc::new(Self {
            dir,
            counts: watch::channel(pool.counts()).0,
            pool: Mutex::new(pool),
            changing: Mutex::default(),
            plugins: Mutex::default(),
            allocating: tokio::sync::Mutex::default(),
            stop,
        })
    }

    /// Watches the device counts by resource name.
    pub(crate) fn counts(&self) -> watch::Receiver<BTreeMap<String, DeviceCount>> {
        self.counts.subscribe()
    }

    /// Returns the IDs of the healthy devices, in use or not, by resource.
    pub(crate) fn healthy(&self) -> BTreeMap<String, Vec<String>> {
        self.pool.lock().healthy()
    }

    /// Serves plugin registration until the kubelet stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let known = self.pool.lock().resources();
        for resource in known {
            task::isolated("device plugin expiry", self.clone().remove_later(resource)).spawn();
        }
        while !self.stop.is_cancelled() {
            if let Err(error) = self.serve().await {
                tracing::warn!(dir = %self.dir.display(), %error, "failed to serve device plugin registration; retrying");
            }
            self.stop.run_until_cancelled(tokio::time::sleep(RETRY)).await;
        }
    }

    async fn serve(self: &Arc<Self>) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let dir = self.dir.clone();
        tokio::task::spawn_blocking(move || clean(&dir)).await??;
        let listener = UnixListener::bind(self.dir.join(SOCKET))?;
        tonic::transport::Server::builder()
            .concurrency_limit_per_connection(CALLS_MAX)
            .add_service(RegistrationServer::new(Registrar(self.clone())))
            .serve_with_incoming_shutdown(crate::grpc::incoming(listener), self.stop.clone().cancelled_owned())
            .await?;
        Ok(())
    }

    /// Updates the pool, persists the resource names if they changed, and notifies watchers.
    fn change(&self, how: impl FnOnce(&mut DevicePool)) {
        let _changing = self.changing.lock();
        let (before, after, counts) = {
            let mut pool = self.pool.lock();
            let before = pool.resources();
            how(&mut pool);
            (before, pool.resources(), pool.counts())
        };
        if before != after {
            let written = serde_json::to_vec(&after)
                .map_err(io::Error::from)
                .and_then(|text| file::replace(&self.dir.join(RESOURCES), text, 0o600));
            if let Err(error) = written {
                tracing::warn!(%error, "failed to checkpoint device plugin resources");
            }
        }
        // Notify even if the counts are unchanged: a pod may be waiting for the new devices.
        self.counts.send_replace(counts);
    }

    /// Consumes a plugin's ListAndWatch stream until it ends.
    async fn follow(self: Arc<Self>, resource: String, plugin: Plugin) {
        let problem = match plugin.watch().await {
            Ok(mut messages) => loop {
                match messages.message().await {
                    Ok(Some(message)) => self.change(|pool| pool.set(&resource, device_health(message))),
                    Ok(None) => break "ListAndWatch stream ended".to_owned(),
                    Err(status) => break status.message().to_owned(),
                }
            },
            Err(problem) => problem.to_string(),
        };
        tracing::warn!(resource, problem, "device plugin disconnected");
        self.change(|pool| pool.mark_unhealthy(&resource));
        self.remove_later(resource).await;
    }

    /// Removes a resource unless its plugin returns in time. A new registration for the resource cancels this.
    async fn remove_later(self: Arc<Self>, resource: String) {
        let until = self
            .stop
            .run_until_cancelled(tokio::time::sleep(DISCONNECT_GRACE_PERIOD));
        if until.await.is_some() && !self.pool.lock().has_healthy(&resource) {
            self.change(|pool| pool.remove(&resource));
        }
    }

    /// Allocates the devices that a pod's containers request. Returns true if the pod has any.
    ///
    /// # Errors
    /// The devices are unavailable. The messages are upstream's.
    pub(crate) async fn allocate(&self, pod: &Pod) -> Result<bool, DeviceError> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let requests = {
            let pool = self.pool.lock();
            if pool.held(uid).is_some() {
                return Ok(true);
            }
            pool.requests(pod)
        };
        if requests.is_empty() {
            return Ok(false);
        }
        let mut counts = self.counts();
        let is_there = |resource: &str| {
            let has_healthy = self.pool.lock().has_healthy(resource);
            has_healthy && self.plugins.lock().contains_key(resource)
        };
        let all = counts.wait_for(|_| requests.iter().all(|request| is_there(&request.resource)));
        // On timeout, the allocation below reports the error.
        let _ = tokio::time::timeout(PLUGIN_TIMEOUT, all).await.map(drop);
        let _allocating = self.allocating.lock().await;
        let (mut held, mut spare) = (PodDevices::new(), BTreeMap::new());
        for request in requests {
            let allocation = self.allocate_for(&request, &held, spare.entry(request.resource.clone()).or_default());
            let allocation = allocation.await?;
            held.entry(request.container).or_default().push(allocation);
        }
        self.pool.lock().hold(uid, held);
        Ok(true)
    }

    /// Allocates devices for one container. `spare` holds the reusable devices of earlier init containers.
    async fn allocate_for(
        &self,
        request: &DeviceRequest,
        held: &PodDevices,
        spare: &mut BTreeSet<String>,
    ) -> Result<Allocation, DeviceError> {
        let resource = &request.resource;
        let plugin = self.plugins.lock().get(resource).map(|found| found.plugin.clone());
        let plugin = plugin.ok_or_else(|| DeviceError::Unregistered {
            resource: resource.to_owned(),
        })?;
        let free = self.pool.lock().free(resource, held)?;
        let must: BTreeSet<String> = spare.iter().take(request.count).cloned().collect();
        let preferred = if must.len() < request.count {
            plugin.preferred(&free, &must, request.count).await
        } else {
            Vec::new()
        };
        let ids = choose(resource, request.count, &must, &preferred, &free)?;
        let needs = plugin.allocate(&ids).await?;
        if request.is_reusable {
            spare.extend(ids.iter().cloned());
        } else {
            spare.retain(|id| !ids.contains(id));
        }
        Ok(Allocation {
            resource: resource.clone(),
            ids,
            needs,
        })
    }

    /// Returns a pod's allocations, for its checkpoint.
    pub(crate) fn held(&self, uid: &str) -> PodDevices {
        self.pool.lock().held(uid).cloned().unwrap_or_default()
    }

    /// Restores a pod's allocations from its checkpoint.
    pub(crate) fn restore(&self, uid: &str, held: &PodDevices) {
        self.pool.lock().hold(uid, held.clone());
    }

    /// Releases the devices of a terminated pod.
    pub(crate) fn release(&self, uid: &str) {
        self.pool.lock().release(uid);
    }

    /// Returns the allocations of one container.
    pub(crate) fn of(&self, uid: &str, container: &str) -> Vec<Allocation> {
        let pool = self.pool.lock();
        let own = pool.held(uid).and_then(|held| held.get(container));
        own.cloned().unwrap_or_default()
    }

    /// Returns the health of a container's devices, for `allocatedResourcesStatus`.
    pub(crate) fn health(&self, uid: &str, container: &str) -> Vec<ResourceStatus> {
        self.pool.lock().health(uid, container)
    }

    /// Calls PreStartContainer on the plugins that require it.
    ///
    /// # Errors
    /// A call failed.
    pub(crate) async fn prepare(&self, allocations: &[Allocation]) -> Result<(), DeviceError> {
        for allocation in allocations {
            let plugin = self
                .plugins
                .lock()
                .get(&allocation.resource)
                .map(|found| found.plugin.clone());
            // Without the plugin, the container starts with the saved Allocate response.
            if let Some(plugin) = plugin {
                plugin.prepare(&allocation.ids).await?;
            }
        }
        Ok(())
    }
}

/// Creates the directory and removes all sockets in it. Plugins register again when their socket disappears.
fn clean(dir: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)?;
    for entry in std::fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// The `Registration` gRPC service.
struct Registrar(Arc<DeviceManager>);

#[tonic::async_trait]
impl Registration for Registrar {
    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        let refused = |why: String| {
            tracing::warn!(why, "rejected device plugin registration");
            Err(Status::invalid_argument(why))
        };
        if request.version != VERSION {
            let version = request.version;
            return refused(format!(
                "requested API version {version:?} is not supported by kubelet. Supported version is {VERSION:?}"
            ));
        }
        let resource = request.resource_name;
        if !is_extended(&resource) {
            return refused(format!("the ResourceName {resource:?} is invalid"));
        }
        let name = request.endpoint;
        let is_file = !name.is_empty() && name.len() <= NAME_BYTES_MAX && !name.contains('/') && name != "..";
        if !is_file || name == SOCKET {
            return refused(format!(
                "the endpoint {name:?} is not a valid socket name in the device plugin directory"
            ));
        }
        let devices = &self.0;
        let resources = devices.pool.lock().resources();
        if !resources.contains(&resource) && resources.len() >= RESOURCES_MAX {
            return refused(format!(
                "the limit of {RESOURCES_MAX} device plugin resources is reached"
            ));
        }
        let (devices, socket, options) = (devices.clone(), devices.dir.join(name), request.options);
        // The plugin may start serving its socket only after it receives this response.
        task::isolated("device plugin connection", async move {
            devices.connect(resource, &socket, options).await
        })
        .spawn();
        Ok(Response::new(Empty {}))
    }
}

impl DeviceManager {
    async fn connect(self: Arc<Self>, resource: String, socket: &Path, options: Option<v1beta1::DevicePluginOptions>) {
        let plugin = match Plugin::new(socket, options).await {
            Ok(plugin) => plugin,
            Err(problem) => {
                tracing::warn!(
                    resource,
                    problem = problem.to_string(),
                    "failed to connect to device plugin"
                );
                return;
            }
        };
        tracing::info!(resource, "registered device plugin");
        let stop = self.stop.child_token();
        let registered = Registered {
            plugin: plugin.clone(),
            _stop: stop.clone().drop_guard(),
        };
        // Replacing an earlier registration cancels its task.
        self.plugins.lock().insert(resource.clone(), registered);
        stop.run_until_cancelled(self.follow(resource, plugin)).await;
    }
}

/// Returns true for a valid extended resource name: one with a domain outside `kubernetes.io`.
fn is_extended(resource: &str) -> bool {
    let is_plain = |text: &str| {
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let ends = [text.bytes().next(), text.bytes().last()];
        text.bytes().all(is_letter)
            && ends
                .iter()
                .all(|end| end.is_some_and(|byte| byte.is_ascii_alphanumeric()))
    };
    let is_foreign = |domain: &str| domain != "kubernetes.io" && !domain.ends_with(".kubernetes.io");
    resource.len() <= NAME_BYTES_MAX
        && resource
            .split_once('/')
            .is_some_and(|(domain, name)| is_plain(domain) && is_plain(name) && is_foreign(domain))
        && !resource.starts_with("requests.")
}

/// Converts a container's allocations to CRI devices, mounts, CDI devices and annotations.
pub(crate) fn to_cri(allocations: &[Allocation]) -> CriDevices {
    let mut all = CriDevices::default();
    for needs in allocations.iter().map(|allocation| allocation.needs.clone()) {
        all.devices.extend(needs.devices.into_iter().map(|device| v1::Device {
            container_path: device.container_path,
            host_path: device.host_path,
            permissions: device.permissions,
        }));
        all.mounts.extend(needs.mounts.into_iter().map(|mount| v1::Mount {
            container_path: mount.container_path,
            host_path: mount.host_path,
            readonly: mount.read_only,
            ..v1::Mount::default()
        }));
        all.cdi.extend(needs.cdi_devices.into_iter().map(|device| device.name));
        all.annotations.extend(needs.annotations);
    }
    all
}

/// Returns the environment variables from a container's allocations.
pub(crate) fn variables(allocations: &[Allocation]) -> Vec<(String, String)> {
    let variables = allocations.iter().flat_map(|allocation| allocation.needs.envs.clone());
    variables.collect()
}

#[cfg(test)]
mod tests;
