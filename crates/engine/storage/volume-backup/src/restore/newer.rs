//! The search for data of a claim that is newer than the backup which is about to be restored.

use anyhow::Result;
use engenho_client::Selector;
use engenho_mounts::local_path::{VolumeState, directory_of, is_on};
use engenho_volume_api::{DeletedClaim, Volume, handle_of};
use foundation::human::rfc3339;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;

use super::{Binding, LocalNode, blocking, is_retained};
use crate::catalog::Backup;
use crate::notice::Notice;
use crate::orphans::{self, Orphan, UNKNOWN_MS};
use crate::service::duty::Peer;
use crate::{api, lifecycle, unix_ms};

/// The objects that decide whether the cluster uses an image or a directory.
struct Objects {
    nodes: Vec<Node>,
    persistent_volumes: Vec<PersistentVolume>,
    volumes: Vec<Volume>,
}

/// The claim that is being restored.
struct Subject<'a> {
    claim: String,
    /// The name of its Volume, if it has one.
    handle: Option<&'a str>,
    backup: &'a Backup,
}

impl Subject<'_> {
    fn is_source(&self, name: &str, is_image: bool) -> bool {
        let source = &self.backup.source;
        let backed_up = if is_image { &source.generation } else { &source.volume };
        name == backed_up && source.claim.to_string() == self.claim
    }

    /// A volume whose records are lost names no claim, but the backup may name it.
    fn owns(&self, name: &str, claim: Option<&str>, is_image: bool) -> bool {
        claim.map_or_else(|| self.is_source(name, is_image), |claim| claim == self.claim)
    }

    /// Describes a retained volume on another machine. It can be newer if it is the backup's source, or younger.
    fn retained(&self, metadata: &ObjectMeta, is_image: bool) -> Orphan {
        let name = metadata.name.clone().unwrap_or_default();
        let created_ms = metadata.creation_timestamp.as_ref().map(|time| unix_ms(time.0));
        let is_older = created_ms.is_some_and(|ms| ms < self.backup.time_ms) && !self.is_source(&name, is_image);
        Orphan {
            name,
            claim: Some(self.claim.clone()),
            is_image,
            changed_ms: if is_older { 0 } else { UNKNOWN_MS },
        }
    }
}

impl Objects {
    /// Returns whether no claim has the data of `copy` on `node`, and it is not about to be deleted either.
    fn is_spare(&self, node: &Node, copy: &Orphan, subject: &Subject<'_>) -> bool {
        let mut all = self.persistent_volumes.iter();
        if !copy.is_image {
            return all.find(|found| found.name_any() == copy.name).is_none_or(|found| {
                let is_left_behind = !is_on(found, node) && phase(found) == "Bound";
                is_retained(found) || is_left_behind
            });
        }
        match self.volumes.iter().find(|volume| volume.name() == copy.name) {
            None => true,
            Some(volume) if volume.metadata.deletion_timestamp.is_some() => false,
            // It never had a claim, and so no writer.
            Some(volume) if volume.spec.provisioning || volume.spec.claim.is_none() => false,
            Some(volume) if volume.replica_nodes().contains(&node.name_any().as_str()) => {
                subject.handle != Some(volume.name())
                    && all
                        .filter(|found| handle_of(found) == Some(volume.name()))
                        .all(is_retained)
            }
            // The machine may have rejoined under another name.
            Some(volume) => !matches!(volume.status.state.as_str(), "Healthy" | "Degraded"),
        }
    }

    /// Returns the copies that the API shows on another node.
    fn copies_on(&self, node: &Node, subject: &Subject<'_>) -> Vec<Orphan> {
        let mut copies = Notice::of(node).orphans;
        for volume in &self.volumes {
            let claim = volume.spec.claim.as_ref();
            if claim.is_some_and(|claim| format!("{}/{}", claim.namespace, claim.name) == subject.claim)
                && volume.in_sync_nodes().contains(&node.name_any().as_str())
            {
                copies.push(subject.retained(&volume.metadata, true));
            }
        }
        for volume in &self.persistent_volumes {
            if claim_of(volume).as_ref() == Some(&subject.claim)
                && directory_of(volume).is_some()
                && is_on(volume, node)
            {
                copies.push(subject.retained(&volume.metadata, false));
            }
        }
        copies
    }

