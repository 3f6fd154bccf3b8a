//! Pods on containerd with external CNI plugins, graceful node shutdown, and `engenho reset`.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::images::{BUSYBOX, ImageBuilder, Images};
use engenho_harness::{Host, eventually};
use serde_json::json;

use super::SOON;
use super::namespaced::Namespaced;
use super::objects::pod;
use super::session::text;
use super::world::World;
use crate::support::{READY, binary};

/// Plugin directory of Debian's `containernetworking-plugins` package.
const PLUGINS: &str = "/usr/lib/cni";
/// Pod CIDR.
const POD_RANGE: &str = "10.213.0.0/24";
/// The sandbox (pause) image.
const PAUSE: &str = "localhost/tests/pause:1";
/// Maximum time for a member to terminate all pods.
const END: Duration = Duration::from_secs(60);

/// A containerd process on a host, with its state in the member's data directory.
pub(crate) struct Containerd {
    dir: PathBuf,
    process: Child,
}

/// Returns the reason that containerd tests cannot run here, if any.
pub(crate) fn missing() -> Option<String> {
    for program in ["containerd", "ctr", "runc"] {
        let version = Command::new(program).arg("--version").stdout(Stdio::null()).status();
        if version.is_err() {
            return Some(format!("there is no {program}: install containerd"));
        }
    }
    let has_plugins = Path::new(PLUGINS).join("ptp").exists();
    (!has_plugins).then(|| format!("there are no plugins in {PLUGINS}: install containernetworking-plugins"))
}

