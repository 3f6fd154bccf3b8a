//! Starts a container: image, configuration, creation, start, hook.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::v1;
use engenho_cri::v1::ContainerState;
use engenho_mounts::SubPath;
use engenho_podspec::status::Waiting;
use engenho_podspec::{
    ContainerContext, ImageUser, NodeSettings, Sources, container_config, environment, hosts_file, is_sidecar,
    referenced, sandbox_config, sub_paths,
};
use k8s_openapi::api::core::v1::{Pod, Secret};

use super::act::{Patience, described};
use super::observed::{Run, attempt as sandbox_attempt};
use super::parts::{self, Found};
use super::plan::{Part, Reason};
use super::stop::{self, Killing};
use super::worker::Worker;
use crate::events::Kind;
use crate::images::{Present, Request};
use crate::probes::Target;
use crate::shared::Shared;
use crate::{clock, devices, hooks, logs};

/// A container that could not be started is tried again after so long, milliseconds.
const RETRY_MS: u64 = 10_000;
/// The hosts file of the machine.
const HOSTS: &str = "/etc/hosts";

/// Why a container didn't start: what it waits for.
struct Problem {
    reason: &'static str,
    message: String,
    /// When it is tried again, milliseconds since the Unix epoch; `None` for the usual delay.
    until_ms: Option<u64>,
}

impl Problem {
    fn new(reason: &'static str, message: impl ToString) -> Self {
        Self {
            reason,
            message: message.to_string(),
            until_ms: None,
        }
    }
}

/// Whether something else came between.
struct Interrupted;

type Tried<T> = Result<Result<T, Interrupted>, Problem>;

impl Worker {
    /// Starts a container. Gives whether the plan goes on: not after an init container that failed.
    pub(super) async fn start(&mut self, part: Part, attempt: Option<u32>, ended_ms: Option<u64>) -> bool {
        let Some(found) = parts::at(&self.pod, part) else {
            return false;
        };
        let name = found.container.name.clone();
        let kind = match part {
            Part::Init(_) => "init_container",
            Part::Main(_) => "container",
            Part::Ephemeral(_) => "ephemeral_container",
        };
        let metrics = self.shared.metrics.clone();
        metrics.started_containers.with_label_values(&[kind]).inc();
        match self.try_start(&found, attempt, ended_ms).await {
            Ok(Ok(())) => {
                self.failures.remove(&name);
                self.holds.remove(&name);
                self.told.remove(&name);
                true
            }
            Ok(Err(Interrupted)) => false,
            Err(problem) => {
                let labels = [kind, problem.reason];
                metrics.failed_containers.with_label_values(&labels).inc();
                let until_ms = problem.until_ms.unwrap_or_else(|| clock::now_ms() + RETRY_MS);
                self.holds.insert(name.clone(), until_ms);
                let waiting = Waiting {
                    reason: problem.reason.to_owned(),
                    message: problem.message,
                };
                self.restarting.retain(|run| run.name() != name);
                self.failures.insert(name, waiting);
                self.publish();
                !matches!(part, Part::Init(_)) || is_sidecar(&found.container)
            }
        }
    }

    async fn try_start(&mut self, found: &Found, attempt: Option<u32>, ended_ms: Option<u64>) -> Tried<()> {
        let Some(sandbox) = self.observed.ready() else {
            return Ok(Err(Interrupted));
        };
        let (sandbox_id, sandbox_attempt) = (sandbox.id.clone(), sandbox_attempt(sandbox));
        let settings = self.shared.settings();
        let config = sandbox_config(&self.context(&settings), sandbox_attempt);
        let config = config
            .map_err(|error| Problem::new("CreateContainerConfigError", error))?
            .config;
        let Some(image) = self.image(found, &config).await? else {
            return Ok(Err(Interrupted));
        };
        let Some(images) = self.image_volumes(found, &config).await? else {
            return Ok(Err(Interrupted));
        };
        let created = self.configure(found, attempt, image, images, &settings, &config).await;
        let created = created.map_err(|problem| self.failed(found, problem))?;
        let (name, log) = (
            &found.container.name,
            Path::new(&config.log_directory).join(&created.log_path),
        );
        if let Some(ended_ms) = ended_ms {
            self.backoff.next(name, ended_ms, clock::now_ms());
        }
        let (runtime, recorder) = (self.shared.runtime.clone(), self.shared.recorder.clone());
        self.is_stale = true;
        let id = runtime.create_container(&sandbox_id, created, config).await;
        let id = id.map_err(|error| self.failed(found, Problem::new("CreateContainerError", error)))?;
        recorder.container(
            &self.pod,
            &found.path,
            Kind::Normal,
            "Created",
            format!("Created container: {name}"),
        );
        let started = runtime.start_container(&id).await;
        started.map_err(|error| self.failed(found, Problem::new("RunContainerError", error)))?;
        recorder.container(
            &self.pod,
            &found.path,
            Kind::Normal,
            "Started",
            format!("Started container {name}"),
        );
        let resources = found.container.resources.clone().unwrap_or_default();
        self.given.insert(name.clone(), resources);
        self.link(&found.container.name, &id, log).await;
        self.after_start(found, id).await
    }

