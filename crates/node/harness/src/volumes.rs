//! Claims of the built-in volume provisioner, and the state of their Volumes.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CapabilitySet, capabilities};
use serde_json::{Value, json};

use crate::{ApiClient, Host};

/// API path of the collection of Volumes.
pub const PATH: &str = "/apis/storage.engenho.io/v1alpha1/volumes";
/// Process name of the data path.
pub const DATA_PATH: &str = "engenho-volumes";
/// Name of the process that holds the devices while the data path restarts.
pub const KEEPER: &str = "engenho-volkeep";

/// Returns the reason that this machine cannot attach volumes, if any.
pub fn missing() -> Option<String> {
    if let Some(device) = ["/dev/fuse", "/dev/loop-control"]
        .iter()
        .find(|path| !Path::new(path).exists())
    {
        return Some(format!("there is no {device}"));
    }
    let failed = Command::new("mkfs.ext4").arg("-V").output().err();
    failed.map(|_| "`mkfs.ext4` not found: install e2fsprogs".to_owned())
}

/// Returns the reason that a mounted ext4 cannot grow on this machine, if any.
pub fn missing_for_online_growth() -> Option<&'static str> {
    let is_allowed = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE));
    (!is_allowed).then_some("growing a mounted ext4 needs CAP_SYS_RESOURCE")
}

/// Returns a PersistentVolumeClaim.
pub fn claim(name: &str, class: &str, size: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
        "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}})
}

/// Adds a volume to a pod spec, and mounts it in every container.
pub fn mount(spec: &mut Value, volume: Value, path: &str, is_read_only: bool) {
    let push = |list: &mut Value, item: Value| match list.as_array_mut() {
        Some(list) => list.push(item),
        None => *list = json!([item]),
    };
    for container in spec["containers"].as_array_mut().into_iter().flatten() {
        push(
            &mut container["volumeMounts"],
            json!({"name": volume["name"], "mountPath": path, "readOnly": is_read_only}),
        );
    }
    push(&mut spec["volumes"], volume);
}

/// Mounts a claim in every container of a pod spec.
pub fn mount_claim(spec: &mut Value, claim: &str, path: &str) {
    mount(
        spec,
        json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}),
        path,
        false,
    );
}

/// Returns a StatefulSet of one pod, `NAME-0`, with the label `app=NAME`.
pub fn stateful_set(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": {
        "serviceName": name, "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": spec}}})
}

/// A summary of a Volume.
#[derive(Debug, Clone)]
pub struct VolumeState {
    /// Name of the Volume.
    pub name: String,
    /// The node that the volume is attached to.
    pub attached: Option<String>,
    /// The nodes with an in-sync replica.
    pub in_sync: Vec<String>,
    /// The whole object.
    pub object: Value,
}

impl VolumeState {
    /// Reads the Volume of a bound claim.
    pub async fn of(api: &ApiClient, namespace: &str, claim: &str) -> anyhow::Result<Self> {
        let get = async |path: String| api.get(&path).await?.want(200)?.json();
        let bound = get(format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}")).await?;
        let name = bound["spec"]["volumeName"]
            .as_str()
            .with_context(|| format!("the claim {claim} is not bound"))?;
        let persistent = get(format!("/api/v1/persistentvolumes/{name}")).await?;
        let name = persistent["spec"]["csi"]["volumeHandle"]
            .as_str()
            .context("no volume handle")?
            .to_owned();
        let object = get(format!("{PATH}/{name}")).await?;
        let replicas = object["spec"]["record"]["replicas"].as_object().into_iter().flatten();
        let in_sync = replicas.filter(|(_, replica)| replica["state"] == "InSync");
        Ok(Self {
            name,
            attached: object["spec"]["attachedNode"].as_str().map(str::to_owned),
            in_sync: in_sync.map(|(node, _)| node.clone()).collect(),
            object,
        })
    }

    /// Fails unless all desired replicas are in sync and reachable.
    pub fn healthy(self) -> anyhow::Result<Self> {
        let is_complete = self.object["spec"]["replicas"] == self.in_sync.len();
        ensure!(
            is_complete && self.object["status"]["state"] == "Healthy",
            "{} {}",
            self.object["spec"],
            self.object["status"]
        );
        Ok(self)
    }

    /// Returns the path of the replica's image on a host.
    pub fn image(&self, host: &Host) -> PathBuf {
        host.data_dir
            .join("volume-images")
            .join(&self.name)
            .join("replica/image")
    }

    /// Checks that the images of a detached volume on these hosts are identical, and that e2fsck finds nothing.
    pub fn check_images<'a>(&self, hosts: impl IntoIterator<Item = &'a Host>) -> anyhow::Result<()> {
        let holders = hosts.into_iter().filter(|host| self.in_sync.contains(&host.name));
        let images: Vec<PathBuf> = holders.map(|host| self.image(host)).collect();
        let (first, others) = images.split_first().context("no host has an in-sync replica")?;
        let check = |command: &mut Command| {
            let output = command
                .arg(first)
                .output()
                .with_context(|| format!("failed to run {command:?}"))?;
            let printed = [output.stdout, output.stderr].concat();
            ensure!(
                output.status.success(),
                "{command:?}: {}",
                String::from_utf8_lossy(&printed)
            );
            Ok(())
        };
        check(Command::new("e2fsck").arg("-fn"))?;
        others
            .iter()
            .try_for_each(|other| check(Command::new("cmp").arg(other)))
    }
}

impl Host {
    /// Returns the host's processes that have one of these names.
    pub fn processes_named(&self, names: &[&str]) -> Vec<u32> {
        let has_name = |pid: &u32| {
            std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|own| names.contains(&own.trim()))
        };
        self.processes().into_iter().filter(has_name).collect()
    }

    /// Kills the host's processes that have one of these names. Fails if there is none.
    pub fn kill_named(&self, names: &[&str]) -> anyhow::Result<()> {
        let pids = self.processes_named(names);
        ensure!(!pids.is_empty(), "{} runs none of {names:?}", self.name);
        // All stop first, so that none restarts another. One may have exited in the meantime.
        for signal in [Signal::STOP, Signal::KILL] {
            for pid in pids.iter().filter_map(|pid| Pid::from_raw(pid.cast_signed())) {
                let _ = kill_process(pid, signal);
            }
        }
        Ok(())
    }
}
