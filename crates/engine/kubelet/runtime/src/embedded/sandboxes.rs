//! Sandboxes: made, stopped, removed.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::{RuntimeError, v1};
use tokio::time::timeout;

use super::state::{self, Life, Sandbox, UNKNOWN_EXIT_CODE, namespaces, pod_group, shares_processes};
use super::{Embedded, blocking, during};
use crate::client::Connection;
use crate::idmap::IdMap;
use crate::layout::is_id;
use crate::network::{PortMapping, Protocol, SandboxNetwork};
use crate::protocol::{Answer, Exit, Request, Start};
use crate::records::{self, SandboxRecord};
use crate::{mounts, namespaces as kernel, spec};

/// How long a pod may take to end after all of its processes were killed.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the shim may take for what it does at once.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

impl Embedded {
    pub(super) async fn run_sandbox(&self, config: v1::PodSandboxConfig) -> Result<String, RuntimeError> {
        let invalid = |what: &str| RuntimeError::Invalid(what.to_owned());
        let metadata = config
            .metadata
            .clone()
            .ok_or_else(|| invalid("the sandbox has no metadata"))?;
        let plan = Plan::new(&config, &self.0.options.cgroup)?;
        if plan.users.is_some() && !self.0.host.user_namespaces {
            let what = "pods cannot have user namespaces on this machine: that takes Linux 5.19, and file systems that can map \
                        the ids of their files";
            return Err(invalid(what));
        }
        let record = SandboxRecord {
            id: new_id()?,
            config: Some(config),
            created_at: state::now(),
            ..Default::default()
        };

        // The same sandbox may be asked for again while it is being made, or after it was.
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
        let turn = sandbox.turn.lock().await;
        let earlier = {
            let mut all = self.0.sandboxes.write();
            let earlier = all.values().find(same).cloned();
            if earlier.is_none() {
                all.insert(record.id.clone(), sandbox.clone());
            }
            earlier
        };
        if let Some(earlier) = earlier {
            let _turn = earlier.turn.lock().await;
            return match earlier.is_ready() {
                true => Ok(earlier.id.clone()),
                false => Err(RuntimeError::Failed(format!(
                    "the pod {}/{} had a sandbox with attempt {} already, which has ended: {}",
                    metadata.namespace, metadata.name, metadata.attempt, earlier.id
                ))),
            };
        }

        let made = self.make_sandbox(&sandbox, plan).await;
        if let Err(error) = made {
            if let Err(left) = self.clear_sandbox(&sandbox).await {
                tracing::warn!(sandbox = %sandbox.id, error = %left, "a sandbox that was not made leaves something behind");
            }
            let _ = fs::remove_dir_all(&sandbox.dirs.kept);
            self.0.sandboxes.write().remove(&sandbox.id);
            return Err(error);
        }
        drop(turn);
        self.tell(&sandbox.id, &sandbox, v1::ContainerEventType::ContainerCreatedEvent);
        self.tell(&sandbox.id, &sandbox, v1::ContainerEventType::ContainerStartedEvent);
        Ok(sandbox.id.clone())
    }

    async fn make_sandbox(&self, sandbox: &Arc<Sandbox>, plan: Plan) -> Result<(), RuntimeError> {
        let config = sandbox.config();
        let (dirs, record) = (sandbox.dirs.clone(), sandbox.record.lock().clone());
        let asked = plan.clone();
        blocking(move || prepare(&dirs, &record, &config, asked).map_err(during("preparing the sandbox of the pod")))
            .await?;

        let network = self.connection(sandbox, &plan);
        let attach = async {
            match &network {
                Some(network) => {
                    let attached = self.0.options.network.attach(network).await;
                    attached.map_err(during("connecting the pod to the network"))
                }
                None => Ok(Vec::new()),
            }
        };
        let groups = self.shim_groups();
        let shim = async {
            let started = self.0.executable.start(&sandbox.dirs.run, &groups).await;
            started.map_err(during("starting the shim of the pod"))
        };
        let (addresses, ()) = tokio::try_join!(attach, shim)?;

        if !plan.parameters.is_empty() {
            let files = [sandbox.dirs.namespace("network"), sandbox.dirs.namespace("ipc")];
            let files: Vec<PathBuf> = files.into_iter().filter(|file| file.exists()).collect();
            let (parameters, root) = (plan.parameters.clone(), plan.users.as_ref().map(|users| users.root().0));
            blocking(move || {
                let set = kernel::enter(&files, move || kernel::set_parameters(parameters, root));
                set.map_err(|error| RuntimeError::Failed(error.to_string()))
            })
            .await?;
        }
        self.watch(sandbox)
            .await
            .map_err(during("talking to the shim of the pod"))?;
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
        blocking(move || records::write(&path, &record).map_err(during("writing down the sandbox"))).await?;
        sandbox.set_ready(true);
        Ok(())
    }

