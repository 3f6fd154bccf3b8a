//! Test fixture: a runtime in temporary directories, with an image built from the host's busybox.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use engenho_content::testing::{ImageBuilder, TestRegistry};
use engenho_content::{Images, ImagesOptions};
use engenho_cri::{Runtime, v1};
use engenho_runtime::{Embedded, EmbeddedOptions, NetworkError, PodNetwork, SandboxNetwork};
use foundation::Wait;
use tempfile::TempDir;

/// Timeout of every wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the image.
pub(crate) const IMAGE: &str = "localhost/test/busybox:1";

/// Provided by Debian's `busybox-static` package.
pub(crate) const BUSYBOX: &str = "/bin/busybox";

/// Gives every pod an unconnected interface.
pub(crate) struct NullNetwork;

#[async_trait]
impl PodNetwork for NullNetwork {
    async fn attach(&self, sandbox: &SandboxNetwork) -> Result<Vec<std::net::IpAddr>, NetworkError> {
        let inside = format!("--net={}", sandbox.netns.display());
        let made = Command::new("nsenter")
            .args([&inside, "ip", "link", "add", "eth0", "type", "bridge"])
            .output();
        let made = made.map_err(|error| NetworkError(error.to_string()))?;
        let said = String::from_utf8_lossy(&made.stderr);
        match made.status.success() || said.contains("exists") {
            true => Ok(vec![[10, 88, 0, 2].into()]),
            false => Err(NetworkError(said.into_owned())),
        }
    }

    async fn detach(&self, _: &SandboxNetwork) -> Result<(), NetworkError> {
        Ok(())
    }

    fn ready(&self) -> Result<(), String> {
        Ok(())
    }
}

/// A directory that is removed on drop if it is owned.
pub(crate) struct Dir {
    path: PathBuf,
    _owner: Option<TempDir>,
}

impl Dir {
    /// Borrows a directory that the caller removes.
    pub(crate) fn lent(path: &Path) -> Dir {
        Dir {
            path: path.to_owned(),
            _owner: None,
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl From<TempDir> for Dir {
    fn from(dir: TempDir) -> Dir {
        Dir {
            path: dir.path().to_owned(),
            _owner: Some(dir),
        }
    }
}

/// Directories, cgroup and image store of a test runtime. Dropping the fixture resets them.
pub(crate) struct Fixture {
    pub dir: Dir,
    pub cgroup: String,
    pub images: Images,
}

/// Returns whether the tests can run on this host, and prints the reason if not.
pub(crate) fn is_possible() -> bool {
    if let Some(problem) = engenho_runtime::missing().into_iter().find(|problem| problem.fatal) {
        println!("skipped: missing {}", problem.what);
        return false;
    }
    if !Path::new(BUSYBOX).exists() {
        println!("skipped: {BUSYBOX} not found (`apt-get install busybox-static`)");
        return false;
    }
    true
}

impl Fixture {
    /// Pulls an image, and returns its name. Unlike an imported one, CRI may remove it.
    pub(crate) async fn pull_spare(&self) -> String {
        let registry = TestRegistry::start().await.expect("a registry");
        let image = ImageBuilder::new().busybox(Path::new(BUSYBOX));
        let name = registry.push("spare:1", &image.expect("busybox").cmd(&["sleep", "1001"]).build());
        self.images.pull(&name, None, None).await.expect("an image");
        name
    }

    /// Returns `None`, after printing the reason, if the tests cannot run on this host.
    pub(crate) async fn new() -> Option<Fixture> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        if !is_possible() {
            return None;
        }
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let fixture = Fixture::at(
            tempfile::tempdir().expect("a directory").into(),
            format!("/engenho-test-{}-{number}", std::process::id()),
        );
        fixture.add_busybox().await;
        Some(fixture)
    }

    /// Uses existing directories, which may hold an earlier runtime's state.
    pub(crate) fn at(dir: Dir, cgroup: String) -> Fixture {
        // Pods with user namespaces must be able to traverse the directory.
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o711);
        std::fs::set_permissions(dir.path(), open).expect("permissions");
        let images = Images::open(ImagesOptions::new(dir.path().join("images"))).expect("a store for images");
        Fixture { dir, cgroup, images }
    }

    pub(crate) async fn add_busybox(&self) {
        let image = ImageBuilder::new()
            .busybox(Path::new(BUSYBOX))
            .expect("busybox")
            .cmd(&["sleep", "1000"]);
        self.add(image, IMAGE).await;
    }

    pub(crate) async fn add(&self, image: ImageBuilder, name: &str) {
        let archive = self.dir.path().join("image.tar");
        image
            .build()
            .write_docker_archive(&archive, &[name])
            .expect("an archive");
        self.images.import(&archive).await.expect("an image");
    }

    pub(crate) fn options(&self) -> EmbeddedOptions {
        EmbeddedOptions {
            cgroup: self.cgroup.clone(),
            ..EmbeddedOptions::new(
                self.dir.path().join("kept"),
                self.dir.path().join("run"),
                self.images.clone(),
                Arc::new(NullNetwork),
                executable(),
            )
        }
    }

    pub(crate) async fn start(&self) -> Embedded {
        Embedded::start(self.options()).await.expect("a runtime")
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let (kept, run) = (self.dir.path().join("kept"), self.dir.path().join("run"));
        if let Err(error) = engenho_runtime::reset(&kept, &run, &self.cgroup) {
            println!("failed to reset the runtime: {error}");
        }
    }
}

/// Returns the path of the `engenho-shim` example, which is built with the tests.
fn executable() -> PathBuf {
    let tests = std::env::current_exe().expect("a path");
    let built = tests.parent().and_then(Path::parent).expect("a target directory");
    let executable = built.join("examples/engenho-shim");
    assert!(
        executable.exists(),
        "{} not found: run `cargo build --examples`",
        executable.display()
    );
    executable
}

/// A running sandbox and its runtime.
pub(crate) struct Pod {
    pub runtime: Embedded,
    pub id: String,
    pub config: v1::PodSandboxConfig,
}

impl Pod {
    pub(crate) async fn new(runtime: &Embedded, name: &str, logs: &Path) -> Pod {
        Pod::with(runtime, name, logs, |_| {}).await
    }

