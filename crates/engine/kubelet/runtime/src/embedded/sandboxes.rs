//! Pod sandbox lifecycle: run, stop and remove, and the watch connection to each sandbox's shim.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{RuntimeError, v1};
use foundation::{input, task};
use tokio::time::timeout;

use super::state::{self, Lifecycle, Sandbox, UNKNOWN_EXIT_CODE, namespaces, pod_cgroup, shares_processes};
use super::{Embedded, blocking, error_context};
use crate::client::Connection;
use crate::idmap::IdMap;
use crate::layout::is_id;
use crate::network::{PortMapping, Protocol, SandboxNetwork};
use crate::protocol::{Exit, Request, Response, Start};
use crate::records::{self, SandboxRecord};
use crate::{mounts, namespaces as kernel, spec};

/// Time allowed for a sandbox to exit after all of its processes were killed.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout of shim requests that normally complete at once.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

impl Embedded {
    pub(super) async fn run_sandbox(
        &self,
        config: v1::PodSandboxConfig,
        handler: String,
    ) -> Result<String, RuntimeError> {
        let invalid = |what: &str| RuntimeError::Invalid(what.to_owned());
        let metadata = config
            .metadata
            .clone()
            .ok_or_else(|| invalid("sandbox config has no metadata"))?;
        let plan = SandboxPlan::new(&config, &self.0.options.cgroup)?;
        if plan.users.is_some() && !self.0.host.user_namespaces {
            let needs = match self.0.host.nesting {
                Some(_) => "more IDs than the node's own user namespace has",
                None => "Linux 5.19 or later and idmapped mounts",
            };
            return Err(invalid(&format!(
                "user namespaces are not supported on this node: they require {needs}"
            )));
        }
        let record = SandboxRecord {
            id: new_id()?,
            handler,
            config: Some(config),
            created_at: state::now(),
            ..Default::default()
        };

        // RunPodSandbox may be retried during or after the creation of the same sandbox.
        let same = |other: &&Arc<Sandbox>| {
            let other = other
                .record
                .lock()
                .config
                .as_ref()
                .and_then(|config| config.metadata.clone());
            other.is_some_and(|other| {
                (other.uid, other.namespace, other.name, other.attempt)
                    == (
                        metadata.uid.clone(),
                        metadata.namespace.clone(),
                        metadata.name.clone(),
                        metadata.attempt,
                    )
            })
        };
        let sandbox = Arc::new(Sandbox::new(record.clone(), self.0.layout.sandbox(&record.id)));
        let op_lock = sandbox.op_lock.lock().await;
        let earlier = {
            let mut all = self.0.sandboxes.write();
            let earlier = all.values().find(same).cloned();
            if earlier.is_none() {
                all.insert(record.id.clone(), sandbox.clone());
            }
            earlier
        };
        if let Some(earlier) = earlier {
            let _guard = earlier.op_lock.lock().await;
            return match earlier.is_ready() {
                true => Ok(earlier.id.clone()),
                false => Err(RuntimeError::Failed(format!(
                    "pod {}/{} already has a stopped sandbox with attempt {}: {}",
                    metadata.namespace, metadata.name, metadata.attempt, earlier.id
                ))),
            };
        }

        let made = self.make_sandbox(&sandbox, plan).await;
        if let Err(error) = made {
            if let Err(left) = self.clear_sandbox(&sandbox).await {
                tracing::warn!(sandbox = %sandbox.id, error = %left, "failed to clean up incomplete sandbox");
            }
            let _ = fs::remove_dir_all(&sandbox.dirs.persistent);
            self.0.sandboxes.write().remove(&sandbox.id);
            return Err(error);
        }
        drop(op_lock);
        self.publish_event(&sandbox.id, &sandbox, v1::ContainerEventType::ContainerCreatedEvent);
        self.publish_event(&sandbox.id, &sandbox, v1::ContainerEventType::ContainerStartedEvent);
        Ok(sandbox.id.clone())
    }

