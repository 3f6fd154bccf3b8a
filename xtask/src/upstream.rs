//! A temporary kube-apiserver and etcd on loopback, used as the reference by `diff`, `forge` and `bench`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use engenho_features::KubernetesVersion;
use engenho_harness::etcd::free_address;
use engenho_harness::{Access, ApiClient, eventually};
use serde_json::json;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// Bearer token of the administrator.
pub const TOKEN: &str = "xtask-admin";
/// Service CIDR.
pub const SERVICE_CIDR: &str = "10.96.0.0/16";

/// Startup timeout, generous enough for a busy machine.
const READY: Duration = Duration::from_secs(180);

/// Flags common to every run. ImageVolume is the only feature gate that engenho enables and upstream does not.
const FLAGS: &str = "--bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --tls-cert-file=server.crt --tls-private-key-file=server.key --cert-dir=. --token-auth-file=tokens.csv \
    --service-account-key-file=server.crt --service-account-signing-key-file=server.key \
    --service-account-issuer=https://kubernetes.default.svc \
    --enable-admission-plugins=NodeRestriction \
    --authorization-mode=Node,RBAC --allow-privileged=true --feature-gates=ImageVolume=true";

/// Running upstream programs. They are killed when this is dropped.
pub struct Upstream {
    /// A client of the first kube-apiserver, in `system:masters`.
    pub client: ApiClient,
    /// Each process with the name of its log.
    processes: Vec<(String, Child)>,
    folder: TempDir,
}

impl Upstream {
    /// Starts one kube-apiserver and its etcd, and waits for `/readyz`.
    pub async fn start(kube_apiserver: &Path, etcd: &Path) -> anyhow::Result<Self> {
        Self::replicated(kube_apiserver, etcd, 1).await
    }

    /// Starts an etcd cluster of `replicas` members, each with a kube-apiserver, and waits until the first is ready.
    pub async fn replicated(kube_apiserver: &Path, etcd: &Path, replicas: usize) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("kube-apiserver-").tempdir()?;
        let addresses: Vec<[String; 3]> = (0..replicas).map(|_| std::array::from_fn(|_| free_address())).collect();
        let mut upstream = Self {
            client: write_credentials(folder.path(), &addresses[0][0])?,
            processes: Vec::new(),
            folder,
        };
        let peers = addresses
            .iter()
            .enumerate()
            .map(|(n, [.., peer])| format!("e{n}=http://{peer}"));
        let peers = peers.collect::<Vec<_>>().join(",");
        for (n, [address, url, peer]) in addresses.iter().enumerate() {
            let flags = format!(
                "--name=e{n} --data-dir=etcd{n} --listen-client-urls=http://{url} --advertise-client-urls=http://{url} \
                 --listen-peer-urls=http://{peer} --initial-advertise-peer-urls=http://{peer} --initial-cluster={peers}"
            );
            upstream.spawn(etcd, &flags, "etcd")?;
            let port = address.rsplit(':').next().unwrap_or_default();
            let flags = format!(
                "{FLAGS} --etcd-servers=http://{url} --secure-port={port} --service-cluster-ip-range={SERVICE_CIDR}"
            );
            upstream.spawn(kube_apiserver, &flags, "kube-apiserver")?;
        }
        let ready = eventually("kube-apiserver is ready", READY, async || {
            if upstream.has_exited() {
                return Ok(false);
            }
            upstream.client.get("/readyz").await?.want(200)?;
            Ok(true)
        })
        .await;
        let error = match ready {
            Ok(true) => return Ok(upstream),
            Ok(false) => "kube-apiserver or etcd exited".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        bail!("{error}\n{}", upstream.log_tails())
    }

    /// Starts kube-controller-manager and kube-scheduler from the directory of `kube_apiserver`.
    pub fn start_controllers(&mut self, kube_apiserver: &Path) -> anyhow::Result<()> {
        for name in ["kube-controller-manager", "kube-scheduler"] {
            let flags = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0";
            self.spawn(&kube_apiserver.with_file_name(name), flags, "kube-apiserver")?;
        }
        Ok(())
    }