    /// Tells users that a container failed.
    fn failed(&self, found: &Found, problem: Problem) -> Problem {
        let message = format!("Error: {}", problem.message);
        let recorder = &self.shared.recorder;
        recorder.container(&self.pod, &found.path, Kind::Warning, "Failed", message);
        problem
    }

    /// Gets the container's image. Nothing if something else came between.
    async fn image(&mut self, found: &Found, config: &v1::PodSandboxConfig) -> Result<Option<Present>, Problem> {
        let container = &found.container;
        let (image, policy) = (
            container.image.clone().unwrap_or_default(),
            container.image_pull_policy.clone(),
        );
        self.get_image(found, config, image, policy).await
    }

    /// Gets the images that a container has as volumes, where the runtime mounts them itself: references by the names of
    /// the volumes. Nothing if something else came between.
    async fn image_volumes(
        &mut self,
        found: &Found,
        config: &v1::PodSandboxConfig,
    ) -> Result<Option<BTreeMap<String, String>>, Problem> {
        let mounts = found.container.volume_mounts.iter().flatten();
        let mounted: BTreeSet<&str> = mounts.map(|mount| mount.name.as_str()).collect();
        let volumes = self.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let has_path = |name: &str| {
            self.volumes
                .as_ref()
                .is_some_and(|volumes| volumes.volumes.contains_key(name))
        };
        let wanted = volumes.filter_map(|volume| {
            let image = volume.image.clone()?;
            let name = volume.name.clone();
            (mounted.contains(name.as_str()) && !has_path(&name)).then_some((name, image))
        });
        let wanted: Vec<_> = wanted.collect();
        let mut references = BTreeMap::new();
        for (name, image) in wanted {
            let reference = image.reference.unwrap_or_default();
            match self.get_image(found, config, reference, image.pull_policy).await? {
                Some(present) => references.insert(name, present.reference),
                None => return Ok(None),
            };
        }
        Ok(Some(references))
    }

    async fn get_image(
        &mut self,
        found: &Found,
        config: &v1::PodSandboxConfig,
        image: String,
        policy: Option<String>,
    ) -> Result<Option<Present>, Problem> {
        let handler = self
            .handler()
            .await
            .map_err(|problem| Problem::new("CreateContainerConfigError", problem))?;
        let (shared, pod, path, config) = (
            self.shared.clone(),
            self.pod.clone(),
            found.path.clone(),
            config.clone(),
        );
        let getting = async move {
            let request = Request {
                pod: &pod,
                path: &path,
                image: &image,
                policy: policy.as_deref(),
                handler: &handler,
                sandbox: &config,
            };
            shared.images.ensure(&request, pull_secrets(&shared, &pod)).await
        };
        match self.patiently(Patience::Change, getting).await {
            None => Ok(None),
            Some(Ok(image)) => Ok(Some(image)),
            Some(Err(missing)) => {
                // The reason in one word: the whole story was told already.
                let message = format!("Error: {}", missing.reason);
                let recorder = &self.shared.recorder;
                recorder.container(&self.pod, &found.path, Kind::Warning, "Failed", message);
                Err(Problem {
                    reason: missing.reason,
                    message: missing.message,
                    until_ms: missing.until_ms,
                })
            }
        }
    }

