//! A private containerd instance on a test host, separate from the machine's own containerd.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::Host;
use engenho_harness::images::{ImageBuilder, Images, PROGRAM};
use foundation::Wait;

/// Sandbox (pause) image.
const PAUSE: &str = "localhost/tests/pause:1";
const START: Duration = Duration::from_secs(20);
/// Directories in which the member installs its CNI plugin for containerd. Files added there are removed on drop.
const PLUGINS: [&str; 3] = ["/etc/cni/net.d", "/opt/cni/bin", "/usr/lib/cni"];

/// A containerd process that is killed on drop.
pub(crate) struct Containerd {
    process: Child,
    socket: PathBuf,
    before: BTreeSet<PathBuf>,
}

impl Containerd {
    pub(crate) fn is_installed() -> bool {
        let path = std::env::var_os("PATH").unwrap_or_default();
        ["containerd", "ctr", "runc"]
            .iter()
            .all(|tool| std::env::split_paths(&path).any(|folder| folder.join(tool).is_file()))
    }

    /// Starts containerd on `host` and imports the test images.
    pub(crate) fn start(host: &Host, images: &Images) -> anyhow::Result<Self> {
        let folder = host.data_dir.join("containerd");
        fs::create_dir_all(&folder)?;
        let (config, socket) = (folder.join("config.toml"), folder.join("sock"));
        fs::write(&config, settings(&folder, &socket))?;
        let log = fs::File::create(folder.join("log"))?;
        let process = host
            .netns
            .command("containerd")
            .arg("--config")
            .arg(&config)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("failed to spawn containerd")?;
        let mut started = Self {
            process,
            socket,
            before: plugins(),
        };
        started.wait(&folder.join("log"))?;
        let pause = folder.join("pause.tar");
        let program = fs::read(&images.server)?;
        let image = ImageBuilder::new().file(PROGRAM.trim_start_matches('/'), 0o755, program);
        let image = image.entrypoint(&[PROGRAM, "stubborn"]).build();
        image.write_docker_archive(&pause, &[PAUSE])?;
        for archive in [&pause, &images.archive] {
            started.control(&["images", "import", &archive.to_string_lossy()])?;
        }
        Ok(started)
    }

    /// Returns the path of the CRI socket.
    pub(crate) fn socket(&self) -> &Path {
        &self.socket
    }

    fn wait(&mut self, log: &Path) -> anyhow::Result<()> {
        // The wait also ends when the process does, with `false`.
        let wait = Wait::new("containerd", START).every(Duration::from_millis(100));
        let is_up = wait.block_until(|| match self.control(&["version"]) {
            Ok(()) => Ok(true),
            Err(error) if matches!(self.process.try_wait(), Ok(None)) => Err(error),
            Err(_) => Ok(false),
        });
        ensure!(
            matches!(is_up, Ok(true)),
            "containerd failed to start: {}",
            fs::read_to_string(log).unwrap_or_default()
        );
        Ok(())
    }

    fn control(&self, args: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new("ctr");
        let output = command
            .arg("--address")
            .arg(&self.socket)
            .args(["--namespace", "k8s.io"])
            .args(args)
            .output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "ctr {} failed: {stderr}", args.join(" "));
        Ok(())
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        // The process may have already exited, alone or with its host.
        let _ = self.process.kill().and_then(|()| self.process.wait());
        for path in plugins().difference(&self.before) {
            if let Err(error) = fs::remove_file(path) {
                eprintln!("failed to remove {}: {error}", path.display());
            }
        }
    }
}

fn plugins() -> BTreeSet<PathBuf> {
    let files = |folder: &&str| fs::read_dir(folder).into_iter().flatten().flatten();
    PLUGINS.iter().flat_map(files).map(|file| file.path()).collect()
}

fn settings(folder: &Path, socket: &Path) -> String {
    format!(
        r#"version = 2
root = "{folder}/root"
state = "{folder}/state"
[grpc]
address = "{socket}"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE}"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
"#,
        folder = folder.display(),
        socket = socket.display(),
    )
}
