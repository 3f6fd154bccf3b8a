//! Container start: image pull, CRI container config, CreateContainer, StartContainer and the postStart hook.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engenho_apimachinery::pod_grants::{self, GPU_SHARING, NO_SELINUX_LABELS, VISIBLE_DEVICES};
use engenho_cri::v1::ContainerState;
use engenho_cri::{Runtime, v1};
use engenho_features::{Feature, KubernetesVersion};
use engenho_mounts::{PodVolumes, SubPath, Volumes};
use engenho_podspec::{
    ContainerContext, ImageUser, NodeSettings, PodContext, Sources, container_config, environment, hosts_file,
    referenced, sub_paths,
};
use foundation::input;
use k8s_openapi::api::core::v1::{Container, ImageVolumeSource, LifecycleHandler, Pod, Secret};
use serde_json::{Value, json};

use super::containers::PodContainer;
use super::runtime_status::RuntimeStatus;
use super::{env_files, format_pod, gpus, kubelet_root};
use crate::api_objects::ApiObjects;
use crate::blocking;
use crate::devices::DeviceManager;
use crate::disk_state::{self, DiskState};
use crate::dra::Dra;
use crate::events::{Kind, Recorder};
use crate::images::{ImageManager, ImageRequest, LocalImage};
use crate::node_state::NodeState;
use crate::prober::Target;
use crate::{devices, hooks, logs};

/// Container annotation for which the embedded runtime sets a file size limit of zero.
const NO_FILE_WRITES: &str = "engenho.io/no-file-writes";
/// The node's hosts file.
const HOSTS: &str = "/etc/hosts";
/// Paths that exist on a host with NVIDIA's driver: on Linux, on WSL and on a Jetson.
const NVIDIA_DRIVERS: [&str; 3] = ["/proc/driver/nvidia", "/dev/dxg", "/dev/nvmap"];

/// A failure to start a container, as its waiting reason and message.
pub(super) struct StartError {
    pub reason: &'static str,
    pub message: String,
    /// Time of the next attempt, in milliseconds since the Unix epoch; `None` for the default delay.
    pub until_ms: Option<u64>,
}

impl StartError {
    pub(crate) fn new(reason: &'static str, message: impl ToString) -> Self {
        Self {
            reason,
            message: message.to_string(),
            until_ms: None,
        }
    }

    /// Returns a `CreateContainerConfigError`.
    pub(crate) fn config(message: impl ToString) -> Self {
        Self::new("CreateContainerConfigError", message)
    }
}

/// The inputs of a container's CRI config.
pub(super) struct ConfigInput<'a> {
    pub context: PodContext<'a>,
    pub spec: &'a PodContainer,
    /// Restart count; `None` if the runtime has no earlier instance.
    pub attempt: Option<u32>,
    /// Lowest restart count of a container without an earlier instance.
    pub attempt_min: u32,
    pub image: LocalImage,
    /// Image references of the image volumes that the runtime mounts, by volume name.
    pub image_volumes: BTreeMap<String, String>,
    pub sandbox: &'a v1::PodSandboxConfig,
    pub runtime_status: &'a RuntimeStatus,
    pub volumes: Option<&'a PodVolumes>,
}

/// The steps of starting a container, in the order in which the pod worker calls them.
pub(crate) struct ContainerStarter {
    pub runtime: Arc<dyn Runtime>,
    pub node: Arc<NodeState>,
    pub recorder: Recorder,
    pub objects: Arc<ApiObjects>,
    pub images: Arc<ImageManager>,
    pub devices: Arc<DeviceManager>,
    pub dra: Arc<Dra>,
    pub volumes: Volumes,
    pub disks: Arc<DiskState>,
    /// The directory that has one subdirectory per pod UID.
    pub pods_dir: PathBuf,
    /// Directory of the container log symlinks.
    pub log_links: Option<PathBuf>,
}

impl ContainerStarter {
    /// Ensures that an image is present, pulling it with the pod's image pull secrets if needed. Cancel-safe.
    pub(super) async fn ensure_image(&self, request: &ImageRequest<'_>) -> Result<LocalImage, StartError> {
        let mut ensured = self.images.ensure(request, self.pull_secrets(request.pod)).await;
        if let Ok(local) = &ensured {
            let secrets = self.pull_secrets(request.pod);
            let checked = Box::pin(
                self.images
                    .check_access(request, &local.image.id, &self.objects, secrets),
            )
            .await;
            ensured = checked.and(ensured);
        }
        ensured.map_err(|error| {
            // Only the reason, because the image manager has already recorded an Event with the details.
            let message = format!("Error: {}", error.reason);
            self.recorder
                .container(request.pod, request.path, Kind::Warning, "Failed", message);
            StartError {
                reason: error.reason,
                message: error.message,
                until_ms: error.until_ms,
            }
        })
    }

