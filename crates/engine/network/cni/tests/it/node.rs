//! Test node: a host with the pod network under test, and its pods.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::thread::{self, JoinHandle};

use engenho_cni::{Attachment, Error, Network, Options, PortMapping, Status};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::it::api::Nodes;
use crate::it::testbed::{Netns, eventually};

/// A node whose pod network watches the fake API server.
pub(crate) struct Node {
    pub netns: Netns,
    pub network: Network,
    pub options: Options,
    cancel: CancellationToken,
    running: Option<JoinHandle<()>>,
    /// Temporary directory for state and test files.
    pub dir: TempDir,
}

/// An attached pod.
pub(crate) struct Pod {
    pub netns: Netns,
    pub id: String,
    pub addresses: Vec<IpAddr>,
}

impl Node {
    /// Starts the pod network of the Node `name` on a host, and waits until it is ready.
    pub(crate) fn start(netns: &Netns, name: &str, nodes: &Nodes, change: impl FnOnce(&mut Options, &TempDir)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut options = Options {
            node: name.to_owned(),
            state_dir: dir.path().join("state"),
            ..Options::default()
        };
        change(&mut options, &dir);
        let network = Network::open(options.clone()).unwrap();
        let mut node = Self {
            netns: netns.clone(),
            network,
            options,
            cancel: CancellationToken::new(),
            running: None,
            dir,
        };
        node.run(nodes);
        eventually("the pod network is ready", || match node.status().waiting {
            Some(waiting) => Err(waiting),
            None => Ok(()),
        });
        node
    }

    /// Runs the sync loop on a thread with its own runtime.
    pub(crate) fn run(&mut self, nodes: &Nodes) {
        self.cancel = CancellationToken::new();
        let (netns, network, cancel, client) = (
            self.netns.clone(),
            self.network.clone(),
            self.cancel.clone(),
            nodes.clone(),
        );
        let running = move || netns.block_on(async || network.run_until(client.client(), cancel).await);
        self.running = Some(thread::spawn(running));
    }

    /// Stops the sync loop.
    pub(crate) fn stop(&mut self) {
        self.cancel.cancel();
        if let Some(running) = self.running.take() {
            running.join().unwrap();
        }
    }

    pub(crate) fn status(&self) -> Status {
        self.network.status().borrow().clone()
    }

    /// Attaches a pod that serves port 80.
    pub(crate) fn attach(
        &self,
        netns: Netns,
        ports: &[PortMapping],
        annotations: &[(&str, &str)],
    ) -> Result<Pod, Error> {
        let id = netns.path().file_name().unwrap().to_string_lossy().into_owned();
        let annotations = annotations
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        let attachment = Attachment {
            netns: netns.path(),
            interface: "eth0".to_owned(),
            namespace: "default".to_owned(),
            name: id.clone(),
            uid: String::new(),
            ports: ports.to_vec(),
            annotations: annotations.collect::<BTreeMap<_, _>>(),
            id: id.clone(),
        };
        let attached = self.netns.block_on(async || self.network.attach(&attachment).await)?;
        netns.serve("::", 80);
        Ok(Pod {
            netns,
            id,
            addresses: attached.addresses,
        })
    }

    pub(crate) fn detach(&self, pod: &Pod) {
        self.netns
            .block_on(async || self.network.detach(&pod.id, None).await)
            .unwrap();
    }

    /// Returns the host's interfaces that belong to pods.
    pub(crate) fn ports(&self) -> Vec<String> {
        let links = self.netns.ip("-o link");
        let names = links.lines().filter_map(|line| line.split(": ").nth(1));
        let is = |name: &&str| name.len() > 14 && (name.starts_with("pod") || name.starts_with("out"));
        names.filter(is).map(str::to_owned).collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.cancel.cancel();
        if let Some(running) = self.running.take() {
            let _ = running.join();
        }
    }
}