    /// Files by which a shim leaves the control groups of this process.
    fn shim_groups(&self) -> Vec<PathBuf> {
        let group = format!("{}/shims", self.0.options.cgroup);
        let dirs = self.0.trees.dirs(&group);
        // One that cannot be made, or that takes no processes before it is set up, is left out.
        let ready = dirs.into_iter().filter(|dir| fs::create_dir_all(dir).is_ok());
        ready.map(|dir| dir.join("cgroup.procs")).collect()
    }

    /// What the network has to know; `None` if the pod uses that of the host.
    fn connection(&self, sandbox: &Sandbox, plan: &Plan) -> Option<SandboxNetwork> {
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
            // In a pod with users of its own, its root may not make the directories that it needs.
            let made = ["dev", "proc"]
                .iter()
                .try_for_each(|dir| fs::create_dir_all(root.join(dir)));
            let written = made.and_then(|()| super::make::write_bundle(&dirs.run, &bundle));
            written.map_err(during("preparing the first process of the pod"))
        })
        .await?;
        let start = Start {
            container: sandbox.id.clone(),
            bundle: sandbox.dirs.run.clone(),
            state: sandbox.dirs.state(),
            exit: sandbox.dirs.run.join("pause-exit"),
            log: None,
            terminal: false,
            stdin: false,
            stdin_once: false,
            leftovers: None,
            oom_events: None,
            pause: true,
        };
        match self.ask(sandbox, &Request::Start(start)).await? {
            Answer::Running { pid, .. } => {
                let file = sandbox.dirs.namespace("pid");
                let held = blocking(move || {
                    kernel::hold_processes(pid, &file).map_err(during("keeping the namespace for processes"))
                });
                held.await?;
                *sandbox.pause.lock() = Some(pid);
            }
            Answer::Failed(failure) => return Err(during("starting the first process of the pod")(failure.message)),
            other => return Err(unexpected(&other)),
        }
        Ok(())
    }

    /// Sends a request to the shim of a sandbox and gives the first answer.
    pub(super) async fn ask(&self, sandbox: &Sandbox, request: &Request) -> Result<Answer, RuntimeError> {
        let asked = async {
            Connection::request(&sandbox.dirs.run, request, &[])
                .await?
                .answer()
                .await
        };
        match timeout(ANSWER_TIMEOUT, asked).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => {
                let what = format!("talking to the shim of the sandbox {}: {error}", sandbox.id);
                Err(RuntimeError::Unavailable(what))
            }
            Err(_) => Err(RuntimeError::Timeout(format!(
                "the shim of the sandbox {} does not answer",
                sandbox.id
            ))),
        }
    }

    /// Opens the connection over which the ends of containers come, and takes in what runs already.
    pub(super) async fn watch(&self, sandbox: &Arc<Sandbox>) -> io::Result<()> {
        let mut connection = timeout(ANSWER_TIMEOUT, self.listen(sandbox)).await??;
        sandbox.watched.send_replace(true);
        let (runtime, sandbox, stop) = (self.clone(), sandbox.clone(), self.0.options.stop.clone());
        self.0.tasks.spawn(async move {
            loop {
                let answer = tokio::select! {
                    answer = connection.next() => answer,
                    () = stop.cancelled() => return,
                };
                match answer {
                    Ok(Some(Answer::Exited { container, exit })) => runtime.exited(&sandbox, &container, exit),
                    Ok(Some(_)) => {}
                    Ok(None) | Err(_) => break,
                }
            }
            runtime.lose(&sandbox);
            sandbox.watched.send_replace(false);
        });
        Ok(())
    }

    /// Asks a shim for news, and hears first what runs.
    async fn listen(&self, sandbox: &Sandbox) -> io::Result<Connection> {
        let mut connection = Connection::request(&sandbox.dirs.run, &Request::Watch, &[]).await?;
        loop {
            match connection.answer().await? {
                Answer::Listed => return Ok(connection),
                Answer::Running { container, pid, .. } if container == sandbox.id => {
                    *sandbox.pause.lock() = Some(pid);
                }
                Answer::Running {
                    container,
                    pid,
                    started_at,
                } => {
                    if let Ok(container) = self.container(&container) {
                        container.life.send_replace(Life::Running { pid, started_at });
                    }
                }
                _ => {}
            }
        }
    }

    fn exited(&self, sandbox: &Arc<Sandbox>, container: &str, exit: Exit) {
        if container == sandbox.id {
            // Without its first process, the pod can have no others.
            *sandbox.pause.lock() = None;
            sandbox.set_ready(false);
        } else if let Ok(container) = self.container(container) {
            if *container.life.borrow() != Life::Created {
                return self.ended(&container, exit);
            }
            // It ended before its start was over. Who starts it speaks first.
            let runtime = self.clone();
            self.0.tasks.spawn(async move {
                drop(container.turn.lock().await);
                runtime.ended(&container, exit);
            });
        }
    }

    /// The shim has ended, and with it everybody who knew of the containers.
    pub(super) fn lose(&self, sandbox: &Arc<Sandbox>) {
        if sandbox.is_ready() {
            tracing::warn!(sandbox = %sandbox.id, "the shim of a pod has ended: its containers are lost");
        }
        sandbox.set_ready(false);
        *sandbox.pause.lock() = None;
        for container in self.containers_of(&sandbox.id) {
            let Life::Running { started_at, .. } = *container.life.borrow() else {
                continue;
            };
            let unknown = || Exit {
                started_at,
                finished_at: state::now(),
                code: UNKNOWN_EXIT_CODE,
                reason: "Unknown".to_owned(),
                message: "the machine or the shim of the pod ended before the container did".to_owned(),
                ..Exit::default()
            };
            let exit = container.dirs.read_exit().unwrap_or_else(unknown);
            self.ended(&container, exit);
        }
    }

    pub(super) async fn stop_sandbox(&self, sandbox: &Arc<Sandbox>) -> Result<(), RuntimeError> {
        let _turn = sandbox.turn.lock().await;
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
        blocking(move || records::write(&path, &record).map_err(during("writing down the sandbox"))).await?;
        self.tell(&sandbox.id, sandbox, v1::ContainerEventType::ContainerStoppedEvent);
        Ok(())
    }

    /// Ends all that runs in a sandbox, and gives back what it has of the machine. What is gone already is no error.
    pub(super) async fn clear_sandbox(&self, sandbox: &Arc<Sandbox>) -> Result<(), RuntimeError> {
        sandbox.set_ready(false);
        self.end_shim(sandbox).await?;
        let config = sandbox.config();
        let plan = Plan::new(&config, &self.0.options.cgroup)?;
        if let Some(network) = self.connection(sandbox, &plan) {
            let detached = self.0.options.network.detach(&network).await;
            detached.map_err(during("taking the pod off the network"))?;
        }
        let groups: Vec<String> = self
            .containers_of(&sandbox.id)
            .iter()
            .map(|container| container.record.lock().group.clone())
            .chain([format!("{}/{}", plan.group, sandbox.id)])
            .collect();
        let (trees, run) = (self.0.trees.clone(), sandbox.dirs.run.clone());
        blocking(move || {
            for group in groups {
                trees
                    .remove(&group)
                    .map_err(during("removing the control groups of the pod"))?;
            }
            clear_run_dir(&run).map_err(during("removing the mounts of the pod"))
        })
        .await
    }

    /// Ends a shim and all that it has started, and waits until this is known everywhere.
    async fn end_shim(&self, sandbox: &Arc<Sandbox>) -> Result<(), RuntimeError> {
        let slow = || RuntimeError::Timeout(format!("processes of the sandbox {} do not end", sandbox.id));
        let end = async {
            let mut connection = Connection::request(&sandbox.dirs.run, &Request::End, &[]).await?;
            // Until the connection closes, the shim is there.
            while connection.next().await?.is_some() {}
            io::Result::Ok(())
        };
        // If nobody answers there is nobody to end.
        let _ = timeout(END_TIMEOUT, end).await.map_err(|_| slow())?;
        let mut watched = sandbox.watched.subscribe();
        let gone = async { drop(watched.wait_for(|watched| !*watched).await) };
        tokio::select! {
            gone = timeout(END_TIMEOUT, gone) => gone.map_err(|_| slow())?,
            () = self.0.options.stop.cancelled() => {}
        }
        self.lose(sandbox);
        Ok(())
    }

    pub(super) async fn remove_sandbox(&self, sandbox: &Arc<Sandbox>) -> Result<(), RuntimeError> {
        self.stop_sandbox(sandbox).await?;
        for container in self.containers_of(&sandbox.id) {
            self.drop_container(&container).await?;
        }
        let _turn = sandbox.turn.lock().await;
        let kept = sandbox.dirs.kept.clone();
        blocking(move || remove_dir(&kept).map_err(during("removing the files of the sandbox"))).await?;
        if self.0.sandboxes.write().remove(&sandbox.id).is_some() {
            self.tell(&sandbox.id, sandbox, v1::ContainerEventType::ContainerDeletedEvent);
        }
        Ok(())
    }
}

