//! etcd itself, to compare with, and connections to it or to a member.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};
pub use tonic::transport::Channel;
use tonic::transport::Endpoint;

use crate::process::{MemberProcess, free_port};

/// Why etcd and etcdctl cannot be run here, in words for people.
pub fn missing() -> Option<String> {
    let is_missing = |program: &&str| std::process::Command::new(program).arg("--help").output().is_err();
    let program = ["etcd", "etcdctl"].into_iter().find(is_missing)?;
    Some(format!("there is no {program}: install etcd-server and etcd-client"))
}

/// A connection that is made when it is needed, and again after it broke.
pub fn connect(url: &str) -> anyhow::Result<Channel> {
    Ok(Endpoint::from_shared(url.to_owned())?
        .connect_timeout(Duration::from_secs(5))
        .connect_lazy())
}

/// An address on loopback that nobody listens at.
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port(Ipv4Addr::LOCALHOST.into()))
}

impl MemberProcess {
    /// A connection to its socket for clients of etcd.
    pub fn etcd(&self) -> anyhow::Result<Channel> {
        connect(&format!("unix://{}", self.data_dir().join("etcd.sock").display()))
    }
}

/// One process of etcd. It ends when this is dropped.
pub struct EtcdProcess {
    /// Where clients reach it.
    pub url: String,
    /// The process.
    pub child: Child,
}

/// Starts a cluster of etcd with its files in `root`. It answers a moment later.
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
