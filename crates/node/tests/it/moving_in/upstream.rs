//! Upstream's etcd, kube-apiserver and controller manager, with the Service range of k3s.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use engenho_harness::etcd::{self, EtcdProcess};
use engenho_harness::{Access, ApiClient, eventually, run};
use serde_json::json;
use tokio::process::{Child, Command};

use super::{COMMAND, kubeconfig};
use crate::support::SETTLED;

pub(crate) const SERVICE_CIDR: &str = "10.43.0.0/16";
pub(crate) const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/moving_in");

/// The reader has an RSA key, as in kubeadm. OpenSSL before 3.2 gives it an X.509 v1 certificate, as in MicroK8s.
const CERTIFICATES: &str = "openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -subj /CN=clients
    openssl genrsa -traditional -out reader.key 2048
    openssl req -new -key reader.key -subj /CN=reader | openssl x509 -req -CA ca.crt -CAkey ca.key -out reader.crt
    echo admin,admin,admin,system:masters > tokens.csv";
const API_FLAGS: &str = "--bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --tls-cert-file=server.crt --tls-private-key-file=server.key --client-ca-file=ca.crt --token-auth-file=tokens.csv \
    --service-account-key-file=ca.crt --service-account-signing-key-file=ca.key --allow-privileged=true \
    --service-account-issuer=https://kubernetes.default.svc.cluster.local --authorization-mode=Node,RBAC \
    --enable-aggregator-routing";
/// No kubelet keeps the Node ready.
const CONTROLLER_FLAGS: &str = "--kubeconfig=admin.yaml --leader-elect=false --secure-port=0 --root-ca-file=server.crt \
    --service-account-private-key-file=ca.key --use-service-account-credentials --controllers=*,-nodelifecycle";

/// A running control plane. Dropping it kills the processes.
pub(crate) struct Upstream {
    pub api: ApiClient,
    /// The administrator's kubeconfig.
    pub admin: PathBuf,
    /// The kubeconfig of a user who may only get and list.
    pub reader: PathBuf,
    pub controllers: Child,
    _servers: (Child, Vec<EtcdProcess>),
}

/// Returns the reason to skip a test if a program is missing.
pub(crate) fn missing() -> Option<String> {
    let is_unset = std::env::var_os("ENGENHO_KUBE_APISERVER").is_none();
    etcd::missing().or(is_unset.then(|| "ENGENHO_KUBE_APISERVER names no kube-apiserver".to_owned()))
}

/// Runs a script in the directory of a kubeconfig, which kubectl and Helm then use.
pub(crate) async fn shell(kubeconfig: &Path, script: &str) -> anyhow::Result<String> {
    let (mut command, directory) = (Command::new("sh"), kubeconfig.with_file_name(""));
    command.args(["-ec", script]).current_dir(&directory);
    command
        .env("HOME", &directory)
        .env("KUBECONFIG", kubeconfig)
        .env("FIXTURES", FIXTURES);
    run(command, COMMAND).await?.ok().with_context(|| script.to_owned())
}

impl Upstream {
    pub(crate) async fn start(root: &Path) -> anyhow::Result<Self> {
        fs::create_dir(root)?;
        let (admin, reader, address) = (root.join("admin.yaml"), root.join("reader.yaml"), etcd::free_address());
        shell(&admin, CERTIFICATES).await?;
        let server = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        fs::write(root.join("server.crt"), server.cert.pem())?;
        fs::write(root.join("server.key"), server.signing_key.serialize_pem())?;
        let ca = data_encoding::BASE64.encode(server.cert.pem().as_bytes());
        let cluster = json!({"server": format!("https://{address}"), "certificate-authority-data": ca});
        fs::write(&admin, kubeconfig(cluster.clone(), json!({"token": "admin"})))?;
        fs::write(
            &reader,
            kubeconfig(
                cluster,
                json!({"client-certificate": "reader.crt", "client-key": "reader.key"}),
            ),
        )?;

        let program = std::path::absolute(std::env::var("ENGENHO_KUBE_APISERVER")?)?;
        let spawn = |name: &str, flags: &str| {
            let log = fs::File::create(root.join(format!("{name}.log")))?;
            let mut command = Command::new(program.with_file_name(name));
            command
                .args(flags.split_whitespace())
                .current_dir(root)
                .stderr(log)
                .kill_on_drop(true)
                .spawn()
        };
        let etcd = etcd::start(root, 1)?;
        let (url, port) = (&etcd[0].url, address.rsplit(':').next().context("no port")?);
        let flags =
            format!("{API_FLAGS} --etcd-servers={url} --secure-port={port} --service-cluster-ip-range={SERVICE_CIDR}");
        let _servers = (spawn("kube-apiserver", &flags)?, etcd);
        let api = ApiClient::with_access(&admin, Access::Token("admin".into()))?;
        let until = async |path| eventually(path, SETTLED * 3, async || api.get(path).await?.want(200)).await;
        until("/readyz").await?;
        let controllers = spawn("kube-controller-manager", CONTROLLER_FLAGS)?;
        until("/api/v1/namespaces/default/serviceaccounts/default").await?;
        let grant = "kubectl create clusterrole reader --verb get,list --resource '*.*'
            kubectl create clusterrolebinding reader --clusterrole reader --user reader";
        shell(&admin, grant).await?;
        Ok(Self {
            api,
            admin,
            reader,
            controllers,
            _servers,
        })
    }
}
