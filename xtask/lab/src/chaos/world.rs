//! The cluster under test, and the record of what its users were promised.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use engenho_harness::images::{self, Images};
use engenho_harness::{ApiClient, ClusterBuilder, NetnsTestbed, StatusReport, eventually_every};
use serde_json::Value;

use super::addon::Addon;
use super::backups;
use super::operator::{Kubeconfig, Snapshot};
use super::plan::{Class, Layout};
use super::prediction::Kills;
use super::workload::{self, Site};
use super::writer::Writer;
use crate::machine::Machine;

/// Deadline of every wait. It allows for unoptimised builds on a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(180);
/// The virtual IP of the API.
pub(crate) const API_VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 50);
const POOL: &str = "192.168.77.100-192.168.77.149";
const POLL: Duration = Duration::from_millis(400);
/// Absolute thresholds, a short pressure period, and no reserved memory that would depend on the host.
const KUBELET_CONFIG: &str = "
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
evictionHard: {memory.available: 100Mi, nodefs.available: 35Mi, imagefs.available: 35Mi}
evictionPressureTransitionPeriod: 5s
";

/// Polls until `ask` succeeds.
pub(crate) async fn until<T>(what: &str, ask: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    eventually_every(what, DEADLINE, POLL, ask).await
}

/// Everything that a run has.
pub(crate) struct World {
    pub testbed: NetnsTestbed,
    pub layout: Layout,
    pub machines: Vec<Machine>,
    /// Directory for logs and the operator's own files.
    pub root: PathBuf,
    pub binary: PathBuf,
    pub previous: Option<PathBuf>,
    pub images: Images,
    pub writer: Writer,
    pub site: Site,
    pub addon: Addon,
    /// Index of the machine with an ongoing fault. Users avoid it.
    pub faulty: Option<usize>,
    /// The last snapshot that the operator saved, until the membership changes.
    pub snapshot: Option<Snapshot>,
    pub revoked: Vec<Kubeconfig>,
    /// Indexes of the replicas that owe a scheduled snapshot, because they saw a rotation of the encryption key.
    pub rotated: Vec<usize>,
    pub kills: std::cell::Cell<Kills>,
    names: std::cell::Cell<u32>,
}

fn highest_format_level(binary: &Path) -> anyhow::Result<u64> {
    let output = std::process::Command::new(binary)
        .args(["version", "-o", "json"])
        .output()?;
    let version = serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default();
    let level = version["formatLevels"]["max"].as_u64();
    level.with_context(|| format!("{} reports no format levels", binary.display()))
}

impl World {
    /// Creates the machines. Nothing runs on them yet.
    pub(crate) fn new(
        testbed: NetnsTestbed,
        layout: Layout,
        root: &Path,
        binary: &Path,
        previous: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let (config, key) = (root.join("kubelet.yaml"), root.join("provider.key"));
        fs::write(&config, KUBELET_CONFIG)?;
        fs::write(
            &key,
            blake3::hash(root.as_os_str().as_encoded_bytes()).to_hex().as_str(),
        )?;
        fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        // A rollback needs a format level that the previous release supports.
        let level = previous.map(highest_format_level).transpose()?;
        let mut machines = Vec::new();
        for (index, host) in testbed.hosts().iter().enumerate() {
            let mut machine = Machine::new(host, root, binary)?;
            let flags = &mut machine.member.flags;
            flags.extend((index < layout.nodes()).then(|| format!("--kubelet-config={}", config.display())));
            if index >= layout.controls() {
                machines.push(machine);
                continue;
            }
            flags.push(match layout.has_nat {
                true => "--pod-encryption=on".to_owned(),
                false => format!("--api-vip={API_VIP}"),
            });
            flags.extend(level.map(|level| format!("--format-level={level}")));
            flags.extend(layout.has_pool.then(|| format!("--lb-pool={POOL}")));
            flags.extend((index == layout.provider_at).then(|| format!("--key-provider=file:{}", key.display())));
            // Frequent snapshots meet more faults. Rare ones show whether a rotation gets one of its own.
            let interval = if layout.provider_at.is_multiple_of(2) {
                "30s"
            } else {
                "12h"
            };
            flags.push(format!("--snapshot-interval={interval}"));
            machines.push(machine);
        }
        Ok(Self {
            images: images::make(root)?,
            writer: Writer::start(&machines),
            site: Site::new()?,
            addon: Addon::default(),
            testbed,
            layout,
            machines,
            root: root.to_owned(),
            binary: binary.to_owned(),
            previous: previous.map(Path::to_owned),
            faulty: None,
            snapshot: None,
            revoked: Vec::new(),
            rotated: Vec::new(),
            kills: Kills::default().into(),
            names: 0.into(),
        })
    }

