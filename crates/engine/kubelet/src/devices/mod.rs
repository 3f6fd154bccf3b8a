//! Devices of the machine that plugins offer to pods, such as GPUs.
//!
//! Plugins make themselves known at a socket ([`Devices::run`]) and tell their devices from then on. The `pool` knows which
//! container has which. A pod gets its devices before anything of it starts, and keeps them until it ended, also over a
//! restart of the agent: they are in its record.

mod plugin;
mod pool;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::v1;
use engenho_podspec::Devices as Given;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Request, Response, Status};

use self::plugin::{Plugin, told};
pub use self::pool::DeviceCount;
pub(crate) use self::pool::{Grant, Held};
use self::pool::{Pool, Wish, choose};
use self::v1beta1::registration_server::{Registration, RegistrationServer};
use self::v1beta1::{Empty, RegisterRequest};

/// Messages and services of device plugins.
pub(crate) mod v1beta1 {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    tonic::include_proto!("v1beta1");
}

const VERSION: &str = "v1beta1";
/// Where plugins look for the agent, in the directory of their sockets.
const SOCKET: &str = "kubelet.sock";
/// Resources that had a plugin when the agent ended: their pods wait for it.
const RESOURCES: &str = "resources.json";
/// Mode of the directory, as upstream makes it.
const DIR_MODE: u32 = 0o750;
/// Most resources.
const RESOURCES_MAX: usize = 256;
/// Longest name of a resource or a socket, bytes.
const NAME_BYTES_MAX: usize = 317;
/// A plugin that ended may come back for so long before its devices are gone.
const ABSENCE: Duration = Duration::from_secs(300);
/// A pod waits so long for a plugin that starts beside it.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The socket is made again after so long.
const RETRY: Duration = Duration::from_secs(10);
/// A plugin that asks for more at a time has to wait.
const CALLS_MAX: usize = 8;

struct Registered {
    plugin: Plugin,
    /// Ends the task that follows the plugin.
    _stop: DropGuard,
}

/// The devices of this machine.
pub(crate) struct Devices {
    dir: PathBuf,
    pool: Mutex<Pool>,
    /// By resource.
    plugins: Mutex<BTreeMap<String, Registered>>,
    counts: watch::Sender<BTreeMap<String, DeviceCount>>,
    /// One pod after the other gets devices: each sees what the others got.
    claiming: tokio::sync::Mutex<()>,
    stop: CancellationToken,
}

impl Devices {
    /// Nothing is done before [`Devices::run`]. `dir` is where plugins have their sockets.
    pub fn new(dir: PathBuf, stop: CancellationToken) -> Arc<Self> {
        let known = std::fs::read(dir.join(RESOURCES)).ok();
        let known: BTreeSet<String> = known
            .and_then(|text| serde_json::from_slice(&text).ok())
            .unwrap_or_default();
        let mut pool = Pool::default();
        known
            .iter()
            .take(RESOURCES_MAX)
            .for_each(|name| pool.set(name, BTreeMap::new()));
        Arc::new(Self {
            dir,
            counts: watch::channel(pool.counts()).0,
            pool: Mutex::new(pool),
            plugins: Mutex::default(),
            claiming: tokio::sync::Mutex::default(),
            stop,
        })
    }

    /// How many devices there are, by resource.
    pub fn counts(&self) -> watch::Receiver<BTreeMap<String, DeviceCount>> {
        self.counts.subscribe()
    }

    /// Returns the IDs of the healthy devices, in use or not, by resource.
    pub fn healthy(&self) -> BTreeMap<String, Vec<String>> {
        self.pool.lock().healthy()
    }