    async fn make_sandbox(&self, sandbox: &Arc<Sandbox>, plan: SandboxPlan) -> Result<(), RuntimeError> {
        let config = sandbox.config();
        let (dirs, record) = (sandbox.dirs.clone(), sandbox.record.lock().clone());
        let asked = plan.clone();
        blocking(move || {
            prepare(&dirs, &record, &config, asked).map_err(error_context("failed to prepare the pod sandbox"))
        })
        .await?;

        let network = self.connection(sandbox, &plan);
        let attach = async {
            match &network {
                Some(network) => {
                    let attached = self.0.options.network.attach(network).await;
                    attached.map_err(error_context("failed to set up the pod network"))
                }
                None => Ok(Vec::new()),
            }
        };
        let groups = self.shim_cgroups();
        let shim = async {
            let started = self.0.executable.start(&sandbox.dirs.run, &groups).await;
            started.map_err(error_context("failed to start the pod shim"))
        };
        let (addresses, ()) = tokio::try_join!(attach, shim)?;

        if !plan.parameters.is_empty() {
            let files = [sandbox.dirs.namespace("network"), sandbox.dirs.namespace("ipc")];
            let files: Vec<PathBuf> = files.into_iter().filter(|file| file.exists()).collect();
            let (parameters, root) = (plan.parameters.clone(), plan.users.as_ref().map(|users| users.root().0));
            blocking(move || {
                let set = kernel::enter(&files, move || kernel::set_sysctls(parameters, root));
                set.map_err(|error| RuntimeError::Failed(error.to_string()))
            })
            .await?;
        }
        self.watch(sandbox)
            .await
            .map_err(error_context("failed to communicate with the pod shim"))?;
        if plan.shares_processes {
            self.start_pause(sandbox, &plan.group).await?;
        }

        let record = {
            let mut record = sandbox.record.lock();
            record.addresses = addresses.iter().map(IpAddr::to_string).collect();
            record.complete = true;
            record.clone()
        };
        let path = sandbox.dirs.record();
        blocking(move || records::write(&path, &record).map_err(error_context("failed to write the sandbox record")))
            .await?;
        sandbox.set_ready(true);
        Ok(())
    }

    /// Returns the `cgroup.procs` files that move a shim out of this process's cgroup.
    pub(super) fn shim_cgroups(&self) -> Vec<PathBuf> {
        let group = format!("{}/shims", self.0.options.cgroup);
        let dirs = self.0.cgroups.dirs(&group);
        // Skip a cgroup that cannot be created, or that accepts no processes until it is configured.
        let ready = dirs.into_iter().filter(|dir| fs::create_dir_all(dir).is_ok());
        ready.map(|dir| dir.join("cgroup.procs")).collect()
    }

    /// Returns the sandbox's network config, or `None` for a host-network pod.
    fn connection(&self, sandbox: &Sandbox, plan: &SandboxPlan) -> Option<SandboxNetwork> {
        let config = sandbox.config();
        let metadata = config.metadata.unwrap_or_default();
        plan.kinds.contains(&"network").then(|| SandboxNetwork {
            id: sandbox.id.clone(),
            namespace: metadata.namespace,
            name: metadata.name,
            uid: metadata.uid,
            netns: kernel::published(&sandbox.id).unwrap_or_else(|| sandbox.dirs.namespace("network")),
            port_mappings: plan.port_mappings.clone(),
            annotations: config.annotations,
        })
    }

    async fn start_pause(&self, sandbox: &Sandbox, group: &str) -> Result<(), RuntimeError> {
        let joined = kernel::KINDS.iter().filter_map(|(kind, ..)| {
            let file = sandbox.dirs.namespace(kind);
            file.exists()
                .then(|| (*kind, Some(file.to_string_lossy().into_owned())))
        });
        let mut namespaces = spec::Namespaces { list: joined.collect() };
        namespaces.list.extend([("pid", None), ("mount", None)]);
        let (dirs, host) = (sandbox.dirs.clone(), self.0.host.clone());
        let group = format!("{group}/{}", sandbox.id);
        blocking(move || {
            let root = dirs.pause();
            let bundle = spec::pause(&root, &group, &namespaces, &host);
            // In a user namespace, the pod's root cannot create these mount points itself.
            let made = ["dev", "proc"]
                .iter()
                .try_for_each(|dir| fs::create_dir_all(root.join(dir)));
            let written = made.and_then(|()| super::create::write_bundle(&dirs.run, &bundle));
            written.map_err(error_context("failed to write the OCI bundle of the pause process"))
        })
        .await?;
        let start = Start {
            container: sandbox.id.clone(),
            bundle: sandbox.dirs.run.clone(),
            state: sandbox.dirs.state(),
            exit: sandbox.dirs.run.join("pause-exit"),
            log: None,
            log_limits: None,
            terminal: false,
            stdin: false,
            stdin_once: false,
            leftovers: None,
            oom_events: None,
            pause: true,
        };
        match self.request_shim(sandbox, &Request::Start(start)).await? {
            Response::Running { pid, .. } => {
                let file = sandbox.dirs.namespace("pid");
                let held = blocking(move || {
                    kernel::pin_pid_namespace(pid, &file)
                        .map_err(error_context("failed to pin the pod's PID namespace"))
                });
                held.await?;
                *sandbox.pause.lock() = Some(pid);
            }
            Response::Failed(failure) => {
                return Err(error_context("failed to start the pause process")(failure.message));
            }
            other => return Err(unexpected(&other)),
        }
        Ok(())
    }

