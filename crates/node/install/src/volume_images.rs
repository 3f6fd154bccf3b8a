//! The images of sized and replicated volumes on this machine, for `volume list`, `volume delete` and `reset`.

use std::path::Path;

use anyhow::Context;
use engenho_admin::api::GetStatus;
use engenho_admin::replicas::{ListVolumes, VolumeRow};
use engenho_admin::{Client, Target};
use engenho_cli::output::CommandError;
use engenho_cli::process::block_on;
use engenho_mounts::local_path::{LocalVolume, VolumeState};
use engenho_replica_store::{Entry, Store};
use engenho_replication::{Phase, Record, ReplicaState, SnapshotState};
use engenho_survival::guard::describe_last_copies;
use engenho_volume_agent::{Directories, datapath};
use foundation::failure::FailureKind;
use foundation::paths::Paths;
use serde_json::{Value, json};

/// The replica and the snapshots of one volume.
pub struct Image {
    /// The columns that local-path volumes have too.
    pub volume: LocalVolume,
    entry: Entry,
}

impl Image {
    /// Returns the name of the PersistentVolume, which identifies backups. Snapshots without a replica have none, because
    /// a restore may have given that name to another volume.
    pub fn persistent_volume(&self) -> Option<&str> {
        let label = self.entry.label.as_ref();
        let name = label.map_or(&self.entry.volume, |label| &label.persistent_volume);
        self.entry.image.is_some().then_some(name)
    }

    /// Returns the field `image` of the JSON output.
    pub fn details(&self) -> Value {
        let entry = &self.entry;
        json!({
            "file": entry.image.as_deref().map(Path::to_string_lossy),
            "sizeBytes": entry.size_bytes,
            "usedBytes": entry.used_bytes,
            "snapshots": Vec::from_iter(entry.snapshots.iter().map(|snapshot| &snapshot.id)),
            "problem": entry.problem,
        })
    }

    /// Fails unless the cluster has no use for the image.
    pub fn check_orphaned(&self) -> Result<(), CommandError> {
        let (reason, hint) = match self.volume.state {
            VolumeState::Orphaned => return Ok(()),
            VolumeState::Unknown => (
                "the cluster may still need this copy",
                "start the member, and wait until `engenho volume status` shows no problem with the volume; if the \
                 cluster is gone, remove the directory yourself",
            ),
            _ => (
                "the cluster uses this copy",
                "delete its claim, snapshots and Volume with kubectl, or move it with `engenho volume evacuate`",
            ),
        };
        let message = format!("refusing to delete volume {}: {reason}", self.volume.name);
        Err(CommandError::new(FailureKind::Refused, message, hint))
    }
}

fn inventory(directories: &Directories) -> anyhow::Result<Vec<Entry>> {
    Store::new(&directories.store)
        .inventory()
        .context("failed to list the volume images")
}

fn claim(entry: &Entry) -> Option<String> {
    let label = entry.label.as_ref().filter(|label| !label.claim.is_empty())?;
    Some(format!("{}/{}", label.namespace, label.claim))
}

/// Returns the member's name and the cluster's volumes, if the member runs and has a quorum.
fn ask_cluster(data_dir: &Path) -> Option<(String, Vec<VolumeRow>)> {
    let mut answer = None;
    let asked = block_on(async {
        let client = Client::open(&Target::Member(data_dir.to_owned())).await?;
        let (members, rows) = (
            client.call(&GetStatus).await?.cluster.members,
            client.call(&ListVolumes).await?,
        );
        answer = members
            .into_iter()
            .find(|member| member.is_self)
            .map(|member| (member.name, rows));
        Ok(())
    });
    asked.ok().and(answer)
}

fn state(volume: &str, node: &str, rows: &[VolumeRow]) -> VolumeState {
    match rows.iter().find(|row| row.name == volume) {
        Some(row) if row.nodes.iter().any(|other| other == node) => VolumeState::Present,
        // The machine may have rejoined under another name, with the copy that the volume waits for.
        Some(row) if row.state != "Healthy" => VolumeState::Unknown,
        _ => VolumeState::Orphaned,
    }
}

/// Lists the images.
pub fn list(data_dir: &Path) -> anyhow::Result<Vec<Image>> {
    let directories = Directories::new(data_dir);
    // The disk is read first, so that a volume that is created meanwhile does not look orphaned.
    let entries = inventory(&directories)?;
    let cluster = entries.first().and_then(|_| ask_cluster(data_dir));
    let image = |entry: Entry| Image {
        volume: LocalVolume {
            name: entry.volume.clone(),
            state: cluster
                .as_ref()
                .map_or(VolumeState::Unknown, |(node, rows)| state(&entry.volume, node, rows)),
            claim: claim(&entry),
            path: directories.store.join(&entry.volume),
        },
        entry,
    };
    Ok(entries.into_iter().map(image).collect())
}