    /// What the runtime is told, with all that has to be there on the host.
    async fn configure(
        &self,
        found: &Found,
        attempt: Option<u32>,
        image: Present,
        image_volumes: BTreeMap<String, String>,
        settings: &NodeSettings,
        sandbox: &v1::PodSandboxConfig,
    ) -> Result<v1::ContainerConfig, Problem> {
        let wrong = |error: &dyn ToString| Problem::new("CreateContainerConfigError", error.to_string());
        let (shared, container) = (&self.shared, &*found.container);
        let namespace = self.pod.metadata.namespace.as_deref().unwrap_or_default();
        let objects = shared.objects.sources(namespace, &referenced(container)).await;
        let objects = objects.map_err(|error| wrong(&error))?;
        let services = shared.objects.services().await;
        let grants = shared.devices.of(&self.uid, &container.name);
        shared.devices.prepare(&grants).await.map_err(|error| wrong(&error))?;
        let sources = Sources {
            services: &services,
            config_maps: objects.config_maps,
            secrets: objects.secrets,
            granted: devices::variables(&grants),
        };
        let addresses = self.addresses(settings);
        let pod = self.context(settings);
        let variables = environment(&pod, container, &addresses, &sources).map_err(|error| wrong(&error))?;

        let mut context = ContainerContext::new(pod, container, &image.reference);
        context.user = ImageUser::of(&image.image);
        context.image_volumes = image_volumes;
        context.target = self.target(found)?;
        context.devices = devices::given(&grants);
        let claimed = shared.dra.cdi_devices(&self.pod, container).await;
        context.devices.cdi.extend(claimed.map_err(|error| wrong(&error))?);
        context.recursive_read_only = shared.facts.borrow().recursive_read_only;
        let volumes = self.volumes.as_ref().map(|volumes| &volumes.volumes);
        for (name, volume) in volumes.into_iter().flatten() {
            let path = engenho_podspec::VolumePath {
                path: volume.path.clone(),
                is_read_only: volume.is_read_only,
            };
            context.volumes.insert(name.clone(), path);
        }
        for sub in sub_paths(container, &variables).map_err(|error| wrong(&error))? {
            let Some(volume) = volumes.and_then(|volumes| volumes.get(&sub.volume)) else {
                continue;
            };
            let mount = SubPath {
                container: &container.name,
                mount_index: sub.mount,
                path: &sub.path,
            };
            let path = shared.volumes.sub_path(&self.uid, volume, mount).await;
            context
                .sub_paths
                .insert(sub.mount, path.map_err(|error| wrong(&error))?);
        }
        let host_hosts = tokio::fs::read_to_string(HOSTS).await.unwrap_or_default();
        let hosts = hosts_file(&context.pod, &addresses, &host_hosts).map_err(|error| wrong(&error))?;
        let files = Files {
            dir: shared.pod_dir(&self.uid),
            logs: Path::new(&sandbox.log_directory).join(&container.name),
            name: container.name.clone(),
            attempt,
            hosts: (!addresses.is_empty()).then_some(hosts),
        };
        let made = tokio::task::spawn_blocking(move || files.make()).await;
        let made = made.map_err(|error| wrong(&error))?.map_err(|error| wrong(&error))?;
        context.restart_count = made.attempt;
        context.hosts_file = made.hosts;
        if container
            .termination_message_path
            .as_deref()
            .is_some_and(|path| !path.is_empty())
        {
            context.termination_file = Some(made.termination);
        }
        container_config(&context, &variables).map_err(|error| wrong(&error))
    }

    /// Addresses of the pod as its containers see them.
    pub(super) fn addresses(&self, settings: &NodeSettings) -> Vec<IpAddr> {
        let is_host = self
            .pod
            .spec
            .as_ref()
            .is_some_and(|spec| spec.host_network == Some(true));
        if is_host {
            return settings.addresses.clone();
        }
        let own = self.observed.addresses();
        let own: Vec<IpAddr> = own.iter().filter_map(|ip| ip.parse().ok()).collect();
        settings.sorted(&own)
    }

    /// The container whose processes an ephemeral one sees.
    fn target(&self, found: &Found) -> Result<Option<String>, Problem> {
        let Some(name) = &found.target else {
            return Ok(None);
        };
        let run = self.observed.last(name);
        match run.filter(|run| run.state() == ContainerState::ContainerRunning) {
            Some(run) => Ok(Some(run.status.id.clone())),
            None => {
                let message = format!("unable to find target container {name}");
                Err(Problem::new("CreateContainerConfigError", message))
            }
        }
    }

    /// Makes the link that collectors of logs look for.
    async fn link(&self, container: &str, id: &str, log: PathBuf) {
        let Some(dir) = self.shared.log_links.clone() else {
            return;
        };
        let metadata = &self.pod.metadata;
        let (pod, namespace) = (metadata.name.clone(), metadata.namespace.clone());
        let (pod, namespace) = (pod.unwrap_or_default(), namespace.unwrap_or_default());
        let name = logs::link_name(&pod, &namespace, container, id);
        let linked = tokio::task::spawn_blocking(move || {
            std::fs::create_dir_all(&dir)?;
            std::os::unix::fs::symlink(log, dir.join(name))
        });
        if let Ok(Err(error)) = linked.await {
            tracing::debug!(container, %error, "a log has no link for collectors");
        }
    }