    pub(crate) async fn with(
        runtime: &Embedded,
        name: &str,
        logs: &Path,
        change: impl FnOnce(&mut v1::LinuxPodSandboxConfig),
    ) -> Pod {
        let mut linux = v1::LinuxPodSandboxConfig {
            security_context: Some(v1::LinuxSandboxSecurityContext {
                namespace_options: Some(own_processes()),
                ..Default::default()
            }),
            ..Default::default()
        };
        change(&mut linux);
        let config = v1::PodSandboxConfig {
            metadata: Some(v1::PodSandboxMetadata {
                name: name.to_owned(),
                uid: format!("uid-{name}"),
                namespace: "test".to_owned(),
                attempt: 0,
            }),
            hostname: name.to_owned(),
            log_directory: logs.join(name).to_string_lossy().into_owned(),
            linux: Some(linux),
            ..Default::default()
        };
        let id = runtime.run_pod_sandbox(config.clone(), "").await.expect("a sandbox");
        Pod {
            runtime: runtime.clone(),
            id,
            config,
        }
    }

    /// Returns the config of a container that runs a script.
    pub(crate) fn container(&self, name: &str, script: &str) -> v1::ContainerConfig {
        v1::ContainerConfig {
            metadata: Some(v1::ContainerMetadata {
                name: name.to_owned(),
                attempt: 0,
            }),
            image: Some(v1::ImageSpec {
                image: IMAGE.to_owned(),
                ..Default::default()
            }),
            command: words(&["/bin/sh", "-c", script]),
            log_path: format!("{name}.log"),
            linux: Some(v1::LinuxContainerConfig {
                resources: None,
                security_context: Some(v1::LinuxContainerSecurityContext {
                    namespace_options: Some(own_processes()),
                    ..Default::default()
                }),
            }),
            ..Default::default()
        }
    }

    pub(crate) async fn create(&self, config: v1::ContainerConfig) -> String {
        let made = self
            .runtime
            .create_container(&self.id, config, self.config.clone())
            .await;
        made.expect("a container")
    }

    pub(crate) async fn start(&self, config: v1::ContainerConfig) -> String {
        let id = self.create(config).await;
        self.runtime.start_container(&id).await.expect("a started container");
        id
    }

    /// Returns a container's CRI status.
    pub(crate) async fn status(&self, container: &str) -> v1::ContainerStatus {
        self.runtime.container_status(container).await.expect("a status")
    }

    pub(crate) async fn ended(&self, container: &str) -> v1::ContainerStatus {
        until("the container to exit", || async {
            let status = self.status(container).await;
            (status.state() == v1::ContainerState::ContainerExited).then_some(status)
        })
        .await
    }

    pub(crate) async fn exec_script(&self, container: &str, script: &str) -> String {
        let command = words(&["/bin/sh", "-c", script]);
        let answer = self
            .runtime
            .exec_sync(container, command, TIMEOUT)
            .await
            .expect("an answer");
        assert_eq!(answer.exit_code, 0, "{script}: {answer:?}");
        String::from_utf8_lossy(&answer.stdout).trim().to_owned()
    }

    /// Returns the lines of a log without their CRI prefixes.
    pub(crate) fn log(&self, name: &str) -> Vec<String> {
        let log = Path::new(&self.config.log_directory).join(format!("{name}.log"));
        let text = std::fs::read_to_string(log).unwrap_or_default();
        text.lines()
            .filter_map(|line| line.splitn(4, ' ').nth(3).map(str::to_owned))
            .collect()
    }
}

fn own_processes() -> v1::NamespaceOption {
    v1::NamespaceOption {
        pid: v1::NamespaceMode::Container as i32,
        ..Default::default()
    }
}

pub(crate) fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// Polls `attempt` until it returns a value.
pub(crate) async fn until<T, F: Future<Output = Option<T>>>(what: &str, attempt: impl FnMut() -> F) -> T {
    Wait::new(what, TIMEOUT).until_some(attempt).await.unwrap()
}

/// Returns the cgroup hierarchy that has the pids controller.
pub(crate) fn pids_tree() -> &'static str {
    match std::fs::exists("/sys/fs/cgroup/pids") {
        Ok(true) => "/sys/fs/cgroup/pids",
        _ => "/sys/fs/cgroup",
    }
}