    /// Makes the previous release, if there is one, create the cluster.
    pub(crate) fn install_previous(&mut self) -> anyhow::Result<()> {
        let Some(previous) = &self.previous else {
            return Ok(());
        };
        for machine in &mut self.machines {
            machine.member.flags.retain(|flag| !flag.starts_with("--format-level="));
            machine.install(previous)?;
        }
        Ok(())
    }

    /// Forms the cluster and deploys the workloads.
    pub(crate) async fn start(&mut self) -> anyhow::Result<()> {
        self.form().await?;
        self.keep_passphrase().await?;
        workload::deploy(self).await?;
        backups::schedule(self).await?;
        Ok(())
    }

    /// Forms the cluster and imports the images.
    pub(crate) async fn form(&mut self) -> anyhow::Result<()> {
        let builder = || ClusterBuilder::on(&self.testbed).deadline(DEADLINE);
        let controls = self.machines.iter_mut().take(self.layout.controls());
        builder().start(controls.map(|machine| &mut machine.member)).await?;
        let rest = match self.layout.last {
            Class::Control => builder(),
            Class::Node => builder().nodes(1),
            Class::Witness => builder().witnesses(),
        };
        let members = self.machines.iter_mut().map(|machine| &mut machine.member);
        rest.start(members).await?;
        self.settled().await?;
        for index in 0..self.layout.nodes() {
            workload::import_images(self, index).await?;
        }
        Ok(())
    }

    /// Returns a name that no earlier call returned.
    pub(crate) fn unique(&self, prefix: &str) -> String {
        format!("{prefix}-{}", self.names.replace(self.names.get() + 1))
    }

    /// Returns the machines that run a member and have no fault, with their indexes.
    pub(crate) fn healthy(&self) -> impl Iterator<Item = (usize, &Machine)> {
        let all = self.machines.iter().enumerate();
        all.filter(|(index, machine)| Some(*index) != self.faulty && machine.member.is_running())
    }

    /// Returns a healthy machine other than this one.
    pub(crate) fn other_than(&self, index: usize) -> anyhow::Result<&Machine> {
        let found = self.healthy().find(|(other, _)| *other != index);
        Ok(found.context("no other member is running")?.1)
    }

    /// Returns a healthy machine.
    pub(crate) fn any(&self) -> anyhow::Result<&Machine> {
        self.other_than(usize::MAX)
    }

    /// Returns the indexes of the healthy voters and standbys, starting at `preferred`.
    pub(crate) async fn replicas(&self, preferred: usize) -> anyhow::Result<Vec<usize>> {
        let status = self.any()?.member.status().await?;
        let names = [status.names_of("voter"), status.names_of("standby")].concat();
        let replicas = self.healthy().filter(|(_, machine)| names.contains(&machine.name()));
        let mut indexes: Vec<usize> = replicas.map(|(index, _)| index).collect();
        indexes.sort_by_key(|index| index.wrapping_sub(preferred));
        ensure!(!indexes.is_empty(), "no replica is running");
        Ok(indexes)
    }