    /// Returns the spare copies that are newer than the backup, each with its node, the newest first.
    fn newer(&self, own_node: &str, local: &[Orphan], subject: &Subject<'_>) -> Vec<(String, Orphan)> {
        let mut found = Vec::new();
        for node in &self.nodes {
            let copies = if node.name_any() == own_node {
                local.to_vec()
            } else {
                self.copies_on(node, subject)
            };
            for copy in copies {
                if subject.owns(&copy.name, copy.claim.as_deref(), copy.is_image)
                    && copy.changed_ms > subject.backup.time_ms
                    && self.is_spare(node, &copy, subject)
                {
                    found.push((node.name_any(), copy));
                }
            }
        }
        found.order_by(|(_, a), (_, b)| b.changed_ms.cmp(&a.changed_ms));
        found
    }

    /// Returns the volume that the backup was made of, if the claim has none and that volume's node cannot report it.
    /// A claim that is newer than the snapshot of a restored cluster has its data there.
    fn unreported(&self, own_node: &str, subject: &Subject<'_>) -> Option<Newer> {
        let Backup { id, source, .. } = subject.backup;
        let mut volumes = self.persistent_volumes.iter();
        let is_bound = volumes.any(|it| phase(it) == "Bound" && claim_of(it).as_ref() == Some(&subject.claim));
        let node = self.nodes.iter().map(Peer::of).find(|peer| peer.name == source.node)?;
        // The generation of a directory is a number.
        let name = match source.generation.parse::<u128>() {
            Ok(_) => &source.volume,
            Err(_) => &source.generation,
        };
        (!is_bound && !node.is_ready && node.name != own_node).then(|| Newer {
            command: format!(
                "`engenho volume adopt {name} {}` on node {} once that is ready",
                subject.claim, node.name
            ),
            description: format!(
                "backup {id:.8} was made on node {}, which may have newer data, and is neither ready nor expelled",
                node.name
            ),
        })
    }
}

fn phase(volume: &PersistentVolume) -> &str {
    let status = volume.status.as_ref();
    status.and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

fn claim_of(volume: &PersistentVolume) -> Option<String> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?))
}

/// Newer data of a claim.
pub(super) struct Newer {
    /// The command that gives it to the claim, in backticks, and the place to run it.
    pub command: String,
    /// A sentence that names each copy and its node.
    pub description: String,
}

impl LocalNode {
    /// Returns the data of a claim that is newer than `backup`, other than that of its present volume.
    pub(super) async fn newer_data(&self, binding: &Binding, backup: &Backup) -> Result<Option<Newer>> {
        let all = Selector::all();
        let nodes = self.client.all::<Node>();
        let persistent_volumes = self.client.all::<PersistentVolume>();
        let volumes = self.client.custom::<Volume>("");
        // The API is read before the disk, so that a volume that is deleted meanwhile does not look orphaned.
        let objects = Objects {
            nodes: api::call("list the Nodes", nodes.list(&all)).await?,
            persistent_volumes: api::call("list the PersistentVolumes", persistent_volumes.list(&all)).await?,
            volumes: api::call("list the Volumes", volumes.list(&all)).await?,
        };
        let subject = Subject {
            claim: binding.name.to_string(),
            handle: binding.volume.as_deref().and_then(handle_of),
            backup,
        };
        let mut directories = self.directories().await?;
        directories.retain(|volume| {
            let mut all = objects.persistent_volumes.iter();
            let is_spare = match volume.state {
                VolumeState::Orphaned | VolumeState::Unknown => true,
                // Without its PersistentVolume, it is being deleted.
                VolumeState::Present => all.any(|found| found.name_any() == volume.name && is_retained(found)),
                VolumeState::Missing => false,
            };
            is_spare && subject.owns(&volume.name, volume.claim.as_deref(), false)
        });
        let store = self.store.clone();
        let local = blocking(move || {
            let mut local = Vec::from_iter(store.inventory()?.iter().filter_map(Orphan::of_image));
            local.extend(directories.iter().filter_map(Orphan::of_directory));
            Ok(local)
        });
        let mut found = objects.newer(&self.node, &local.await?, &subject);
        let deleted = lifecycle::list(&self.client).await?;
        found.retain(|(_, copy)| deleted.iter().all(|kept| kept.name() != copy.name));
        if found.is_empty() {
            let kept = Box::pin(self.newer_kept(&objects, &deleted, &subject)).await?;
            return Ok(kept.or_else(|| objects.unreported(&self.node, &subject)));
        }
        let describe = |(node, copy): &(String, Orphan)| {
            let kind = if copy.is_image { "image" } else { "directory" };
            let time = match copy.changed_ms {
                UNKNOWN_MS => "may have changed since".to_owned(),
                ms => format!("changed at {}", rfc3339(ms)),
            };
            format!("the orphaned {kind} {} on node {node} {time}", copy.name)
        };
        Ok(found.first().map(|(node, newest)| Newer {
            command: format!(
                "`engenho volume adopt {} {}` on node {node}",
                newest.name, subject.claim
            ),
            description: format!(
                "backup {:.8} is of {}, but {}",
                backup.id,
                rfc3339(backup.time_ms),
                Vec::from_iter(found.iter().take(4).map(describe)).join(", and ")
            ),
        }))
    }

