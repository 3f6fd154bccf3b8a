//! Conformance suite that every [`Runtime`] must pass.
//!
//! [`run`] runs each check in its own sandboxes, prints the result, and panics at the end if any check failed. It needs
//! root and an image built by [`image::archive`]. `CRI_ONLY=exec` runs only the checks whose names contain `exec`.

#![allow(clippy::disallowed_methods)]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use foundation::Wait;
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

/// Timeouts of one check, and of one state change that a check waits for.
const CHECK_TIMEOUT: Duration = Duration::from_secs(180);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Sandbox label that holds the name of the check that created the sandbox.
const LABEL: &str = "engenho.test/behaviour";

/// Configuration of a conformance run.
pub struct Setup {
    /// Reference of an [`image::archive`] image that is present in the runtime.
    pub image: String,
    /// Reference of a second image, which the suite removes.
    pub spare_image: Option<String>,
    /// An empty directory on the host for logs and mounts.
    pub scratch: PathBuf,
    /// Parent cgroup of sandboxes, as a cgroupfs path. Empty for the runtime's default.
    pub cgroup_parent: String,
    /// Returns a new handle to the runtime, as after a kubelet restart. Running containers must survive.
    pub reconnect: Box<dyn Fn() -> BoxFuture<'static, Arc<dyn Runtime>> + Send + Sync>,
    /// Checks to skip for this runtime or host, each with the reason.
    pub skipped: Vec<(&'static str, String)>,
    /// Number of checks to run concurrently.
    pub parallel: usize,
}

type Check = (&'static str, fn(Case) -> BoxFuture<'static, ()>);

macro_rules! checks {
    ($($module:ident: $($name:ident)+;)+) => {
        [$($((stringify!($name), |case| $module::$name(case).boxed())),+),+]
    };
}

const CHECKS: &[Check] = &checks! {
    sandboxes: sandbox_life_cycle sandbox_stops_its_containers host_network shared_namespaces
        pid_namespaces hostname_dns_and_sysctls;
    containers: container_life_cycle exit_codes stop_with_grace missing_command environment mounts mount_propagation
        logs reopened_log limits limits_change out_of_memory stats events kubelet_restart;
    streams: exec_sync exec_sync_timeout exec_with_stdin exec_in_terminal exec_of_missing_command attach
        attach_leaves_stdin_open port_forward;
    security: users user_by_name capabilities privileged read_only_root no_new_privileges masked_paths seccomp;
    images: images image_removal;
};

/// Runs all checks.
///
/// # Panics
/// If any check fails.
pub async fn run(runtime: Arc<dyn Runtime>, setup: Setup) {
    let only = std::env::var("CRI_ONLY").unwrap_or_default();
    let setup = Arc::new(setup);
    let next = Arc::new(AtomicU32::new(0));
    let wanted = CHECKS.iter().copied().filter(|(name, _)| name.contains(&only));
    let results: Vec<_> = stream::iter(wanted)
        .map(|(name, check)| {
            let case = Case {
                name,
                runtime: runtime.clone(),
                setup: setup.clone(),
                next: next.clone(),
            };
            async move {
                if let Some((_, reason)) = case.setup.skipped.iter().find(|(skipped, _)| *skipped == name) {
                    println!("skipped: {name}: {reason}");
                    return (name, true);
                }
                let begin = Instant::now();
                // Run in a separate task, so that a failed assertion does not abort the other checks.
                let mut task = tokio::spawn(check(case.clone()));
                let ended = tokio::time::timeout(CHECK_TIMEOUT, &mut task).await;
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
        "{} of {} checks failed: {}",
        failed.len(),
        results.len(),
        failed.join(", ")
    );
}

/// Context of one running check.
#[derive(Clone)]
struct Case {
    name: &'static str,
    runtime: Arc<dyn Runtime>,
    setup: Arc<Setup>,
    next: Arc<AtomicU32>,
}

impl Case {
    /// Returns a host directory, creating it on first use.
    fn scratch(&self, name: &str) -> PathBuf {
        let path = self.setup.scratch.join(self.name).join(name);
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    /// Returns the sandbox config of a default pod.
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

    /// Starts a sandbox that allows privileged containers, which runtimes require to be declared up front.
    async fn privileged_pod(&self) -> Pod {
        self.pod_with(|context| context.privileged = true).await
    }

    /// Starts a sandbox with a modified security context.
    async fn pod_with(&self, change: impl FnOnce(&mut v1::LinuxSandboxSecurityContext)) -> Pod {
        let mut config = self.sandbox_config();
        change(config.linux.as_mut().unwrap().security_context.as_mut().unwrap());
        self.pod_of(config).await
    }

    /// Starts a default sandbox.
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
                println!("{}: failed to remove sandbox {}: {error}", self.name, sandbox.id);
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

/// A running sandbox and its config.
struct Pod {
    id: String,
    config: v1::PodSandboxConfig,
    runtime: Arc<dyn Runtime>,
    image: String,
}

impl Pod {
    /// Returns the config of a container that runs `script` in a shell.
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

    /// Creates and starts a container.
    async fn start(&self, config: v1::ContainerConfig) -> String {
        let id = self.create(config).await.unwrap();
        self.runtime.start_container(&id).await.unwrap();
        id
    }

    /// Runs a container to completion and returns its exit code and output.
    async fn output(&self, config: v1::ContainerConfig) -> (i32, String) {
        let log = Path::new(&self.config.log_directory).join(&config.log_path);
        let id = self.start(config).await;
        let status = self.ended(&id).await;
        // The last log lines may be written after the process exits.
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

    /// Runs `script` in a new container, asserts that it succeeds, and returns its output.
    async fn run_script(&self, name: &str, script: &str, change: impl FnOnce(&mut v1::ContainerConfig)) -> String {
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

    /// Execs `script` in a running container and returns its stdout.
    async fn exec_script(&self, container: &str, script: &str) -> String {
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

/// Returns the security context of a config built by [`Pod::config`].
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
    /// `F` for a full line, `P` for a partial one.
    tag: String,
    text: String,
}

/// Parses a log in the CRI format, `TIME STREAM TAG TEXT` per line.
fn lines(log: &Path) -> Vec<Line> {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    text.split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'))
        .map(|line| {
            let fields: Vec<_> = line.splitn(4, ' ').collect();
            let [time, stream, tag, text] = fields[..] else {
                panic!("not a CRI log line: {line:?}")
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

/// Polls `attempt` until it returns a value.
async fn until<T, F: Future<Output = Option<T>>>(what: &str, attempt: impl FnMut() -> F) -> T {
    let wait = Wait::new(what, CHANGE_TIMEOUT).every(Duration::from_millis(50));
    wait.until_some(attempt).await.unwrap()
}