    /// Fetches the pod's image pull secrets. A missing one is only a warning, because the pull may not need it.
    async fn pull_secrets(&self, pod: &Pod) -> Vec<Arc<Secret>> {
        let named = pod
            .spec
            .iter()
            .flat_map(|spec| spec.image_pull_secrets.iter().flatten());
        let mut seen = BTreeSet::new();
        let names: Vec<&str> = named
            .map(|reference| reference.name.as_str())
            .filter(|name| !name.is_empty() && seen.insert(*name))
            .collect();
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let (mut secrets, mut missing) = (Vec::new(), Vec::new());
        for name in names {
            match self.objects.secret(namespace, name).await {
                Ok(Some(secret)) => secrets.push(secret),
                _ => missing.push(name),
            }
        }
        if !missing.is_empty() {
            let missing = missing.join(", ");
            let message = format!(
                "Unable to retrieve some image pull secrets ({missing}); attempting to pull the image may not succeed."
            );
            self.recorder.warning(pod, "FailedToRetrieveImagePullSecret", message);
        }
        secrets
    }

    /// Builds a container's CRI config, and prepares the devices, subpaths and files that it refers to.
    pub(super) async fn configure(&self, input: ConfigInput<'_>) -> Result<v1::ContainerConfig, StartError> {
        let (pod, spec) = (input.context.pod, input.spec);
        let config = Box::pin(self.build_config(input)).await;
        config.map_err(|error| self.record_failure(pod, spec, error))
    }

    async fn build_config(&self, input: ConfigInput<'_>) -> Result<v1::ContainerConfig, StartError> {
        let (pod, container) = (input.context.pod, &*input.spec.container);
        if let Some(message) = self.disks.delay_of(pod) {
            return Err(StartError::new(disk_state::REASON, message));
        }
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        if input.context.node.selinux && self.node.is_embedded_runtime() {
            self.check_selinux(pod, container).await?;
        }
        let objects = self.objects.env_sources(namespace, uid, &referenced(container)).await;
        let objects = objects.map_err(StartError::config)?;
        let services = self.objects.services().await;
        let allocations = self.devices.of(uid, &container.name);
        self.devices.prepare(&allocations).await.map_err(StartError::config)?;
        let files = match input.context.node.features.enabled(Feature::EnvFiles) {
            true => env_files::load(container, input.volumes)
                .await
                .map_err(StartError::config)?,
            false => BTreeMap::new(),
        };
        let sources = Sources {
            services: &services,
            config_maps: objects.config_maps,
            secrets: objects.secrets,
            granted: devices::variables(&allocations),
            files,
        };
        let addresses = pod_ips(pod, input.runtime_status, input.context.node);
        let variables = environment(&input.context, container, &addresses, &sources).map_err(StartError::config)?;
        let mut context = ContainerContext::new(input.context, container, &input.image.reference);
        context.user = ImageUser::of(&input.image.image);
        context.image_volumes = input.image_volumes;
        context.target = target_container(input.spec, input.runtime_status)?;
        context.devices = devices::to_cri(&allocations);
        let claimed = self.dra.cdi_devices(pod, container).await;
        context.devices.cdi.extend(claimed.map_err(StartError::config)?);
        context.recursive_read_only = self.node.status().recursive_read_only;
        self.volumes.check_data(uid).await.map_err(StartError::config)?;
        let volumes = input.volumes.map(|volumes| &volumes.volumes);
        for (name, volume) in volumes.into_iter().flatten() {
            let path = engenho_podspec::VolumePath {
                path: volume.path.clone(),
                is_read_only: volume.is_read_only,
            };
            context.volumes.insert(name.clone(), path);
        }
        for sub in sub_paths(container, &variables).map_err(StartError::config)? {
            let Some(volume) = volumes.and_then(|volumes| volumes.get(&sub.volume)) else {
                continue;
            };
            let mount = SubPath {
                container: &container.name,
                mount_index: sub.mount,
                path: &sub.path,
            };
            let path = self.volumes.sub_path(uid, volume, mount).await;
            context.sub_paths.insert(sub.mount, path.map_err(StartError::config)?);
        }
        let host_hosts = tokio::task::spawn_blocking(|| input::read_to_string(HOSTS, input::FILE_BYTES_MAX)).await;
        let host_hosts = host_hosts.map_err(StartError::config)?.unwrap_or_default();
        let hosts = hosts_file(&context.pod, &addresses, &host_hosts).map_err(StartError::config)?;
        let files = HostFiles {
            pod_dir: self.pods_dir.join(uid),
            log_dir: Path::new(&input.sandbox.log_directory).join(&container.name),
            container: container.name.clone(),
            attempt: input.attempt,
            attempt_min: input.attempt_min,
            hosts: (!addresses.is_empty()).then_some(hosts),
        };
        let created = tokio::task::spawn_blocking(move || files.create()).await;
        let created = created.map_err(StartError::config)?.map_err(StartError::config)?;
        self.disks.wake();
        context.restart_count = created.attempt;
        context.hosts_file = created.hosts;
        if container
            .termination_message_path
            .as_deref()
            .is_some_and(|path| !path.is_empty())
        {
            context.termination_file = Some(created.termination_message);
        }
        let mut config = container_config(&context, &variables).map_err(StartError::config)?;
        if let Some(message) = self.full_claim(pod, container, input.volumes).await {
            config.annotations.insert(NO_FILE_WRITES.to_owned(), String::new());
            self.recorder
                .container(pod, &input.spec.path, Kind::Warning, disk_state::REASON, message);
        }
        kubelet_root::mirror(&mut config.mounts, self.pods_dir.parent().unwrap_or(&self.pods_dir));
        let is_unallocated = gpus::are_named(&config) && allocations.is_empty() && config.cdi_devices.is_empty();
        let withhold = |way: String| {
            let message = format!(
                "The container gets no GPU, although it sets {VISIBLE_DEVICES}: request nvidia.com/gpu, or {way}"
            );
            self.recorder
                .container(pod, &input.spec.path, Kind::Warning, "GPUsWithheld", message);
        };
        let sharing = format!("have an administrator annotate the namespace with {GPU_SHARING}=true");
        if self.node.is_embedded_runtime() && runtime_class(pod).is_none() {
            let is_manager = holds(pod_grants::is_device_agent, pod, container)
                || gpus::are_named(&config) && holds(pod_grants::manages_devices, pod, container);
            if is_manager {
                gpus::give(&mut config);
            } else if gpus::are_allocated(&sources.granted) {
                gpus::confine(&mut config, &sources.granted, &context.devices.mounts);
                gpus::give(&mut config);
            } else if is_unallocated {
                withhold(format!("use the RuntimeClass {} and {sharing}", gpus::HANDLER));
            }
        } else if self.must_confine_gpus(pod, container, &config).await? {
            if is_unallocated {
                withhold(sharing);
            }
            gpus::confine(&mut config, &sources.granted, &context.devices.mounts);
        }
        Ok(config)
    }

