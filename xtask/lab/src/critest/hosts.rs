//! One runtime with crictl and critest, on a host with its own network, mount, PID, UTS and IPC namespaces.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use engenho_harness::Host;
use serde_json::json;
use tokio::process::Command;

use super::Args;
use super::images::{BUSYBOX, SANDBOX};
use crate::conformance::cluster::INIT;
use crate::conformance::report::{self, Spec};

/// Time for the runtime's start, crictl and the cleanup.
const EXTRA_MINUTES: u64 = 10;

/// Starts the runtime, whose command line are the arguments, and runs crictl and critest.
const SCRIPT: &str = r#"
"$@" >runtime.log 2>&1 &
runtime=$!
crictl() { timeout 180 ../crictl --config crictl.yaml "$@"; }
deadline=$(($(date +%s) + 180))
until [ -S cri.sock ] && crictl version; do
    kill -0 $runtime && [ "$(date +%s)" -lt $deadline ] || exit 1
    sleep 1
done
(
    set -ex
    crictl info | grep RuntimeReady
    crictl pull "$IMAGE"
    pod=$(crictl runp pod.json | cut -c-13)
    container=$(crictl create "$pod" container.json pod.json | cut -c-13)
    crictl start "$container"
    crictl pods | grep "$pod"
    crictl ps --pod "$pod" | grep "$container"
    for transport in $TRANSPORTS; do
        crictl exec --transport $transport "$container" echo executed | grep executed
    done
    crictl logs "$container" | grep started
    grep -a sleep "/proc/$(crictl inspect -o go-template --template '{{.info.pid}}' "$container")/cmdline"
    crictl inspectp "$pod" | grep SANDBOX_READY
    crictl stats | grep "$container"
    image=$(crictl inspecti -o go-template --template '{{.status.id}}' "$IMAGE" | cut -c8-20)
    crictl images | grep "$image"
    crictl rmp --force "$pod"
    crictl rmi "$image"
    touch crictl-works
)
[ -e crictl-works ] || crictl rmp --force --all
# No stand-in has the fixed digest, so the runtimes would fall back to the public registry.
../critest -runtime-endpoint "$ENDPOINT" -image-endpoint "$ENDPOINT" -ginkgo.no-color \
    -ginkgo.skip 'public image with digest' \
    -ginkgo.json-report report.json -ginkgo.focus "$FOCUS" -ginkgo.timeout "$TIMEOUT"
crictl rmp --force --all
"#;

#[derive(Clone, Copy)]
pub(crate) enum Runtime {
    Embedded,
    Containerd,
}

/// The inputs that both hosts share.
pub(crate) struct Plan<'a> {
    pub args: &'a Args,
    /// Holds the programs and the hosts' directories.
    pub root: &'a Path,
    pub out: &'a Path,
    /// Directory of the CNI plugins.
    pub plugins: &'a Path,
}

/// The results on one runtime.
pub(crate) struct Outcome {
    pub specs: Vec<Spec>,
    pub crictl_works: bool,
}

/// Returns the directory of the CNI plugins, which both runtimes use.
pub(crate) fn cni_plugins() -> anyhow::Result<&'static str> {
    let mut dirs = ["/opt/cni/bin", "/usr/lib/cni"].into_iter();
    dirs.find(|dir| Path::new(dir).join("ptp").exists())
        .context("no CNI plugins; install containernetworking-plugins and containerd")
}

