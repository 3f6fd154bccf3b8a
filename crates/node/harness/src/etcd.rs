//! Upstream etcd processes for comparison tests, and gRPC channels to etcd or to a member.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};
pub use tonic::transport::Channel;
use tonic::transport::Endpoint;

use crate::process::{MemberProcess, free_port};

/// Returns the reason to skip a test if etcd or etcdctl is not installed.
pub fn missing() -> Option<String> {
    let is_missing = |program: &&str| std::process::Command::new(program).arg("--help").output().is_err();
    let program = ["etcd", "etcdctl"].into_iter().find(is_missing)?;
    Some(format!("{program} not found: install etcd-server and etcd-client"))
}

/// Returns a channel that connects lazily and reconnects after a failure.
pub fn connect(url: &str) -> anyhow::Result<Channel> {
    Ok(Endpoint::from_shared(url.to_owned())?
        .connect_timeout(Duration::from_secs(5))
        .connect_lazy())
}

/// Returns a free loopback address.
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port(Ipv4Addr::LOCALHOST.into()))
}

impl MemberProcess {
    /// Returns a channel to the member's etcd socket.
    pub fn etcd(&self) -> anyhow::Result<Channel> {
        connect(&format!("unix://{}", self.data_dir().join("etcd.sock").display()))
    }
}

/// One etcd process. Dropping this kills it.
pub struct EtcdProcess {
    /// The client URL.
    pub url: String,
    /// The process.
    pub child: Child,
}

/// Starts an etcd cluster with its files in `root`. Does not wait until it is ready.
pub fn start(root: &Path, members: usize) -> anyhow::Result<Vec<EtcdProcess>> {
    let peers: Vec<(String, String)> = (1..=members)
        .map(|number| (format!("etcd{number}"), format!("http://{}", free_address())))
        .collect();
    let all: Vec<String> = peers.iter().map(|(name, url)| format!("{name}={url}")).collect();
    let start = |(name, peer): &(String, String)| {
        let url = format!("http://{}", free_address());
        let child = Command::new("etcd")
            .args(["--name", name, "--initial-cluster", &all.join(",")])
            .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
            .args([
                "--quota-backend-bytes",
                "8589934592",
                "--logger",
                "zap",
                "--log-level",
                "error",
            ])
            .arg("--data-dir")
            .arg(root.join(name))
            .stdin(Stdio::null())
            .stderr(std::fs::File::create(root.join(format!("{name}.log")))?)
            .kill_on_drop(true)
            .spawn()?;
        Ok(EtcdProcess { url, child })
    };
    peers.iter().map(start).collect()
}