impl Containerd {
    /// Starts containerd and imports the test images.
    pub(crate) async fn start(host: &Host, images: &Images) -> anyhow::Result<Self> {
        let dir = host.data_dir.join("containerd");
        let path = dir.display();
        fs::create_dir_all(dir.join("net.d"))?;
        let network = json!({
            "cniVersion": "0.4.0", "name": "others", "plugins": [{
                "type": "ptp", "ipMasq": true,
                "ipam": {
                    "type": "host-local", "subnet": POD_RANGE, "dataDir": dir.join("addresses"),
                    "routes": [{"dst": "0.0.0.0/0"}],
                },
            }],
        });
        fs::write(dir.join("net.d/10-others.conflist"), network.to_string())?;
        let config = format!(
            r#"
version = 2
root = "{path}/root"
state = "{path}/state"
[grpc]
  address = "{path}/c.sock"
[ttrpc]
  address = "{path}/t.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE}"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = "{path}/../certs.d"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{PLUGINS}"
    conf_dir = "{path}/net.d"
"#
        );
        fs::write(dir.join("config.toml"), config)?;
        let process = host
            .netns
            .command("containerd")
            .arg("--config")
            .arg(dir.join("config.toml"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(dir.join("log"))?)
            .spawn()?;
        let containerd = Self { dir, process };
        let pause = ImageBuilder::new().busybox(Path::new(BUSYBOX))?;
        let pause = pause.cmd(&["sleep", "1000000000"]).build();
        let archive = containerd.dir.join("pause.tar");
        pause.write_docker_archive(&archive, &[PAUSE])?;
        for archive in [&archive, &images.archive] {
            let archive = archive.to_string_lossy();
            eventually("containerd takes in images", SOON, async || {
                containerd.ctr(&["images", "import", &archive]).map(drop)
            })
            .await?;
        }
        Ok(containerd)
    }

    /// Returns the value for `--runtime`.
    pub(crate) fn runtime(&self) -> String {
        format!("cri:{}", self.dir.join("c.sock").display())
    }

    /// Returns the value for `--cni`.
    pub(crate) fn plugins(&self) -> PathBuf {
        self.dir.join("net.d")
    }

    fn ctr(&self, args: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new("ctr");
        command.arg("--address").arg(self.dir.join("c.sock"));
        let output = command.args(["--namespace", "k8s.io"]).args(args).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A pod runs an image that exists only on the member `n2`, and in no registry.
pub(crate) async fn image_of_a_peer(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let name = "localhost/tests/shared:1";
    let image = ImageBuilder::new()
        .busybox(Path::new(BUSYBOX))?
        .file("shared", 0o644, "")
        .build();
    world.cluster.member("n2")?.import(&image, name).await?;
    let mut pod = pod("shared", &["sleep", "1000"]);
    pod["spec"]["containers"][0]["image"] = json!(name);
    world.session().apply(&[pod]).await?;
    world.session().ready("app=shared", 1).await?;
    world.session().ok("delete pod shared").await.map(drop)
}

/// Pods survive a stop of the member, and restart after a host shutdown, which a fake `systemctl` simulates.
pub(crate) async fn machine_goes_down(world: &mut World) -> anyhow::Result<()> {
    let bin = world.cluster.root().join("stopping");
    fs::create_dir_all(&bin)?;
    fs::write(bin.join("systemctl"), "#!/bin/sh\necho stopping\n")?;
    fs::set_permissions(bin.join("systemctl"), Permissions::from_mode(0o755))?;
    let path = std::env::var("PATH").context("no PATH")?;

    world.session().apply(&[pod("lasting", &["serve"])]).await?;
    let before = world.session().ready("app=lasting", 1).await?;
    let member = world.cluster.member_mut("n1")?;
    member.stop(END).await?;
    let usual = member.environment.clone();
    member
        .environment
        .push(("PATH".to_owned(), format!("{}:{path}", bin.display())));
    member.up()?;
    member.ready(READY).await?;
    let container = "/status/containerStatuses/0/containerID";
    // The pod's status is stale, so wait for exec: the kubelet terminates only the pods that it has synced.
    eventually("the kubelet has synced the pod", SOON, async || {
        world.session().shell("lasting", "true").await
    })
    .await?;
    let after = world.session().ready("app=lasting", 1).await?;
    ensure!(
        text(&after[0], container)? == text(&before[0], container)?,
        "the container was restarted"
    );

    let member = world.cluster.member_mut("n1")?;
    member.stop(END).await?;
    member.environment = usual;
    member.up()?;
    member.ready(READY).await?;
    eventually("the pod runs again", SOON, async || {
        let status = world.session().pod("lasting").await?["status"].clone();
        let restarted = &status["containerStatuses"][0];
        ensure!(
            status["phase"] == "Running" && restarted["ready"] == true && restarted["restartCount"] == 1,
            "{status}"
        );
        Ok(())
    })
    .await
}

/// `engenho reset` removes all pods and their host state.
pub(crate) async fn reset(world: &mut World) -> anyhow::Result<()> {
    world.session().apply(&[pod("left", &["serve"])]).await?;
    world.session().ready("app=left", 1).await?;
    // A reset of another data directory must not remove these pods' network.
    let other = tempfile::tempdir()?;
    fs::write(other.path().join("pods.json"), "{}")?;
    let refused = world
        .ground
        .host("n1")?
        .netns
        .command(binary())
        .args(["reset", "--yes", "--data-dir"])
        .arg(other.path())
        .output()?;
    ensure!(
        String::from_utf8_lossy(&refused.stderr).contains("another member runs pods"),
        "{refused:?}"
    );
    world.cluster.member_mut("n1")?.stop(END).await?;
    let host = world.ground.host("n1")?;
    let containers = || match &world.containerd {
        Some(containerd) => containerd.ctr(&["containers", "list", "--quiet"]),
        None => traces(host),
    };
    ensure!(
        !containers()?.is_empty(),
        "pods were terminated when the member stopped"
    );
    let mut command = host.netns.command(binary());
    command.args(["reset", "--yes", "--data-dir"]).arg(&host.data_dir);
    let output = command.output()?;
    ensure!(
        output.status.success(),
        "reset: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    eventually("no container is left", SOON, async || {
        let left = containers()?;
        ensure!(left.is_empty(), "{left}");
        let names = host
            .processes()
            .into_iter()
            .filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/comm")).ok());
        let own: Vec<_> = names
            .filter(|name| name.starts_with("engenho") || name.starts_with("shim-"))
            .collect();
        ensure!(own.is_empty(), "{own:?}");
        Ok(())
    })
    .await?;
    let tables = host.netns.command("nft").args(["list", "tables"]).output()?;
    if !tables.status.success() {
        eprintln!("skipped: nft is not installed, so leftover nftables tables are not checked");
    }
    ensure!(
        !String::from_utf8_lossy(&tables.stdout).contains("engenho"),
        "{tables:?}"
    );
    Ok(())
}

/// Returns the interfaces, mounts and cgroups of the embedded runtime's pods on a host.
fn traces(host: &Host) -> anyhow::Result<String> {
    let links = String::from_utf8(host.netns.command("cat").arg("/proc/net/dev").output()?.stdout)?;
    let (mounts, dir) = (
        fs::read_to_string("/proc/self/mounts")?,
        host.data_dir.to_string_lossy(),
    );
    let lines = links
        .lines()
        .filter(|line| line.contains("engenho"))
        .chain(mounts.lines().filter(|line| line.contains(&*dir)));
    Ok(lines
        .map(str::to_owned)
        .chain(host.cgroups().iter().map(|group| group.display().to_string()))
        .collect())
}