    /// Returns the kept data of a deleted claim that has changed since the backup. It would expire unnoticed. Data that
    /// was replaced on request does not count.
    async fn newer_kept(
        &self,
        objects: &Objects,
        deleted: &[DeletedClaim],
        subject: &Subject<'_>,
    ) -> Result<Option<Newer>> {
        let backup = subject.backup;
        for kept in deleted.iter().rev() {
            let is_candidate = kept.title() == subject.claim && !kept.is_erasing() && !kept.was_replaced();
            if is_candidate
                && kept.spec.deleted_ms > backup.time_ms
                && self.modified_ms(objects, kept).await? > backup.time_ms
            {
                return Ok(Some(Newer {
                    command: format!("`engenho volume undelete {}`", kept.name()),
                    description: format!(
                        "backup {:.8} is of {}, but the data of the deleted claim may be newer, and is kept until {}",
                        backup.id,
                        rfc3339(backup.time_ms),
                        kept.spec.expires
                    ),
                }));
            }
        }
        Ok(None)
    }

    /// Returns the time of the last change to kept data, or [`UNKNOWN_MS`].
    async fn modified_ms(&self, objects: &Objects, kept: &DeletedClaim) -> Result<u64> {
        let name = kept.name();
        if kept.spec.path.is_some() {
            if let Some(volume) = self.inventory.recorded(name) {
                return blocking(move || Ok(orphans::modified_ms(&volume.path))).await;
            }
            let mut published = objects.nodes.iter().flat_map(|node| Notice::of(node).orphans);
            let orphan = published.find(|orphan| orphan.name == name);
            return Ok(orphan.map_or(UNKNOWN_MS, |orphan| orphan.changed_ms));
        }
        let Some(volume) = objects.volumes.iter().find(|volume| volume.name() == name) else {
            return Ok(0);
        };
        let is_current = volume.in_sync_nodes().contains(&self.node.as_str());
        let Some(image) = self
            .entry(name)
            .await?
            .and_then(|entry| entry.image)
            .filter(|_| is_current)
        else {
            return Ok(UNKNOWN_MS);
        };
        let fs_type = volume.spec.fs_type.clone();
        blocking(move || Ok(orphans::image_modified_ms(&image, fs_type.as_deref()))).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// Returns the names of the newer copies, if `copy` is on `node`.
    fn newer(node: &str, copy: &Value, volume: &Value, persistent_volume: &Value) -> Vec<String> {
        let nodes = ["here", "there"].map(|name| {
            let notice = json!({"orphans": Vec::from_iter((name == node && !copy.is_null()).then_some(copy))});
            json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name},
                "annotations": {crate::notice::ANNOTATION: notice.to_string()}}})
        });
        let objects = Objects {
            nodes: from_value(json!(nodes)).unwrap(),
            volumes: Vec::from_iter(from_value::<Option<_>>(volume.clone()).unwrap()),
            persistent_volumes: Vec::from_iter(from_value::<Option<_>>(persistent_volume.clone()).unwrap()),
        };
        let backup = Backup {
            id: String::new(),
            time_ms: 10,
            source: crate::catalog::tests::source(),
            ..crate::catalog::tests::backup()
        };
        let subject = Subject {
            claim: "shop/data".into(),
            handle: Some("current"),
            backup: &backup,
        };
        let local = Notice::of(&objects.nodes[0]).orphans;
        let found = objects.newer("here", &local, &subject).into_iter();
        found.map(|(node, copy)| format!("{node}/{}", copy.name)).collect()
    }

    #[test]
    fn only_a_later_orphan_of_the_claim_counts_on_any_node() {
        for node in ["here", "there"] {
            for (name, claim, changed_ms, counts) in [
                ("v", Some("shop/data"), 11, true),
                ("v", Some("shop/data"), 10, false),
                ("v", Some("shop/other"), 11, false),
                ("v", None, 11, false),
                ("pvc-u", None, 11, true),
            ] {
                let copy = json!({"name": name, "claim": claim, "changedMs": changed_ms});
                let expected = Vec::from_iter(counts.then(|| format!("{node}/{name}")));
                assert_eq!(newer(node, &copy, &Value::Null, &Value::Null), expected, "{copy}");
            }
        }
    }

    #[test]
    fn image_counts_unless_it_is_in_use_or_being_deleted() {
        for (name, replica, state, policy, is_deleted, counts) in [
            ("current", "here", "Healthy", None, false, false),
            ("current", "gone", "Unavailable", None, false, true),
            ("current", "gone", "Healthy", None, false, false),
            ("old", "here", "Healthy", None, false, true),
            ("old", "here", "Healthy", Some("Retain"), false, true),
            ("old", "here", "Healthy", Some("Delete"), false, false),
            ("old", "here", "Deleting", None, true, false),
        ] {
            let copy = json!({"name": name, "claim": "shop/data", "isImage": true, "changedMs": 11});
            let volume = json!({
                "metadata": {"name": name, "deletionTimestamp": is_deleted.then_some("2026-01-01T00:00:00Z")},
                "spec": {"claim": {}, "record": {"replicas": {replica: {"state": "InSync"}}}},
                "status": {"state": state},
            });
            let released = json!(policy.map(|policy| json!({"status": {"phase": "Released"}, "spec": {
                "persistentVolumeReclaimPolicy": policy, "csi": {"driver": "volume.engenho.io", "volumeHandle": name},
            }})));
            assert_eq!(
                newer("here", &copy, &volume, &released).len(),
                usize::from(counts),
                "{volume}"
            );
        }
    }

    #[test]
    fn node_that_made_the_backup_must_be_ready_or_gone_unless_the_claim_has_a_volume() {
        let backup = crate::catalog::tests::backup();
        let subject = Subject {
            claim: "shop/data".into(),
            handle: None,
            backup: &backup,
        };
        for (node, ready, phase, counts) in [
            ("n1", "Unknown", "Released", true),
            ("n1", "Unknown", "Bound", false),
            ("n1", "True", "Released", false),
            ("other", "Unknown", "Released", false),
        ] {
            let conditions = json!([{"type": "Ready", "status": ready}]);
            let claim = json!({"namespace": "shop", "name": "data"});
            let objects = Objects {
                nodes: from_value(json!([{"metadata": {"name": node}, "status": {"conditions": conditions}}])).unwrap(),
                persistent_volumes: from_value(json!([{"spec": {"claimRef": claim}, "status": {"phase": phase}}]))
                    .unwrap(),
                volumes: Vec::new(),
            };
            let found = objects.unreported("here", &subject);
            let is_named = found.is_some_and(|found| found.command.contains("adopt pvc-u shop/data` on node n1"));
            assert_eq!(is_named, counts, "{node} {ready} {phase}");
        }
    }

    #[test]
    fn retained_volume_on_another_node_counts() {
        let claim = json!({"namespace": "shop", "name": "data"});
        let record = json!({"replicas": {"there": {"state": "InSync"}}});
        let volume = json!({"metadata": {"name": "old"}, "spec": {"claim": claim, "record": record}});
        assert_eq!(newer("there", &Value::Null, &volume, &Value::Null), ["there/old"]);
    }
}
