//! The choice of the replication port. A node holds one only while it has volumes, and takes none from a workload.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_client::Selector;
use foundation::file;
use foundation::finding::Finding;
use foundation::versioned::{Error, Format};
use k8s_openapi::api::core::v1::{Pod, Service};
use serde::Deserialize;
use serde_json::json;

use crate::{Agent, objects};

/// Source of the finding.
const SOURCE: &str = "volume port";
/// Number of consecutive ports that are tried. If all are in use, the first is taken.
const CANDIDATES: usize = 9;
const FORMAT: Format = Format { version: 1 };

#[derive(Deserialize)]
struct Saved {
    port: u16,
}

fn path(agent: &Agent) -> PathBuf {
    agent.options.directories.state.join("replication-port")
}

fn encode(port: u16) -> String {
    json!({"port": port, "version": FORMAT.version}).to_string()
}

/// Reads the saved port. A damaged file counts as missing, so that it cannot stop the volumes.
fn load(path: &Path) -> Result<Option<u16>, Error> {
    match FORMAT.read(path) {
        Err(Error::Damaged { .. }) => Ok(None),
        read => Ok(read?.map(|Saved { port }| port)),
    }
}

/// Returns the saved port, or chooses one from `preferred` on. Only the choice needs the API.
pub(crate) async fn acquire(agent: &Agent, preferred: SocketAddr) -> Result<u16> {
    let (path, first) = (path(agent), preferred.port());
    let port = match load(&path)? {
        Some(saved) => saved,
        None if first == 0 || agent.options.directories.has_assignments() => first,
        None => choose(agent, preferred).await.context("failed to choose its port")?,
    };
    let finding = Finding::notice(
        "VolumePortMoved",
        format!("volume replication uses TCP {port} because {first} was in use"),
        format!(
            "open {port} in the firewall, or free {first}, delete {} and restart the member",
            path.display()
        ),
    );
    agent.options.findings.set(SOURCE, (port != first).then_some(finding));
    *agent.port.lock() = Some(port);
    Ok(port)
}

/// Gives up the port of a node without volumes.
pub(crate) fn release(agent: &Agent) {
    if agent.port.lock().take().is_some() {
        let _ = fs::remove_file(path(agent));
        agent.options.findings.clear(SOURCE);
    }
}

async fn choose(agent: &Agent, preferred: SocketAddr) -> Result<u16> {
    let options = &agent.options;
    let here = Selector::fields(&format!("spec.nodeName={}", options.node));
    let pods = objects::request(options.client.all::<Pod>().or_stale().list(&here)).await?;
    let services = objects::request(options.client.all::<Service>().or_stale().list(&Selector::all())).await?;
    let port = first_free(preferred, &forwarded(&pods, &services));
    let (state, path) = (options.directories.state.clone(), path(agent));
    let save = move || {
        DirBuilder::new().recursive(true).mode(0o700).create(state)?;
        file::replace(&path, encode(port), file::PRIVATE)
    };
    foundation::sync::try_blocking(save, io::Error::other).await?;
    Ok(port)
}

/// Returns the TCP ports that may be forwarded from the node's addresses. No socket shows those.
fn forwarded(pods: &[Pod], services: &[Service]) -> BTreeSet<i32> {
    let is_tcp = |protocol: Option<&str>| matches!(protocol, None | Some("TCP"));
    let mut used = BTreeSet::new();
    for spec in pods.iter().flat_map(|pod| &pod.spec) {
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let ports = containers.flat_map(|container| container.ports.iter().flatten());
        used.extend(
            ports
                .filter(|port| is_tcp(port.protocol.as_deref()))
                .filter_map(|port| port.host_port),
        );
    }
    for spec in services.iter().flat_map(|service| &service.spec) {
        let is_external =
            spec.type_.as_deref() == Some("LoadBalancer") || spec.external_ips.iter().any(|ips| !ips.is_empty());
        for port in spec
            .ports
            .iter()
            .flatten()
            .filter(|port| is_tcp(port.protocol.as_deref()))
        {
            used.extend(port.node_port.into_iter().chain(is_external.then_some(port.port)));
        }
    }
    used
}

fn first_free(preferred: SocketAddr, forwarded: &BTreeSet<i32>) -> u16 {
    let is_free =
        |port: &u16| !forwarded.contains(&i32::from(*port)) && TcpListener::bind((preferred.ip(), *port)).is_ok();
    (preferred.port()..=u16::MAX)
        .take(CANDIDATES)
        .find(is_free)
        .unwrap_or(preferred.port())
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn version_1_is_read_and_written_and_a_newer_one_is_refused() {
        const VERSION_1: &str = r#"{"port":10272,"version":1}"#;
        let state = tempfile::tempdir().unwrap();
        let path = state.path().join("replication-port");
        assert_eq!(load(&path).unwrap(), None);
        let read = |content: &str| {
            fs::write(&path, content).unwrap();
            load(&path)
        };
        assert_eq!(encode(10_272), VERSION_1);
        assert_eq!(read(VERSION_1).unwrap(), Some(10_272));
        assert_eq!(read("{").unwrap(), None);
        let refusal = read(r#"{"ports":[],"version":2}"#).unwrap_err();
        assert!(matches!(refusal, Error::Version { version: 2, .. }));
    }

    #[test]
    fn only_tcp_ports_on_the_nodes_addresses_count() {
        let ports =
            json!([{"containerPort": 1, "hostPort": 2}, {"containerPort": 1, "hostPort": 3, "protocol": "UDP"}]);
        let pod = from_value(json!({"spec": {"containers": [{"name": "c", "ports": ports}]}})).unwrap();
        let services = [
            json!({"ports": [{"port": 4}]}),
            json!({"type": "LoadBalancer", "ports": [{"port": 5, "nodePort": 6}]}),
            json!({"externalIPs": ["192.0.2.1"], "ports": [{"port": 7}]}),
        ];
        let services = services.map(|spec| from_value(json!({"spec": spec})).unwrap());
        assert_eq!(forwarded(&[pod], &services), [2, 5, 6, 7].into());
    }

    #[test]
    fn open_and_forwarded_ports_are_skipped_unless_none_is_left() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = listener.local_addr().unwrap();
        let next = i32::from(taken.port()) + 1;
        assert!(i32::from(first_free(taken, &[next].into())) > next);
        assert_eq!(first_free(taken, &(next..).take(CANDIDATES).collect()), taken.port());
    }
}