    /// Sends a request to a sandbox's shim and returns the first response.
    pub(super) async fn request_shim(&self, sandbox: &Sandbox, request: &Request) -> Result<Response, RuntimeError> {
        let asked = async {
            Connection::request(&sandbox.dirs.run, request, &[])
                .await?
                .answer()
                .await
        };
        match timeout(RESPONSE_TIMEOUT, asked).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => {
                let what = format!("failed to communicate with the shim of sandbox {}: {error}", sandbox.id);
                Err(RuntimeError::Unavailable(what))
            }
            Err(_) => Err(RuntimeError::Timeout(format!(
                "timed out waiting for the shim of sandbox {}",
                sandbox.id
            ))),
        }
    }

    /// Opens the watch connection that reports container exits, and records the containers that are already running.
    pub(super) async fn watch(&self, sandbox: &Arc<Sandbox>) -> io::Result<()> {
        let mut connection = timeout(RESPONSE_TIMEOUT, self.listen(sandbox)).await??;
        sandbox.watched.send_replace(true);
        let (runtime, sandbox, stop) = (self.clone(), sandbox.clone(), self.0.options.stop.clone());
        task::critical("pod shim watch", async move {
            loop {
                let answer = tokio::select! {
                    answer = connection.next() => answer,
                    () = stop.cancelled() => return,
                };
                match answer {
                    Ok(Some(Response::Exited { container, exit })) => runtime.exited(&sandbox, &container, exit),
                    Ok(Some(_)) => {}
                    Ok(None) | Err(_) => break,
                }
            }
            runtime.handle_shim_exit(&sandbox);
            sandbox.watched.send_replace(false);
        })
        .spawn_tracked(&self.0.tasks);
        Ok(())
    }

    /// Sends `Watch` and processes the initial list of running containers.
    async fn listen(&self, sandbox: &Sandbox) -> io::Result<Connection> {
        let mut connection = Connection::request(&sandbox.dirs.run, &Request::Watch, &[]).await?;
        loop {
            match connection.answer().await? {
                Response::Listed => return Ok(connection),
                Response::Running { container, pid, .. } if container == sandbox.id => {
                    *sandbox.pause.lock() = Some(pid);
                }
                Response::Running {
                    container,
                    pid,
                    started_at,
                } => {
                    if let Ok(container) = self.container(&container) {
                        container.life.send_replace(Lifecycle::Running { pid, started_at });
                    }
                }
                _ => {}
            }
        }
    }

    fn exited(&self, sandbox: &Arc<Sandbox>, container: &str, exit: Exit) {
        if container == sandbox.id {
            // The PID namespace is unusable once the pause process has exited.
            *sandbox.pause.lock() = None;
            sandbox.set_ready(false);
        } else if let Ok(container) = self.container(container) {
            if *container.life.borrow() != Lifecycle::Created {
                return self.ended(&container, exit);
            }
            // The container exited before StartContainer returned. Wait for that call, so that its event is published
            // first.
            let runtime = self.clone();
            task::isolated("early container exit", async move {
                drop(container.op_lock.lock().await);
                runtime.ended(&container, exit);
            })
            .spawn_tracked(&self.0.tasks);
        }
    }

    /// Handles a shim's exit: the sandbox becomes not ready, and its running containers are marked as exited.
    pub(super) fn handle_shim_exit(&self, sandbox: &Arc<Sandbox>) {
        if sandbox.is_ready() {
            tracing::warn!(sandbox = %sandbox.id, "pod shim exited unexpectedly; its containers are lost");
        }
        sandbox.set_ready(false);
        *sandbox.pause.lock() = None;
        for container in self.containers_of(&sandbox.id) {
            let Lifecycle::Running { started_at, .. } = *container.life.borrow() else {
                continue;
            };
            let unknown = Exit {
                started_at,
                finished_at: state::now(),
                code: UNKNOWN_EXIT_CODE,
                reason: "Unknown".to_owned(),
                message:
                    "exit status unknown: the node restarted or the pod shim exited while the container was running"
                        .to_owned(),
                ..Exit::default()
            };
            let exit = container.dirs.exit_or_record(unknown);
            self.ended(&container, exit);
        }
    }

    pub(super) async fn stop_sandbox(&self, sandbox: &Arc<Sandbox>) -> Result<(), RuntimeError> {
        let _guard = sandbox.op_lock.lock().await;
        if sandbox.record.lock().stopped {
            return Ok(());
        }
        self.clear_sandbox(sandbox).await?;
        let record = {
            let mut record = sandbox.record.lock();
            record.stopped = true;
            record.clone()
        };
        let path = sandbox.dirs.record();
        blocking(move || records::write(&path, &record).map_err(error_context("failed to write the sandbox record")))
            .await?;
        self.publish_event(&sandbox.id, sandbox, v1::ContainerEventType::ContainerStoppedEvent);
        Ok(())
    }

    /// Stops everything in a sandbox and releases its network, cgroups and mounts. Idempotent.
    pub(super) async fn clear_sandbox(&self, sandbox: &Arc<Sandbox>) -> Result<(), RuntimeError> {
        sandbox.set_ready(false);
        self.end_shim(sandbox).await?;
        let config = sandbox.config();
        let plan = SandboxPlan::new(&config, &self.0.options.cgroup)?;
        if let Some(network) = self.connection(sandbox, &plan) {
            let detached = self.0.options.network.detach(&network).await;
            detached.map_err(error_context("failed to tear down the pod network"))?;
        }
        let groups: Vec<String> = self
            .containers_of(&sandbox.id)
            .iter()
            .map(|container| container.record.lock().group.clone())
            .chain([format!("{}/{}", plan.group, sandbox.id)])
            .collect();
        let (cgroups, run) = (self.0.cgroups.clone(), sandbox.dirs.run.clone());
        blocking(move || {
            for group in groups {
                cgroups
                    .remove(&group)
                    .map_err(error_context("failed to remove the pod's cgroups"))?;
            }
            clear_run_dir(&run).map_err(error_context("failed to remove the pod's mounts"))
        })
        .await
    }

    /// Stops a shim with all of its processes, and waits until the watch task has seen the exit.
    async fn end_shim(&self, sandbox: &Arc<Sandbox>) -> Result<(), RuntimeError> {
        let slow = || {
            RuntimeError::Timeout(format!(
                "timed out waiting for the processes of sandbox {} to exit",
                sandbox.id
            ))
        };
        let end = async {
            let mut connection = Connection::request(&sandbox.dirs.run, &Request::End, &[]).await?;
            // The connection closes when the shim exits.
            while connection.next().await?.is_some() {}
            io::Result::Ok(())
        };
        // A connection error means that the shim is already gone.
        let _ = timeout(END_TIMEOUT, end).await.map_err(|_| slow())?;
        let mut watched = sandbox.watched.subscribe();
        let gone = async { drop(watched.wait_for(|watched| !*watched).await) };
        tokio::select! {
            gone = timeout(END_TIMEOUT, gone) => gone.map_err(|_| slow())?,
            () = self.0.options.stop.cancelled() => {}
        }
        self.handle_shim_exit(sandbox);
        Ok(())
    }

    pub(super) async fn remove_sandbox(&self, sandbox: &Arc<Sandbox>) -> Result<(), RuntimeError> {
        self.stop_sandbox(sandbox).await?;
        for container in self.containers_of(&sandbox.id) {
            self.drop_container(&container).await?;
        }
        let _guard = sandbox.op_lock.lock().await;
        let persistent = sandbox.dirs.persistent.clone();
        blocking(move || remove_dir(&persistent).map_err(error_context("failed to remove the sandbox directory")))
            .await?;
        if self.0.sandboxes.write().remove(&sandbox.id).is_some() {
            self.publish_event(&sandbox.id, sandbox, v1::ContainerEventType::ContainerDeletedEvent);
        }
        Ok(())
    }
}

