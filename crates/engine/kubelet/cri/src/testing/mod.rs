//! What every [`Runtime`] must do, as tests.
//!
//! [`run`] tries each behaviour in sandboxes of its own, says how it went, and panics at the end if one failed. It
//! needs root and an image that [`image::archive`] made. `CRI_ONLY=exec` runs those whose names contain `exec`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};

use crate::{Runtime, RuntimeError, v1};

pub mod containerd;
mod containers;
pub mod image;
mod images;
pub mod local;
pub mod parity;
mod sandboxes;
mod security;
mod streams;

/// Longest time for one behaviour, and for one change that it waits for.
const BEHAVIOUR_TIMEOUT: Duration = Duration::from_secs(180);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Sandboxes carry the name of the behaviour that made them.
const LABEL: &str = "engenho.test/behaviour";

/// What a runtime is tried with.
pub struct Setup {
    /// Reference of an image by [`image::archive`] that the runtime has.
    pub image: String,
    /// Reference of another one, which is removed.
    pub spare_image: Option<String>,
    /// An empty directory on the host for logs and mounts.
    pub scratch: PathBuf,
    /// Parent cgroup of sandboxes, in the syntax of cgroupfs; empty for that of the runtime.
    pub cgroup_parent: String,
    /// Gives the runtime anew, as after a restart of the node agent: what runs must go on.
    pub again: Box<dyn Fn() -> BoxFuture<'static, Arc<dyn Runtime>> + Send + Sync>,
    /// Behaviours that this runtime cannot show here, and why.
    pub without: Vec<(&'static str, String)>,
    /// Behaviours that are tried at the same time.
    pub parallel: usize,
}

type Behaviour = (&'static str, fn(Case) -> BoxFuture<'static, ()>);

macro_rules! behaviours {
    ($($module:ident: $($name:ident)+;)+) => {
        [$($((stringify!($name), |case| $module::$name(case).boxed())),+),+]
    };
}

const BEHAVIOURS: &[Behaviour] = &behaviours! {
    sandboxes: sandbox_life_cycle sandbox_ends_its_containers host_network shared_namespaces
        pid_namespaces names_and_sysctls;
    containers: container_life_cycle exit_codes stop_with_grace missing_command environment mounts mount_propagation
        logs reopened_log limits limits_change out_of_memory stats events restart_of_the_agent;
    streams: exec_sync exec_sync_timeout exec_with_stdin exec_in_terminal exec_of_missing_command attach
        attach_leaves_stdin_open port_forward;
    security: users user_by_name capabilities privileged read_only_root no_new_privileges masked_paths seccomp;
    images: images image_removal;
};

/// Tries all behaviours.
///
/// # Panics
/// If the runtime lacks one of them.
pub async fn run(runtime: Arc<dyn Runtime>, setup: Setup) {
    let only = std::env::var("CRI_ONLY").unwrap_or_default();
    let setup = Arc::new(setup);
    let next = Arc::new(AtomicU32::new(0));
    let wanted = BEHAVIOURS.iter().copied().filter(|(name, _)| name.contains(&only));
    let results: Vec<_> = stream::iter(wanted)
        .map(|(name, behaviour)| {
            let case = Case {
                name,
                runtime: runtime.clone(),
                setup: setup.clone(),
                next: next.clone(),
            };
            async move {
                if let Some((_, reason)) = case.setup.without.iter().find(|(without, _)| *without == name) {
                    println!("skipped: {name}: {reason}");
                    return (name, true);
                }
                let begin = Instant::now();
                // A task of its own, so that a failed assertion does not end the others.
                let mut task = tokio::spawn(behaviour(case.clone()));
                let ended = tokio::time::timeout(BEHAVIOUR_TIMEOUT, &mut task).await;
                task.abort();
                let good = matches!(ended, Ok(Ok(())));
                let how = if good {
                    "ok"
                } else if ended.is_err() {
                    "TIMED OUT"
                } else {
                    "FAILED"
                };
                println!("{name}: {how} after {:.1} s", begin.elapsed().as_secs_f32());
                case.clean_up().await;
                (name, good)
            }
        })
        .buffer_unordered(setup.parallel.max(1))
        .collect()
        .await;
    let failed: Vec<_> = results
        .iter()
        .filter(|(_, good)| !good)
        .map(|(name, _)| *name)
        .collect();
    assert!(
        failed.is_empty(),
        "{} of {} behaviours failed: {}",
        failed.len(),
        results.len(),
        failed.join(", ")
    );
}

/// One behaviour that is tried.
#[derive(Clone)]
struct Case {
    name: &'static str,
    runtime: Arc<dyn Runtime>,
    setup: Arc<Setup>,
    next: Arc<AtomicU32>,
}

impl Case {
    /// A directory on the host, made with the first use.
    fn scratch(&self, name: &str) -> PathBuf {
        let path = self.setup.scratch.join(self.name).join(name);
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    /// A sandbox as pods have it by default.
    fn sandbox_config(&self) -> v1::PodSandboxConfig {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}-{number}", self.name.replace('_', "-"));
        v1::PodSandboxConfig {
            metadata: Some(v1::PodSandboxMetadata {
                uid: format!("uid-{name}"),
                namespace: "conformance".into(),
                name: name.clone(),
                attempt: 0,
            }),
            hostname: name.clone(),
            log_directory: self.scratch("logs").join(name).to_str().unwrap().into(),
            labels: [(LABEL.to_owned(), self.name.to_owned())].into(),
            linux: Some(v1::LinuxPodSandboxConfig {
                cgroup_parent: self.setup.cgroup_parent.clone(),
                security_context: Some(v1::LinuxSandboxSecurityContext {
                    namespace_options: Some(namespaces(v1::NamespaceMode::Container)),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    /// A running sandbox whose containers may be privileged. Runtimes want to know that from the start.
    async fn privileged_pod(&self) -> Pod {
        self.pod_with(|context| context.privileged = true).await
    }

    /// A running sandbox with other security settings.
    async fn pod_with(&self, change: impl FnOnce(&mut v1::LinuxSandboxSecurityContext)) -> Pod {
        let mut config = self.sandbox_config();
        change(config.linux.as_mut().unwrap().security_context.as_mut().unwrap());
        self.pod_of(config).await
    }

    /// A running sandbox.
    async fn pod(&self) -> Pod {
        self.pod_of(self.sandbox_config()).await
    }

    async fn pod_of(&self, config: v1::PodSandboxConfig) -> Pod {
        std::fs::create_dir_all(&config.log_directory).unwrap();
        let id = self.runtime.run_pod_sandbox(config.clone(), "").await.unwrap();
        Pod {
            id,
            config,
            runtime: self.runtime.clone(),
            image: self.setup.image.clone(),
        }
    }

    async fn clean_up(&self) {
        let label_selector = [(LABEL.to_owned(), self.name.to_owned())].into();
        let filter = v1::PodSandboxFilter {
            label_selector,
            ..Default::default()
        };
        for sandbox in self.runtime.list_pod_sandboxes(Some(filter)).await.unwrap_or_default() {
            let gone = async {
                self.runtime.stop_pod_sandbox(&sandbox.id).await?;
                self.runtime.remove_pod_sandbox(&sandbox.id).await
            };
            if let Err(error) = gone.await {
                println!("{}: sandbox {} stays: {error}", self.name, sandbox.id);
            }
        }
    }
}

fn namespaces(pid: v1::NamespaceMode) -> v1::NamespaceOption {
    v1::NamespaceOption {
        pid: pid as i32,
        ..Default::default()
    }
}

/// A running sandbox and how it was made.
struct Pod {
    id: String,
    config: v1::PodSandboxConfig,
    runtime: Arc<dyn Runtime>,
    image: String,
}

impl Pod {
    /// A container that runs `script` in a shell.
    fn config(&self, name: &str, script: &str) -> v1::ContainerConfig {
        v1::ContainerConfig {
            metadata: Some(v1::ContainerMetadata {
                name: name.into(),
                attempt: 0,
            }),
            image: Some(v1::ImageSpec {
                image: self.image.clone(),
                ..Default::default()
            }),
            command: words(&["/bin/sh", "-c", script]),
            log_path: format!("{name}.log"),
            linux: Some(v1::LinuxContainerConfig {
                resources: Some(v1::LinuxContainerResources::default()),
                security_context: Some(v1::LinuxContainerSecurityContext {
                    namespace_options: Some(namespaces(v1::NamespaceMode::Container)),
                    ..Default::default()
                }),
            }),
            ..Default::default()
        }
    }

    async fn create(&self, config: v1::ContainerConfig) -> Result<String, RuntimeError> {
        self.runtime
            .create_container(&self.id, config, self.config.clone())
            .await
    }

    /// Makes and starts a container.
    async fn start(&self, config: v1::ContainerConfig) -> String {
        let id = self.create(config).await.unwrap();
        self.runtime.start_container(&id).await.unwrap();
        id
    }

    /// Runs a container to its end, and gives its exit code and what it wrote.
    async fn output(&self, config: v1::ContainerConfig) -> (i32, String) {
        let log = Path::new(&self.config.log_directory).join(&config.log_path);
        let id = self.start(config).await;
        let status = self.ended(&id).await;
        // The end of the log may be written after the end of the process.
        let complete = until("a complete log", || async {
            let first = lines(&log);
            tokio::time::sleep(Duration::from_millis(100)).await;
            (first.len() == lines(&log).len()).then_some(first)
        });
        (
            status.exit_code,
            complete.await.into_iter().map(|line| line.text + "\n").collect(),
        )
    }

    /// What `script` writes in a container of its own that succeeds.
    async fn says(&self, name: &str, script: &str, change: impl FnOnce(&mut v1::ContainerConfig)) -> String {
        let mut config = self.config(name, script);
        change(&mut config);
        let (code, output) = self.output(config).await;
        assert_eq!(code, 0, "{script:?} wrote {output:?}");
        output.trim().to_owned()
    }

    async fn ended(&self, container: &str) -> v1::ContainerStatus {
        self.state(container, v1::ContainerState::ContainerExited).await
    }

    async fn state(&self, container: &str, state: v1::ContainerState) -> v1::ContainerStatus {
        until(&format!("{state:?} of {container}"), || async {
            self.runtime
                .container_status(container)
                .await
                .ok()
                .filter(|status| status.state == state as i32)
        })
        .await
    }

    /// What a shell in the container answers to `script`.
    async fn ask(&self, container: &str, script: &str) -> String {
        let command = words(&["/bin/sh", "-c", script]);
        let answer = self
            .runtime
            .exec_sync(container, command, CHANGE_TIMEOUT)
            .await
            .unwrap();
        let (stdout, stderr) = (
            String::from_utf8_lossy(&answer.stdout),
            String::from_utf8_lossy(&answer.stderr),
        );
        assert_eq!(answer.exit_code, 0, "{script:?} wrote {stdout:?} and {stderr:?}");
        stdout.trim().to_owned()
    }
}

/// Security settings of a container from [`Pod::config`].
fn security(config: &mut v1::ContainerConfig) -> &mut v1::LinuxContainerSecurityContext {
    config.linux.as_mut().unwrap().security_context.as_mut().unwrap()
}

fn resources(config: &mut v1::ContainerConfig) -> &mut v1::LinuxContainerResources {
    config.linux.as_mut().unwrap().resources.as_mut().unwrap()
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

/// A line of a container's log.
#[derive(Debug, PartialEq)]
struct Line {
    stream: String,
    /// `F` for a full line, `P` for a part.
    tag: String,
    text: String,
}

/// All lines of a log, which must be `TIME STREAM TAG TEXT` each.
fn lines(log: &Path) -> Vec<Line> {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    text.split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'))
        .map(|line| {
            let fields: Vec<_> = line.splitn(4, ' ').collect();
            let [time, stream, tag, text] = fields[..] else {
                panic!("not a line of a log: {line:?}")
            };
            assert!(time.len() > 20 && time.as_bytes()[10] == b'T', "not RFC 3339: {time:?}");
            assert!(
                matches!(stream, "stdout" | "stderr") && matches!(tag, "F" | "P"),
                "{line:?}"
            );
            Line {
                stream: stream.into(),
                tag: tag.into(),
                text: text.into(),
            }
        })
        .collect()
}

/// Tries again until there is something.
async fn until<T, F: Future<Output = Option<T>>>(what: &str, mut attempt: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        if let Some(found) = attempt().await {
            return found;
        }
        assert!(Instant::now() < deadline, "no {what} within {CHANGE_TIMEOUT:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