pub(super) fn unexpected(answer: &Answer) -> RuntimeError {
    RuntimeError::Failed(format!("the shim of the pod answers {answer:?}, which makes no sense"))
}

/// An id such as other runtimes have.
pub(super) fn new_id() -> Result<String, RuntimeError> {
    let mut random = [0u8; 32];
    getrandom::fill(&mut random).map_err(during("making an id"))?;
    Ok(random.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Removes a directory with all that is in it. One that isn't there is no error.
pub(super) fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Unmounts all that is below a directory, and removes it.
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

/// What the configuration of a sandbox comes down to.
#[derive(Clone)]
struct Plan {
    /// Kinds of namespaces that the pod has for itself.
    kinds: Vec<&'static str>,
    hostname: String,
    /// Parameters of the kernel.
    parameters: Vec<(String, String)>,
    port_mappings: Vec<PortMapping>,
    shares_processes: bool,
    /// Control group of the pod.
    group: String,
    /// Users of the pod, if it has its own.
    users: Option<IdMap>,
}

impl Plan {
    fn new(config: &v1::PodSandboxConfig, default_group: &str) -> Result<Plan, RuntimeError> {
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
            let own = kernel::parameter_namespace(name).is_some_and(|kind| kinds.contains(&kind));
            if !own {
                let what = format!("the sysctl {name} would change the host: the pod has no namespace for it");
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
        // containerd 2's defaults: any user may bind low ports and ping. The pod's own values are written after them.
        let mut parameters = Vec::new();
        if !host_network {
            parameters.push(("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned()));
            // The range has to be mapped in the pod's user namespace, and in ours.
            if users.is_none() && kernel::has_all_groups() {
                parameters.push(("net.ipv4.ping_group_range".to_owned(), "0 2147483647".to_owned()));
            }
        }
        parameters.extend(linux.sysctls);
        Ok(Plan {
            kinds,
            hostname,
            parameters,
            port_mappings: config
                .port_mappings
                .iter()
                .filter_map(port_mapping)
                .collect::<Result<_, _>>()?,
            shares_processes: shares_processes(config),
            group: pod_group(config, default_group),
            users,
        })
    }
}

/// `None` for a port that is not opened on the host.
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
    Some(read().ok_or_else(|| RuntimeError::Invalid(format!("the port mapping {mapping:?} is not possible"))))
}

/// Makes directories, files, namespaces and shared memory.
fn prepare(
    dirs: &crate::layout::SandboxDirs,
    record: &SandboxRecord,
    config: &v1::PodSandboxConfig,
    plan: Plan,
) -> io::Result<()> {
    fs::create_dir_all(&dirs.kept)?;
    fs::create_dir_all(&dirs.run)?;
    records::write(&dirs.record(), record)?;
    fs::write(dirs.kept.join("hostname"), format!("{}\n", plan.hostname))?;
    let host_file = |path: &str| fs::read_to_string(path).unwrap_or_default();
    fs::write(dirs.kept.join("hosts"), host_file("/etc/hosts"))?;
    let resolver = match config.dns_config.as_ref().map(resolver) {
        Some(text) if !text.is_empty() => text,
        _ => host_file("/etc/resolv.conf"),
    };
    fs::write(dirs.kept.join("resolv.conf"), resolver)?;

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

/// The file `resolv.conf`.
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
    fn sysctls_of_the_host_are_refused() {
        let pod = v1::NamespaceOption::default();
        let plan = Plan::new(&config(pod.clone(), "net.ipv4.ip_unprivileged_port_start"), "/e").expect("a plan");
        assert_eq!(
            (plan.kinds.len(), plan.hostname.as_str(), plan.group.as_str()),
            (3, "web-0", "/e/pods")
        );
        assert!(Plan::new(&config(pod, "vm.swappiness"), "/e").is_err());
        let host = v1::NamespaceOption {
            network: v1::NamespaceMode::Node as i32,
            ..Default::default()
        };
        assert!(Plan::new(&config(host.clone(), "net.ipv4.ip_forward"), "/e").is_err());
        assert!(Plan::new(&config(host, "kernel.shmmax"), "/e").is_ok());
    }

    #[test]
    fn ports_are_checked() {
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
    fn the_resolver_is_written_as_the_pod_wants_it() {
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