    /// Hears plugins until the agent ends.
    pub async fn run(self: Arc<Self>) {
        let known = self.pool.lock().resources();
        for resource in known {
            tokio::spawn(self.clone().forget_later(resource));
        }
        while !self.stop.is_cancelled() {
            if let Err(error) = self.serve().await {
                tracing::warn!(dir = %self.dir.display(), %error, "device plugins cannot make themselves known for now");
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

    /// Changes the pool, and tells what changed.
    fn change(&self, how: impl FnOnce(&mut Pool)) {
        let (before, after, counts) = {
            let mut pool = self.pool.lock();
            let before = pool.resources();
            how(&mut pool);
            (before, pool.resources(), pool.counts())
        };
        if before != after {
            let written = serde_json::to_vec(&after)
                .map_err(io::Error::from)
                .and_then(|text| std::fs::write(self.dir.join(RESOURCES), text));
            if let Err(error) = written {
                tracing::warn!(%error, "resources of device plugins are not remembered over a restart");
            }
        }
        // Also if only the ids are others: somebody may wait for them.
        self.counts.send_replace(counts);
    }

    /// Follows a plugin to its end.
    async fn follow(self: Arc<Self>, resource: String, plugin: Plugin) {
        let problem = match plugin.watch().await {
            Ok(mut messages) => loop {
                match messages.message().await {
                    Ok(Some(message)) => self.change(|pool| pool.set(&resource, told(message))),
                    Ok(None) => break "it ended".to_owned(),
                    Err(status) => break status.message().to_owned(),
                }
            },
            Err(problem) => problem,
        };
        tracing::warn!(resource, problem, "a device plugin is away");
        self.change(|pool| pool.lose(&resource));
        self.forget_later(resource).await;
    }

    /// Forgets a resource unless its plugin comes back. Whoever registers it again ends this.
    async fn forget_later(self: Arc<Self>, resource: String) {
        let until = self.stop.run_until_cancelled(tokio::time::sleep(ABSENCE));
        if until.await.is_some() && !self.pool.lock().is_told(&resource) {
            self.change(|pool| pool.remove(&resource));
        }
    }

    /// Gives the containers of a pod the devices that they ask for. Gives whether there are any.
    ///
    /// # Errors
    /// It cannot have them, in upstream's words.
    pub async fn claim(&self, pod: &Pod) -> Result<bool, String> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let wishes = {
            let pool = self.pool.lock();
            if pool.held(uid).is_some() {
                return Ok(true);
            }
            pool.wishes(pod)
        };
        if wishes.is_empty() {
            return Ok(false);
        }
        let mut counts = self.counts();
        let is_there = |resource: &str| {
            let is_told = self.pool.lock().is_told(resource);
            is_told && self.plugins.lock().contains_key(resource)
        };
        let all = counts.wait_for(|_| wishes.iter().all(|wish| is_there(&wish.resource)));
        // If they don't come, the next steps say what is wrong.
        let _ = tokio::time::timeout(PLUGIN_TIMEOUT, all).await.map(drop);
        let _claiming = self.claiming.lock().await;
        let (mut held, mut spare) = (Held::new(), BTreeMap::new());
        for wish in wishes {
            let grant = self.grant(&wish, &held, spare.entry(wish.resource.clone()).or_default());
            let grant = grant.await?;
            held.entry(wish.container).or_default().push(grant);
        }
        self.pool.lock().hold(uid, held);
        Ok(true)
    }

    /// Chooses devices for one container. `spare` are those of containers that have ended by then.
    async fn grant(&self, wish: &Wish, held: &Held, spare: &mut BTreeSet<String>) -> Result<Grant, String> {
        let resource = &wish.resource;
        let plugin = self.plugins.lock().get(resource).map(|found| found.plugin.clone());
        let plugin = plugin.ok_or_else(|| format!("cannot allocate unregistered device {resource}"))?;
        let free = self.pool.lock().free(resource, held)?;
        let must: BTreeSet<String> = spare.iter().take(wish.count).cloned().collect();
        let preferred = if must.len() < wish.count {
            plugin.preferred(&free, &must, wish.count).await
        } else {
            Vec::new()
        };
        let ids = choose(resource, wish.count, &must, &preferred, &free)?;
        let needs = plugin.allocate(&ids).await?;
        if wish.is_passing {
            spare.extend(ids.iter().cloned());
        } else {
            spare.retain(|id| !ids.contains(id));
        }
        Ok(Grant {
            resource: resource.clone(),
            ids,
            needs,
        })
    }

    /// What a pod has, for its record.
    pub fn held(&self, uid: &str) -> Held {
        self.pool.lock().held(uid).cloned().unwrap_or_default()
    }

    /// Notes what a pod had before the agent was started.
    pub fn restore(&self, uid: &str, held: &Held) {
        self.pool.lock().hold(uid, held.clone());
    }

    /// Takes everything back from a pod that ended.
    pub fn release(&self, uid: &str) {
        self.pool.lock().release(uid);
    }

    /// The devices of a container.
    pub fn of(&self, uid: &str, container: &str) -> Vec<Grant> {
        let pool = self.pool.lock();
        let own = pool.held(uid).and_then(|held| held.get(container));
        own.cloned().unwrap_or_default()
    }

    /// Prepares devices for a start of their container.
    ///
    /// # Errors
    /// Their plugin can't, or isn't there.
    pub async fn prepare(&self, grants: &[Grant]) -> Result<(), String> {
        for grant in grants {
            let plugin = self
                .plugins
                .lock()
                .get(&grant.resource)
                .map(|found| found.plugin.clone());
            // Without its plugin a container can go on with what was told before.
            if let Some(plugin) = plugin {
                plugin.prepare(&grant.ids).await?;
            }
        }
        Ok(())
    }
}

/// Makes the directory, and removes all sockets in it: plugins make theirs anew when they see that.
fn clean(dir: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)?;
    for entry in std::fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Hears who wants to be known.
struct Registrar(Arc<Devices>);

#[tonic::async_trait]
impl Registration for Registrar {
    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<Empty>, Status> {
        let request = request.into_inner();
        let refused = |why: String| {
            tracing::warn!(why, "a device plugin is refused");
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
                "the endpoint {name:?} is no socket in the directory of device plugins"
            ));
        }
        let devices = &self.0;
        let resources = devices.pool.lock().resources();
        if !resources.contains(&resource) && resources.len() >= RESOURCES_MAX {
            return refused(format!("there are {RESOURCES_MAX} resources already"));
        }
        let (devices, socket, options) = (devices.clone(), devices.dir.join(name), request.options);
        // The plugin may serve its socket only after it has this answer.
        tokio::spawn(async move { devices.meet(resource, &socket, options).await });
        Ok(Response::new(Empty {}))
    }
}