    /// Fails if the container needs an SELinux label, which the embedded runtime cannot apply.
    async fn check_selinux(&self, pod: &Pod, container: &Container) -> Result<(), StartError> {
        if !holds(pod_grants::needs_selinux_label, pod, container) {
            return Ok(());
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        match self.objects.is_granted(namespace, NO_SELINUX_LABELS).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(StartError::config(format!(
                "the embedded runtime cannot apply seLinuxOptions on this SELinux host: remove them, use containerd on \
                 this node, or have an administrator annotate the namespace with {NO_SELINUX_LABELS}=true"
            ))),
            Err(error) => Err(StartError::config(error)),
        }
    }

    /// Returns whether the runtime could give the container GPUs that it must not have.
    async fn must_confine_gpus(
        &self,
        pod: &Pod,
        container: &Container,
        config: &v1::ContainerConfig,
    ) -> Result<bool, StartError> {
        if !self.may_have_gpu_handler(pod).await || holds(pod_grants::manages_devices, pod, container) {
            return Ok(false);
        }
        let has_class = pod.spec.as_ref().is_some_and(|spec| spec.runtime_class_name.is_some());
        let expects_gpus = has_class || gpus::are_named(config);
        // Pods on other hosts need no API to start.
        if !expects_gpus && !NVIDIA_DRIVERS.iter().any(|path| Path::new(path).exists()) {
            return Ok(true);
        }
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        match self.objects.is_granted(namespace, GPU_SHARING).await {
            Err(error) if expects_gpus => Err(StartError::config(error)),
            granted => Ok(!granted.unwrap_or(false)),
        }
    }

