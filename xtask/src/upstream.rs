//! A temporary kube-apiserver and etcd on loopback, used as the reference by `diff` and `forge`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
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
    --authorization-mode=Node,RBAC --allow-privileged=true --feature-gates=ImageVolume=true";

/// A running kube-apiserver. Both processes are killed when this is dropped.
pub struct Upstream {
    /// A client in `system:masters`.
    pub client: ApiClient,
    processes: [Child; 2],
    folder: TempDir,
}

impl Upstream {
    /// Starts both programs and waits for `/readyz`.
    pub async fn start(kube_apiserver: &Path, etcd: &Path) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("kube-apiserver-").tempdir()?;
        let root = folder.path();
        let address = free_address();
        let client = write_credentials(root, &address)?;

        let [url, peer] = [free_address(), free_address()].map(|address| format!("http://{address}"));
        let flags = format!(
            "--data-dir=etcd --listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
        );
        let etcd = spawn(etcd, &flags, root, "etcd")?;
        let port = address.rsplit(':').next().unwrap_or_default();
        let flags =
            format!("{FLAGS} --etcd-servers={url} --secure-port={port} --service-cluster-ip-range={SERVICE_CIDR}");
        let mut processes = [spawn(kube_apiserver, &flags, root, "kube-apiserver")?, etcd];

        let ready = eventually("kube-apiserver is ready", READY, async || {
            if processes
                .iter_mut()
                .any(|process| matches!(process.try_wait(), Ok(Some(_))))
            {
                return Ok(false);
            }
            client.get("/readyz").await?.want(200)?;
            Ok(true)
        })
        .await;
        let error = match ready {
            Ok(true) => {
                return Ok(Self {
                    client,
                    processes,
                    folder,
                });
            }
            Ok(false) => "kube-apiserver or etcd exited".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        bail!(
            "{error}\n{}\n{}",
            log_tail(root, "etcd"),
            log_tail(root, "kube-apiserver")
        )
    }

    /// Kills both processes and removes their files.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        for process in &mut self.processes {
            process.kill().await?;
        }
        Ok(self.folder.close()?)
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
    fs::write(&kubeconfig, json!({"clusters": [{"cluster": cluster}]}).to_string())?;
    ApiClient::with_access(&kubeconfig, Access::Token(TOKEN.to_owned()))
}

fn spawn(program: &Path, flags: &str, root: &Path, name: &str) -> anyhow::Result<Child> {
    // A bare name is looked up in PATH. Any other path is relative to our directory, not the child's.
    let program = match program.components().count() {
        1 => program.to_owned(),
        _ => std::path::absolute(program)?,
    };
    let log = File::create(root.join(format!("{name}.log")))?;
    Command::new(&program)
        .args(flags.split_whitespace())
        .current_dir(root)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("failed to start {}; set its path with --{name}", program.display()))
}

fn log_tail(root: &Path, name: &str) -> String {
    let log = fs::read_to_string(root.join(format!("{name}.log"))).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    format!("--- {name} ---\n{}", lines[lines.len().saturating_sub(10)..].join("\n"))
}