    /// Runs the postStart hook. The container doesn't count as running before it is through.
    async fn after_start(&mut self, found: &Found, id: String) -> Tried<()> {
        let hook = found
            .container
            .lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.post_start.clone());
        let Some(hook) = hook else { return Ok(Ok(())) };
        let target = Target {
            runtime: self.shared.runtime.clone(),
            id: id.clone(),
            container: found.container.clone(),
            address: self.addresses(&self.shared.settings()).first().copied(),
        };
        self.hooked = Some(id.clone());
        let ran = self
            .patiently(Patience::End, async move { hooks::run(&target, &hook).await })
            .await;
        self.hooked = None;
        self.is_stale = true;
        let problem = match ran {
            None => return Ok(Err(Interrupted)),
            Some(Ok(())) => return Ok(Ok(())),
            Some(Err(problem)) => problem,
        };
        let name = &found.container.name;
        // The reason may hold secrets, and events are read by many.
        tracing::info!(
            pod = described(&self.pod),
            container = name,
            problem,
            "a postStart hook failed"
        );
        let recorder = &self.shared.recorder;
        let message = "PostStartHook failed";
        recorder.container(&self.pod, &found.path, Kind::Warning, "FailedPostStartHook", message);
        let run = Run {
            sandbox: String::new(),
            status: v1::ContainerStatus {
                id,
                metadata: Some(v1::ContainerMetadata {
                    name: name.clone(),
                    attempt: 0,
                }),
                ..v1::ContainerStatus::default()
            },
        };
        let killing = Killing {
            shared: self.shared.clone(),
            pod: self.pod.clone(),
            run,
            message: "FailedPostStartHook".to_owned(),
            grace: Duration::from_secs(stop::grace_s(&self.pod, &found.container, Reason::Other, None)),
        };
        if let Some(Err(error)) = self.patiently(Patience::End, killing.go(None)).await {
            tracing::info!(container = name, %error, "a container whose hook failed goes on for now");
        }
        Err(Problem::new("PostStartHookError", "PostStart handler failed"))
    }
}

/// The pod's pull secrets. Those that aren't there may not be needed.
async fn pull_secrets(shared: &Shared, pod: &Pod) -> Vec<Arc<Secret>> {
    let named = pod
        .spec
        .iter()
        .flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let (mut secrets, mut missing) = (Vec::new(), Vec::new());
    for name in named
        .map(|reference| reference.name.as_str())
        .filter(|name| !name.is_empty())
    {
        match shared.objects.secret(namespace, name).await {
            Ok(Some(secret)) => secrets.push(secret),
            _ => missing.push(name),
        }
    }
    if !missing.is_empty() {
        let missing = missing.join(", ");
        let message = format!(
            "Unable to retrieve some image pull secrets ({missing}); attempting to pull the image may not succeed."
        );
        shared.recorder.warning(pod, "FailedToRetrieveImagePullSecret", message);
    }
    secrets
}

/// What a container needs on the host.
struct Files {
    dir: PathBuf,
    logs: PathBuf,
    name: String,
    attempt: Option<u32>,
    hosts: Option<String>,
}

struct Made {
    attempt: u32,
    hosts: Option<PathBuf>,
    termination: PathBuf,
}

impl Files {
    fn make(self) -> io::Result<Made> {
        std::fs::create_dir_all(&self.logs)?;
        // A runtime that forgot its containers, after a reboot, must not write into their logs.
        let attempt = match self.attempt {
            Some(attempt) => attempt,
            None => logs::next_attempt(&self.logs)?,
        };
        let own = self.dir.join("containers").join(&self.name);
        std::fs::create_dir_all(&own)?;
        let termination = own.join(attempt.to_string());
        std::fs::write(&termination, "")?;
        std::fs::set_permissions(&termination, std::fs::Permissions::from_mode(0o666))?;
        let mut hosts = None;
        if let Some(text) = self.hosts {
            let path = self.dir.join("etc-hosts");
            // Containers that run have this very file mounted: it is written over, not replaced.
            if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
                std::fs::write(&path, text)?;
                std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644))?;
            }
            hosts = Some(path);
        }
        Ok(Made {
            attempt,
            hosts,
            termination,
        })
    }
}