    /// Describes a claim that the container mounts for writing, and whose writers the space guard has stopped.
    async fn full_claim(&self, pod: &Pod, container: &Container, mounted: Option<&PodVolumes>) -> Option<String> {
        let mut writable = Vec::new();
        for mount in container.volume_mounts.iter().flatten() {
            let host = mounted?.volumes.get(&mount.name);
            let host = host.filter(|host| !host.is_read_only && mount.read_only != Some(true));
            let mut sources = pod.spec.as_ref()?.volumes.iter().flatten();
            let source = sources.find(|source| source.name == mount.name)?;
            let claim = match &source.persistent_volume_claim {
                Some(claim) => claim.claim_name.clone(),
                None if source.ephemeral.is_some() => format!("{}-{}", pod.metadata.name.as_ref()?, source.name),
                None => continue,
            };
            writable.extend(host.map(|host| (claim, host.spec_name.clone())));
        }
        if writable.is_empty() {
            return None;
        }
        let volumes = self.volumes.clone();
        let find = move || writable.into_iter().find(|(_, volume)| volumes.is_full(volume));
        let (claim, volume) = blocking::run("full claim lookup", find).await??;
        Some(disk_state::full_claim(&claim, &volume).to_string())
    }

    /// Returns false if the pod's runtime handler cannot be NVIDIA's. Any handler of an external runtime can, also the
    /// default one.
    async fn may_have_gpu_handler(&self, pod: &Pod) -> bool {
        match runtime_class(pod) {
            _ if !self.node.is_embedded_runtime() => true,
            None => false,
            // A running sandbox keeps its handler when the class is deleted.
            Some(name) => {
                let class = self.objects.runtime_class(name).await;
                !matches!(class, Ok(Some(class)) if class.handler != gpus::HANDLER)
            }
        }
    }

    /// Creates and starts a container, and links its log for collectors. Returns the container ID.
    pub(super) async fn create_and_start(
        &self,
        pod: &Pod,
        spec: &PodContainer,
        sandbox_id: &str,
        sandbox: v1::PodSandboxConfig,
        config: v1::ContainerConfig,
    ) -> Result<String, StartError> {
        let name = &spec.container.name;
        let log = Path::new(&sandbox.log_directory).join(&config.log_path);
        let id = self.runtime.create_container(sandbox_id, config, sandbox).await;
        let id = id.map_err(|error| self.record_failure(pod, spec, StartError::new("CreateContainerError", error)))?;
        let is_unnamed = self.node.features().version() >= KubernetesVersion::V1_36;
        let message = match is_unnamed {
            true => "Container created".to_owned(),
            false => format!("Created container: {name}"),
        };
        self.recorder
            .container(pod, &spec.path, Kind::Normal, "Created", message);
        let started = self.runtime.start_container(&id).await;
        started.map_err(|error| self.record_failure(pod, spec, StartError::new("RunContainerError", error)))?;
        let message = match is_unnamed {
            true => "Container started".to_owned(),
            false => format!("Started container {name}"),
        };
        self.recorder
            .container(pod, &spec.path, Kind::Normal, "Started", message);
        // Its writable layer can be found only now.
        self.disks.wake();
        self.link_log(pod, name, &id, log).await;
        Ok(id)
    }

    /// Creates the symlink that log collectors look for.
    async fn link_log(&self, pod: &Pod, container: &str, id: &str, log: PathBuf) {
        let Some(dir) = self.log_links.clone() else {
            return;
        };
        let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let name = logs::link_name(pod_name, namespace, container, id);
        let linked = blocking::run("log symlink creation", move || {
            std::fs::create_dir_all(&dir)?;
            std::os::unix::fs::symlink(log, dir.join(name))?;
            // A restart removes the log of an earlier instance.
            logs::remove_dead_links(&dir)
        });
        if let Some(Err(error)) = linked.await {
            tracing::warn!(container, %error, "failed to update the container log symlinks");
        }
    }

    /// Runs a container's postStart hook, and records an Event if it fails. Cancel-safe.
    pub(super) async fn run_post_start(
        &self,
        pod: &Pod,
        spec: &PodContainer,
        id: &str,
        address: Option<IpAddr>,
        hook: &LifecycleHandler,
    ) -> Result<(), StartError> {
        let target = Target {
            version: self.node.features().version(),
            runtime: self.runtime.clone(),
            id: id.to_owned(),
            container: spec.container.clone(),
            address,
        };
        let Err(problem) = hooks::run(&target, hook).await else {
            return Ok(());
        };
        // The error may contain secrets, and Events are widely readable.
        let name = &spec.container.name;
        tracing::info!(
            pod = format_pod(pod),
            container = name,
            problem,
            "postStart hook failed"
        );
        let message = "PostStartHook failed";
        self.recorder
            .container(pod, &spec.path, Kind::Warning, "FailedPostStartHook", message);
        Err(StartError::new("PostStartHookError", "PostStart handler failed"))
    }