    /// Returns the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.folder.path().join("kubeconfig")
    }

    /// Returns the ids of all processes.
    pub fn pids(&self) -> Vec<u32> {
        self.processes.iter().filter_map(|(_, process)| process.id()).collect()
    }

    /// Returns the server's Kubernetes version.
    pub async fn version(&self) -> anyhow::Result<KubernetesVersion> {
        let info = self.client.get("/version").await?.want(200)?.json()?;
        let version = info["gitVersion"].as_str().context("/version has no gitVersion")?;
        let minor = version.split('.').take(2).collect::<Vec<_>>().join(".");
        minor.parse::<KubernetesVersion>().with_context(|| {
            format!("kube-apiserver is {version}; see \"Add a Kubernetes version\" in CONTRIBUTING.md")
        })
    }

    /// Kills the processes and removes their files. Fails if one has already exited.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        ensure!(!self.has_exited(), "an upstream program exited\n{}", self.log_tails());
        for (_, process) in self.processes.iter_mut().rev() {
            process.kill().await?;
        }
        Ok(self.folder.close()?)
    }

    fn has_exited(&mut self) -> bool {
        let mut processes = self.processes.iter_mut();
        processes.any(|(_, process)| matches!(process.try_wait(), Ok(Some(_))))
    }

    /// Starts a program. `flag` is the xtask flag that sets its path.
    fn spawn(&mut self, program: &Path, flags: &str, flag: &str) -> anyhow::Result<()> {
        // A bare name is looked up in PATH. Any other path is relative to our directory, not the child's.
        let program = match program.components().count() {
            1 => program.to_owned(),
            _ => std::path::absolute(program)?,
        };
        let file_name = program.file_name().unwrap_or_default().display();
        let name = format!("{file_name}-{}.log", self.processes.len());
        let log = File::create(self.folder.path().join(&name))?;
        let process = Command::new(&program)
            .args(flags.split_whitespace())
            .current_dir(self.folder.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("failed to start {}; check --{flag}", program.display()))?;
        self.processes.push((name, process));
        Ok(())
    }

    fn log_tails(&self) -> String {
        let tail = |(name, _): &(String, Child)| {
            let log = fs::read_to_string(self.folder.path().join(name)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!(
                "--- {name} ---\n{}\n",
                lines[lines.len().saturating_sub(10)..].join("\n")
            )
        };
        self.processes.iter().map(tail).collect()
    }
}

/// Writes a static token file in which [`TOKEN`] is an administrator, and returns its path.
pub fn write_token_file(folder: &Path) -> anyhow::Result<PathBuf> {
    let path = folder.join("tokens.csv");
    fs::write(&path, format!("{TOKEN},admin,admin-uid,\"system:masters\"\n"))?;
    Ok(path)
}

/// Writes the server's key, certificate and token file. Returns a client that trusts the certificate.
fn write_credentials(root: &Path, address: &str) -> anyhow::Result<ApiClient> {
    let server = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs::write(root.join("server.crt"), server.cert.pem())?;
    fs::write(root.join("server.key"), server.signing_key.serialize_pem())?;
    write_token_file(root)?;
    let ca = BASE64_STANDARD.encode(server.cert.pem());
    let cluster = json!({"server": format!("https://{address}"), "certificate-authority-data": ca});
    let kubeconfig = root.join("kubeconfig");
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "upstream", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": TOKEN}}],
        "contexts": [{"name": "upstream", "context": {"cluster": "upstream", "user": "admin"}}],
        "current-context": "upstream",
    });
    fs::write(&kubeconfig, config.to_string())?;
    ApiClient::with_access(&kubeconfig, Access::Token(TOKEN.to_owned()))
}