/// Deletes an orphaned image. It asks the cluster again, because a confirmation can take any time.
pub fn delete(data_dir: &Path, name: &str) -> Result<(), CommandError> {
    let image = list(data_dir)?.into_iter().find(|image| image.volume.name == name);
    image.context("the volume is gone")?.check_orphaned()?;
    let deleted = Store::new(Directories::new(data_dir).store).delete(name);
    Ok(deleted.with_context(|| format!("failed to delete volume {name}"))?)
}

/// Returns whether the record knows no other good copy of the replica with this `instance`, or of one of the snapshots.
fn is_last_copy(entry: &Entry, instance: Option<u64>, record: &Record) -> bool {
    let has_other = record
        .in_sync()
        .any(|node| instance.is_some_and(|own| record.replicas[node].instance != own));
    let is_diverged = record
        .nodes_in(ReplicaState::Diverged)
        .any(|node| instance == Some(record.replicas[node].instance));
    let needs_replica = match record.phase {
        Phase::Active => !has_other || is_diverged,
        Phase::Recovering => true,
        Phase::Creating | Phase::Deleting => false,
    };
    // A holder that has left the cluster stays in the record, without a key.
    let is_member = |node: &&String| record.nodes.get(*node).is_some_and(|peer| !peer.key.is_empty());
    let mut snapshots = entry.snapshots.iter().filter_map(|held| record.snapshots.get(&held.id));
    (entry.image.is_some() && needs_replica)
        || snapshots.any(|snapshot| {
            snapshot.state == SnapshotState::Ready && snapshot.holders.iter().filter(is_member).count() < 2
        })
}

/// Fails if the stopped member has the last good copy of a volume, by the last records that it received.
pub fn check_reset(data_dir: &Path) -> Result<(), CommandError> {
    let (directories, mut titles) = (Directories::new(data_dir), Vec::new());
    let local = engenho_pods::volume_inventory(&Paths::new(data_dir));
    for entry in inventory(&directories)? {
        if local.is_kept(&entry.volume) && entry.snapshots.is_empty() {
            continue;
        }
        let replica = entry
            .metadata
            .as_deref()
            .and_then(|metadata| engenho_replication::describe(metadata).ok());
        let is_last = match datapath::stored_record(&directories.state, &entry.volume) {
            Ok(record) => is_last_copy(&entry, replica.map(|replica| replica.instance), &record),
            Err(error) => error.kind() != std::io::ErrorKind::NotFound,
        };
        titles.extend(is_last.then(|| claim(&entry).unwrap_or(entry.volume)));
    }
    if titles.is_empty() {
        return Ok(());
    }
    let hint = "run the member until `engenho volume evacuate` has moved the data or you have deleted the claims, or pass \
                --force, which leaves the images on this disk, unused until the machine rejoins under the same name";
    Err(CommandError::new(
        FailureKind::Refused,
        describe_last_copies("this machine", &titles),
        hint,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_orphaned_only_if_its_volume_is_gone_or_healthy_elsewhere() {
        let rows = |state: &str| {
            [VolumeRow {
                name: "v".into(),
                state: state.into(),
                nodes: vec!["a".into()],
                ..VolumeRow::default()
            }]
        };
        assert_eq!(state("v", "a", &rows("Healthy")), VolumeState::Present);
        assert_eq!(state("v", "b", &rows("Healthy")), VolumeState::Orphaned);
        assert_eq!(state("v", "b", &rows("Unavailable")), VolumeState::Unknown);
        assert_eq!(state("w", "a", &rows("Unavailable")), VolumeState::Orphaned);
    }

    #[test]
    fn reset_does_not_count_on_the_snapshot_of_a_member_that_has_left() {
        let entry = Entry {
            snapshots: serde_json::from_value(json!([{"id": "s"}])).unwrap(),
            ..Entry::default()
        };
        for (key, expected) in [("b", false), ("", true)] {
            let record = json!({
                "nodes": {"a": {"key": "a"}, "b": {"key": key}},
                "snapshots": {"s": {"state": "Ready", "holders": ["a", "b"]}},
            });
            let record = serde_json::from_value(record).unwrap();
            assert_eq!(is_last_copy(&entry, None, &record), expected);
        }
    }

    #[test]
    fn reset_needs_another_copy_in_sync() {
        let entry = Entry {
            image: Some("image".into()),
            ..Entry::default()
        };
        for (phase, other, instance, expected) in [
            ("Active", "InSync", Some(1), false),
            ("Active", "Syncing", Some(1), true),
            ("Active", "Syncing", Some(2), false),
            ("Active", "Syncing", None, true),
            ("Active", "Diverged", Some(2), true),
            ("Recovering", "InSync", Some(1), true),
            ("Deleting", "Removing", Some(1), false),
        ] {
            let replicas = json!({"a": {"state": "InSync", "instance": 1}, "b": {"state": other, "instance": 2}});
            let record = serde_json::from_value(json!({"phase": phase, "replicas": replicas})).unwrap();
            assert_eq!(is_last_copy(&entry, instance, &record), expected, "{record:?}");
        }
    }
}
