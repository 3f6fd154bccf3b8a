//! Test fixture that runs the containerd on `PATH`, as a reference for other runtimes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use foundation::Wait;

use crate::{Client, Runtime};

/// The pause image, which must be imported before a sandbox can start.
pub const PAUSE_IMAGE: &str = "docker.io/test/pause:1";

/// A private containerd instance with all of its state in one temporary directory.
pub struct Containerd {
    directory: tempfile::TempDir,
    process: Option<Child>,
    /// Name of its pods' parent cgroup.
    pub cgroup: String,
}

impl Containerd {
    /// Writes the configuration, or returns the reason why containerd cannot run on this host. `number` must be unique
    /// among concurrent tests.
    pub fn prepare(number: u8) -> Result<Self, String> {
        if std::fs::metadata("/proc/self").map_or(1, |process| process.uid()) != 0 {
            return Err("not root".into());
        }
        for program in ["containerd", "ctr", "runc"] {
            if Command::new(program)
                .arg("--version")
                .stdout(Stdio::null())
                .status()
                .is_err()
            {
                return Err(format!("no {program}"));
            }
        }
        let plugins = ["/usr/lib/cni", "/opt/cni/bin"]
            .into_iter()
            .find(|path| Path::new(path).join("ptp").exists());
        let plugins = plugins.ok_or("no CNI plugins")?;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_str().unwrap();
        let network = format!(
            r#"{{"cniVersion":"0.4.0","name":"test","plugins":[{{"type":"ptp",
                "ipam":{{"type":"host-local","subnet":"10.213.{number}.0/24","dataDir":"{path}/ipam"}}}}]}}"#
        );
        std::fs::create_dir(directory.path().join("cni")).unwrap();
        std::fs::write(directory.path().join("cni/10-test.conflist"), network).unwrap();
        let config = format!(
            r#"
version = 2
root = "{path}/root"
state = "{path}/state"
[grpc]
  address = "{path}/containerd.sock"
[ttrpc]
  address = "{path}/ttrpc.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE_IMAGE}"
  restrict_oom_score_adj = true
  # The defaults since containerd 2.
  enable_unprivileged_ports = true
  enable_unprivileged_icmp = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{plugins}"
    conf_dir = "{path}/cni"
"#
        );
        std::fs::write(directory.path().join("config.toml"), config).unwrap();
        Ok(Self {
            directory,
            process: None,
            cgroup: format!("engenho-cri-test-{number}"),
        })
    }

    /// Returns a path in its directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns a client of its socket.
    pub fn client(&self) -> Client {
        Client::new(self.path("containerd.sock").to_str().unwrap()).unwrap()
    }

    /// Starts containerd and waits until it is ready.
    pub async fn start(&mut self) {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.path("log"))
            .unwrap();
        let mut command = Command::new("containerd");
        command
            .arg("--config")
            .arg(self.path("config.toml"))
            .stdout(Stdio::null())
            .stderr(log);
        self.process = Some(command.spawn().unwrap());
        let client = self.client();
        let ready = async || {
            let status = client.status().await;
            let conditions = status.as_ref().ok().and_then(|status| status.status.as_ref());
            match conditions.is_some_and(|status| status.conditions.iter().all(|condition| condition.status)) {
                true => Ok(()),
                false => Err(format!("{status:?}")),
            }
        };
        let wait = Wait::new("containerd to be ready", Duration::from_secs(60));
        wait.every(Duration::from_millis(100)).until(ready).await.unwrap();
    }

    /// Kills containerd. Its pods keep running.
    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Imports an archive built by [`super::image`].
    pub fn import(&self, content: &[u8]) {
        let archive = self.path("image.tar");
        std::fs::write(&archive, content).unwrap();
        let mut ctr = Command::new("ctr");
        ctr.arg("--address")
            .arg(self.path("containerd.sock"))
            .args(["--namespace", "k8s.io", "images", "import"]);
        let output = ctr.arg(&archive).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        self.stop();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.path("log")).unwrap_or_default();
            let problems: Vec<_> = log.lines().filter(|line| line.contains("level=error")).collect();
            let last = &problems[problems.len().saturating_sub(50)..];
            eprintln!("the last errors of containerd:\n{}", last.join("\n"));
        }
        for controller in std::fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten() {
            let _ = std::fs::remove_dir(controller.path().join(&self.cgroup));
        }
        let _ = std::fs::remove_dir(Path::new("/sys/fs/cgroup").join(&self.cgroup));
    }
}