impl Plan<'_> {
    /// Runs the tests. The host's processes and mounts end with them.
    pub(crate) async fn run(&self, runtime: Runtime, host: &Host, registry: SocketAddr) -> anyhow::Result<Outcome> {
        let dir = &host.data_dir;
        let endpoint = format!("unix://{}/cri.sock", dir.display());
        self.configure(dir, &endpoint, registry)?;
        let mut command = Command::from(host.netns.command("unshare"));
        // Proxies and endpoints of this machine must not apply.
        command.env_clear();
        command.args("--mount --pid --uts --ipc --kill-child --mount-proc sh -c".split(' '));
        command.args([INIT, "init", &host.name]).arg(self.root);
        command.args(["sh", "-c", SCRIPT, "script"]);
        let name = match runtime {
            Runtime::Embedded => {
                command.arg(self.root.join("engenho")).arg("cri-server").arg(dir);
                command.arg(dir.join("cni")).arg("registries.json");
                command.env("TRANSPORTS", "spdy websocket");
                "embedded"
            }
            Runtime::Containerd => {
                command.args(["containerd", "--config", "containerd.toml"]);
                // crictl needs version 5 of the WebSocket protocol, which Debian's containerd lacks.
                command.env("TRANSPORTS", "spdy");
                "containerd"
            }
        };
        let log = File::create(self.out.join(format!("{name}.log")))?;
        command
            .current_dir(dir)
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("ENDPOINT", endpoint)
            .env("IMAGE", format!("registry.k8s.io/{BUSYBOX}"))
            .env("FOCUS", self.args.focus.as_ref().map_or(".", regex::Regex::as_str))
            .env("TIMEOUT", format!("{}m", self.args.timeout_minutes))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true);
        let limit = Duration::from_secs(60 * (u64::from(self.args.timeout_minutes) + EXTRA_MINUTES));
        let ended = tokio::time::timeout(limit, command.status()).await;
        for file in ["runtime.log", "report.json"] {
            // A missing report is an error below.
            let _ = fs::copy(dir.join(file), self.out.join(format!("{name}-{file}")));
        }
        ended.with_context(|| format!("critest timed out; see {name}.log"))??;
        let json = fs::read(dir.join("report.json"));
        let json = json.with_context(|| format!("critest wrote no report; see {name}.log and {name}-runtime.log"))?;
        Ok(Outcome {
            specs: report::parse(&json)?,
            crictl_works: dir.join("crictl-works").exists(),
        })
    }

    fn configure(&self, dir: &Path, endpoint: &str, registry: SocketAddr) -> anyhow::Result<()> {
        fs::create_dir_all(dir.join("cni"))?;
        let ipam = json!({"type": "host-local", "subnet": "10.214.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]});
        let network = json!({"cniVersion": "0.4.0", "name": "critest", "plugins": [
            {"type": "ptp", "ipam": ipam},
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ]});
        let mirrors = json!({"mirrors": {"*": {"endpoint": [format!("http://{registry}")]}}});
        let crictl = format!("runtime-endpoint: {endpoint}\nimage-endpoint: {endpoint}\ntimeout: 120\n");
        fs::write(dir.join("crictl.yaml"), crictl)?;
        let pod = json!({
            "metadata": {"name": "crictl", "namespace": "default", "uid": "crictl"},
            "log_directory": "/var/log",
            "linux": {},
        });
        let container = json!({
            "metadata": {"name": "main"},
            "image": {"image": format!("registry.k8s.io/{BUSYBOX}")},
            "command": ["sh", "-c", "echo started; exec sleep 3600"],
            "log_path": "main.log",
            "linux": {},
        });
        for (file, content) in [
            ("cni/10-critest.conflist", network),
            ("registries.json", mirrors),
            ("pod.json", pod),
            ("container.json", container),
        ] {
            fs::write(dir.join(file), content.to_string())?;
        }
        let (path, plugins) = (dir.display(), self.plugins.display());
        let containerd = format!(
            r#"version = 2
root = "{path}/root"
state = "{path}/state"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[grpc]
  address = "{path}/cri.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "registry.k8s.io/{SANDBOX}"
  restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "{plugins}"
  conf_dir = "{path}/cni"
[plugins."io.containerd.grpc.v1.cri".registry.mirrors."*"]
  endpoint = ["http://{registry}"]
"#
        );
        Ok(fs::write(dir.join("containerd.toml"), containerd)?)
    }
}