pub(super) fn unexpected(answer: &Response) -> RuntimeError {
    let json = serde_json::to_string(answer).unwrap_or_default();
    RuntimeError::Failed(format!("unexpected response from the pod shim: {json}"))
}

/// Generates a random ID in the format of other runtimes.
pub(super) fn new_id() -> Result<String, RuntimeError> {
    let mut random = [0u8; 32];
    getrandom::fill(&mut random).map_err(error_context("failed to generate an ID"))?;
    Ok(random.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Removes a directory recursively. A missing directory is not an error.
pub(super) fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Unmounts everything below a directory and removes it.
pub(super) fn clear_run_dir(run: &Path) -> io::Result<()> {
    for mounted in mounts::mounted_below(run)? {
        let sandbox = mounted.parent().and_then(Path::file_name).and_then(|id| id.to_str());
        if let Some(id) = sandbox.filter(|id| is_id(id) && mounted.ends_with("net")) {
            kernel::unpublish(id)?;
        }
        mounts::unmount(&mounted)?;
    }
    remove_dir(run)
}

/// Returns containerd 2's defaults for a pod's network namespace: any user may bind low ports and ping.
pub(super) fn default_sysctls(has_user_namespace: bool) -> Vec<(String, String)> {
    let mut parameters = vec![("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned())];
    // The range has to be mapped in the pod's user namespace, and in ours.
    if !has_user_namespace && kernel::has_all_groups() {
        parameters.push(("net.ipv4.ping_group_range".to_owned(), "0 2147483647".to_owned()));
    }
    parameters
}

/// Validated settings derived from a sandbox config.
#[derive(Clone)]
struct SandboxPlan {
    /// Types of the namespaces that the sandbox creates.
    kinds: Vec<&'static str>,
    hostname: String,
    /// Sysctls.
    parameters: Vec<(String, String)>,
    port_mappings: Vec<PortMapping>,
    shares_processes: bool,
    /// The pod's cgroup.
    group: String,
    /// ID mapping, if the pod has a user namespace.
    users: Option<IdMap>,
}

impl SandboxPlan {
    fn new(config: &v1::PodSandboxConfig, default_group: &str) -> Result<SandboxPlan, RuntimeError> {
        let options = namespaces(config);
        let users = IdMap::of(&options).map_err(|error| RuntimeError::Invalid(error.to_string()))?;
        let host_network = options.network() == v1::NamespaceMode::Node;
        let mut kinds: Vec<_> = users.iter().map(|_| "user").collect();
        if !host_network {
            kinds.extend(["network", "uts"]);
        }
        if options.ipc() != v1::NamespaceMode::Node {
            kinds.push("ipc");
        }

        let linux = config.linux.clone().unwrap_or_default();
        for name in linux.sysctls.keys() {
            let own = kernel::sysctl_namespace(name).is_some_and(|kind| kinds.contains(&kind));
            if !own {
                let what = format!(
                    "sysctl {name} is not allowed: it is not in a namespace of the pod and would affect the host"
                );
                return Err(RuntimeError::Invalid(what));
            }
        }
        let hostname = match (host_network, config.hostname.as_str()) {
            (false, name) if !name.is_empty() => name.to_owned(),
            _ => fs::read_to_string("/proc/sys/kernel/hostname")
                .unwrap_or_default()
                .trim()
                .to_owned(),
        };
        // The pod's own values are written after the defaults.
        let mut parameters = match host_network {
            true => Vec::new(),
            false => default_sysctls(users.is_some()),
        };
        parameters.extend(linux.sysctls);
        Ok(SandboxPlan {
            kinds,
            hostname,
            parameters,
            port_mappings: config
                .port_mappings
                .iter()
                .filter_map(port_mapping)
                .collect::<Result<_, _>>()?,
            shares_processes: shares_processes(config),
            group: pod_cgroup(config, default_group),
            users,
        })
    }
}

/// Converts a CRI port mapping. Returns `None` if it has no host port.
fn port_mapping(mapping: &v1::PortMapping) -> Option<Result<PortMapping, RuntimeError>> {
    if mapping.host_port <= 0 {
        return None;
    }
    let read = || {
        let port = |port: i32| u16::try_from(port).ok().filter(|port| *port > 0);
        let host_ip = match mapping.host_ip.as_str() {
            "" => None,
            ip => Some(ip.parse::<IpAddr>().ok()?),
        };
        Some(PortMapping {
            protocol: match mapping.protocol() {
                v1::Protocol::Tcp => Protocol::Tcp,
                v1::Protocol::Udp => Protocol::Udp,
                v1::Protocol::Sctp => Protocol::Sctp,
            },
            container_port: port(mapping.container_port)?,
            host_port: port(mapping.host_port)?,
            host_ip: host_ip.filter(|ip| !ip.is_unspecified()),
        })
    };
    Some(read().ok_or_else(|| {
        RuntimeError::Invalid(format!(
            "invalid port mapping from host port {} at {:?} to container port {}",
            mapping.host_port, mapping.host_ip, mapping.container_port
        ))
    }))
}

/// Creates the sandbox's directories, files, namespaces and `/dev/shm`.
fn prepare(
    dirs: &crate::layout::SandboxDirs,
    record: &SandboxRecord,
    config: &v1::PodSandboxConfig,
    plan: SandboxPlan,
) -> io::Result<()> {
    fs::create_dir_all(&dirs.persistent)?;
    fs::create_dir_all(&dirs.run)?;
    records::write(&dirs.record(), record)?;
    fs::write(dirs.persistent.join("hostname"), format!("{}\n", plan.hostname))?;
    let host_file = |path: &str| input::read_to_string(path, input::FILE_BYTES_MAX).unwrap_or_default();
    fs::write(dirs.persistent.join("hosts"), host_file("/etc/hosts"))?;
    let resolver = match config.dns_config.as_ref().map(resolver) {
        Some(text) if !text.is_empty() => text,
        _ => host_file("/etc/resolv.conf"),
    };
    fs::write(dirs.persistent.join("resolv.conf"), resolver)?;

    let files = plan.kinds.iter().map(|kind| (*kind, dirs.namespace(kind))).collect();
    kernel::create(files, plan.hostname, plan.users.as_ref())?;
    if plan.kinds.contains(&"network") {
        kernel::publish(&record.id, &dirs.namespace("network"))?;
    }
    if plan.kinds.contains(&"ipc") {
        mounts::shared_memory(&dirs.shm(), plan.users.as_ref().map_or((0, 0), IdMap::root))?;
    }
    Ok(())
}

/// Renders `resolv.conf`.
fn resolver(dns: &v1::DnsConfig) -> String {
    let mut text = String::new();
    if !dns.searches.is_empty() {
        text.push_str(&format!("search {}\n", dns.searches.join(" ")));
    }
    for server in &dns.servers {
        text.push_str(&format!("nameserver {server}\n"));
    }
    if !dns.options.is_empty() {
        text.push_str(&format!("options {}\n", dns.options.join(" ")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(options: v1::NamespaceOption, sysctl: &str) -> v1::PodSandboxConfig {
        v1::PodSandboxConfig {
            hostname: "web-0".to_owned(),
            linux: Some(v1::LinuxPodSandboxConfig {
                security_context: Some(v1::LinuxSandboxSecurityContext {
                    namespace_options: Some(options),
                    ..Default::default()
                }),
                sysctls: [(sysctl.to_owned(), "1".to_owned())].into(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn host_wide_sysctls_are_rejected() {
        let pod = v1::NamespaceOption::default();
        let plan = SandboxPlan::new(&config(pod.clone(), "net.ipv4.ip_unprivileged_port_start"), "/e").expect("a plan");
        assert_eq!(
            (plan.kinds.len(), plan.hostname.as_str(), plan.group.as_str()),
            (3, "web-0", "/e/pods")
        );
        assert!(SandboxPlan::new(&config(pod, "vm.swappiness"), "/e").is_err());
        let host = v1::NamespaceOption {
            network: v1::NamespaceMode::Node as i32,
            ..Default::default()
        };
        assert!(SandboxPlan::new(&config(host.clone(), "net.ipv4.ip_forward"), "/e").is_err());
        assert!(SandboxPlan::new(&config(host, "kernel.shmmax"), "/e").is_ok());
    }

    #[test]
    fn port_mappings_are_validated() {
        let mapping = |host_port, host_ip: &str| v1::PortMapping {
            container_port: 80,
            host_port,
            host_ip: host_ip.to_owned(),
            ..Default::default()
        };
        assert!(port_mapping(&mapping(0, "")).is_none());
        let open = port_mapping(&mapping(8080, "0.0.0.0"))
            .expect("a mapping")
            .expect("a mapping");
        assert_eq!((open.host_port, open.host_ip), (8080, None));
        assert!(port_mapping(&mapping(70_000, "")).expect("a mapping").is_err());
        assert!(port_mapping(&mapping(80, "here")).expect("a mapping").is_err());
    }

    #[test]
    fn resolv_conf_is_rendered_from_dns_config() {
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let dns = v1::DnsConfig {
            servers: words(&["10.96.0.10"]),
            searches: words(&["a.svc", "svc"]),
            options: words(&["ndots:5"]),
        };
        assert_eq!(
            resolver(&dns),
            "search a.svc svc\nnameserver 10.96.0.10\noptions ndots:5\n"
        );
    }
}