    /// Records the `Failed` Event for an error, and returns the error.
    fn record_failure(&self, pod: &Pod, spec: &PodContainer, error: StartError) -> StartError {
        let message = format!("Error: {}", error.message);
        self.recorder
            .container(pod, &spec.path, Kind::Warning, "Failed", message);
        error
    }
}

fn runtime_class(pod: &Pod) -> Option<&str> {
    let class = pod.spec.as_ref()?.runtime_class_name.as_deref();
    class.filter(|name| !name.is_empty())
}

/// Applies a rule of [`pod_grants`] to a container, with the parts of the pod spec that those read.
fn holds(rule: fn(&Value, &Value) -> bool, pod: &Pod, container: &Container) -> bool {
    let spec = pod.spec.as_ref();
    let spec = spec.map(|spec| json!({"volumes": spec.volumes, "securityContext": spec.security_context}));
    let container = json!({"volumeMounts": container.volume_mounts, "securityContext": container.security_context});
    rule(&spec.unwrap_or_default(), &container)
}

/// Returns the container's image volumes that the runtime mounts itself, with their names. They have no host path.
pub(super) fn image_volumes(
    pod: &Pod,
    spec: &PodContainer,
    mounted: Option<&PodVolumes>,
) -> Vec<(String, ImageVolumeSource)> {
    let mounts = spec.container.volume_mounts.iter().flatten();
    let used: BTreeSet<&str> = mounts.map(|mount| mount.name.as_str()).collect();
    let has_host_path = |name: &str| mounted.is_some_and(|mounted| mounted.volumes.contains_key(name));
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let images = volumes.filter_map(|volume| {
        let image = volume.image.clone()?;
        let name = volume.name.clone();
        (used.contains(name.as_str()) && !has_host_path(&name)).then_some((name, image))
    });
    images.collect()
}

/// Returns the pod IPs as its containers see them: the node's addresses for a host-network pod.
pub(super) fn pod_ips(pod: &Pod, status: &RuntimeStatus, settings: &NodeSettings) -> Vec<IpAddr> {
    let is_host = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
    if is_host {
        return settings.addresses.clone();
    }
    let own: Vec<IpAddr> = status.addresses().iter().filter_map(|ip| ip.parse().ok()).collect();
    settings.sorted(&own)
}

/// Returns the ID of the container whose PID namespace an ephemeral container joins, if it has a target.
fn target_container(spec: &PodContainer, status: &RuntimeStatus) -> Result<Option<String>, StartError> {
    let Some(name) = &spec.target else {
        return Ok(None);
    };
    match status
        .last(name)
        .filter(|target| target.state() == ContainerState::ContainerRunning)
    {
        Some(target) => Ok(Some(target.status.id.clone())),
        None => Err(StartError::config(format!("unable to find target container {name}"))),
    }
}

/// The host files that a container needs: its log directory, its termination message file and the pod's `/etc/hosts`.
struct HostFiles {
    pod_dir: PathBuf,
    log_dir: PathBuf,
    container: String,
    attempt: Option<u32>,
    attempt_min: u32,
    hosts: Option<String>,
}

struct CreatedFiles {
    attempt: u32,
    hosts: Option<PathBuf>,
    termination_message: PathBuf,
}

impl HostFiles {
    fn create(self) -> io::Result<CreatedFiles> {
        std::fs::create_dir_all(&self.log_dir)?;
        // After a reboot the runtime may have lost its containers, and the new one must not write into their logs.
        let attempt = match self.attempt {
            Some(attempt) => attempt,
            None => logs::next_attempt(&self.log_dir)?.max(self.attempt_min),
        };
        let own = self.pod_dir.join("containers").join(&self.container);
        std::fs::create_dir_all(&own)?;
        let termination_message = own.join(attempt.to_string());
        std::fs::write(&termination_message, "")?;
        std::fs::set_permissions(&termination_message, std::fs::Permissions::from_mode(0o666))?;
        let mut hosts = None;
        if let Some(text) = self.hosts {
            let path = self.pod_dir.join("etc-hosts");
            // Running containers have this file bind-mounted, so overwrite it in place. They can also enlarge it.
            if input::read_to_string(&path, text.len() as u64).ok().as_ref() != Some(&text) {
                std::fs::write(&path, text)?;
                std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644))?;
            }
            hosts = Some(path);
        }
        Ok(CreatedFiles {
            attempt,
            hosts,
            termination_message,
        })
    }
}