impl Devices {
    async fn meet(self: Arc<Self>, resource: String, socket: &Path, options: Option<v1beta1::DevicePluginOptions>) {
        let plugin = match Plugin::new(socket, options).await {
            Ok(plugin) => plugin,
            Err(problem) => {
                tracing::warn!(
                    resource,
                    problem,
                    "a device plugin that made itself known doesn't answer"
                );
                return;
            }
        };
        tracing::info!(resource, "a device plugin is registered");
        let stop = self.stop.child_token();
        let registered = Registered {
            plugin: plugin.clone(),
            _stop: stop.clone().drop_guard(),
        };
        // Whoever was there before ends with this.
        self.plugins.lock().insert(resource.clone(), registered);
        stop.run_until_cancelled(self.follow(resource, plugin)).await;
    }
}

/// Whether a resource is one that plugins can have: with a domain that isn't Kubernetes' own.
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

/// What the runtime is told of a container's devices.
pub(crate) fn given(grants: &[Grant]) -> Given {
    let mut all = Given::default();
    for needs in grants.iter().map(|grant| grant.needs.clone()) {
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

/// The variables that a container's devices need.
pub(crate) fn variables(grants: &[Grant]) -> Vec<(String, String)> {
    let variables = grants.iter().flat_map(|grant| grant.needs.envs.clone());
    variables.collect()
}

#[cfg(test)]
mod tests;