    /// Returns an administrator's client. It reads the kubeconfig again, which a rotation replaces.
    pub(crate) fn api(&self) -> anyhow::Result<ApiClient> {
        self.any()?.member.api()
    }

    /// Reads an object or a list as an administrator, once.
    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.api()?.get(path).await?.want(200)?.json()
    }

    /// Creates an object as an administrator, unless it exists.
    pub(crate) async fn create(&self, collection: &str, object: &Value) -> anyhow::Result<()> {
        until(&format!("an object is created in {collection}"), async || {
            let reply = self.api()?.post(collection, object).await?;
            match reply.status {
                409 => Ok(()),
                _ => reply.want(201).map(drop),
            }
        })
        .await
    }

    /// Deletes an object as an administrator, and waits until it is gone.
    pub(crate) async fn delete(&self, path: &str) -> anyhow::Result<()> {
        until(&format!("{path} is deleted"), async || {
            let reply = self.api()?.delete(path).await?;
            ensure!(reply.status == 404, "status {}: {}", reply.status, reply.text());
            Ok(())
        })
        .await
    }

    /// Returns a node port on a healthy machine.
    pub(crate) fn node_port(&self, port: u16) -> anyhow::Result<SocketAddr> {
        Ok((self.any()?.host.address, port).into())
    }

    /// Waits until all running members agree that the cluster has its formation, and returns the status.
    pub(crate) async fn settled(&self) -> anyhow::Result<StatusReport> {
        until("the cluster has its formation", async || {
            let mut last: Option<StatusReport> = None;
            for (_, machine) in self.healthy() {
                let status = machine.member.status().await?;
                if let Some(reason) = status.unsettled() {
                    bail!("{} reports: {reason}", machine.name());
                }
                let agrees = last.is_none_or(|last| (last.epoch, last.term) == (status.epoch, status.term));
                ensure!(agrees, "{} is in another epoch or term", machine.name());
                last = Some(status);
            }
            last.context("no member is running")
        })
        .await
    }

    /// Returns the file with the passphrase of scheduled snapshots, as the operator last saved it.
    pub(crate) fn kept_passphrase(&self) -> String {
        self.root.join("kept.passphrase").display().to_string()
    }

    /// Saves the output of `engenho keys passphrase`, as the manual says to do at first and after a rotation.
    pub(crate) async fn keep_passphrase(&self) -> anyhow::Result<()> {
        let replica = &self.machines[self.replicas(0).await?[0]];
        Ok(fs::write(
            self.kept_passphrase(),
            replica.engenho(&["keys", "passphrase"]).await?,
        )?)
    }

    /// Returns a summary of the acknowledged writes.
    pub(crate) fn acknowledged(&self) -> String {
        let record = self.writer.record();
        let records: usize = record.databases.iter().map(|database| database.records.len()).sum();
        format!("{} Secrets and {records} records acknowledged", record.secrets.len())
    }

    /// Writes each member's status and the cluster's main objects next to the logs, as far as they can be read.
    pub(crate) async fn save_state(&self) {
        for (_, machine) in self.healthy() {
            if let Ok(status) = machine.member.cli(&["status"]).await {
                let path = self.root.join(machine.name()).with_extension("status");
                let _ = fs::write(path, status.stdout + &status.stderr);
            }
        }
        if let Ok(list) = self.get(engenho_harness::volumes::PATH).await {
            let _ = fs::write(self.root.join("volumes.json"), format!("{list:#}"));
        }
        for resource in ["nodes", "pods", "persistentvolumes", "events"] {
            if let Ok(list) = self.get(&format!("/api/v1/{resource}")).await {
                let _ = fs::write(self.root.join(resource).with_extension("json"), format!("{list:#}"));
            }
        }
    }

    /// Removes the machines.
    pub(crate) fn remove(mut self) -> anyhow::Result<()> {
        for machine in &mut self.machines {
            machine.remove(&self.testbed)?;
        }
        self.images.remove()
    }
}
