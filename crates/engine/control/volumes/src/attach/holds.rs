//! The stored holder of an exclusive iSCSI volume.
//!
//! `volumesAttached` goes with its Node, whose machine may still write. An annotation of the PersistentVolume tells every
//! later leader of that, and a finalizer keeps the PersistentVolume for as long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::{Cache, Key};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};

use super::plan::{Plan, UNMOUNT_MAX_MS, View, Wanted, reported};
use super::{is_shared, iscsi};
use crate::index::Index;
use crate::storage::{annotate, annotation, is_terminating, name, uid};

/// Annotation of a PersistentVolume with the Node that may write to it, as `NAME/UID`.
const HOLDER: &str = "engenho.io/attached-to";
/// Finalizer of a held PersistentVolume.
const FINALIZER: &str = "engenho.io/attached";

/// Returns the name and UID of the Node that holds a volume.
pub(super) fn holder(volume: &PersistentVolume) -> Option<(&str, &str)> {
    annotation(&volume.metadata, HOLDER)?.split_once('/')
}

fn has_finalizer(volume: &PersistentVolume) -> bool {
    volume.metadata.finalizers.iter().flatten().any(|it| it == FINALIZER)
}

/// Returns the name of the node whose plan releases a volume. It is empty if an edit has left only the finalizer.
pub(super) fn releaser(volume: &PersistentVolume) -> Option<&str> {
    let node = holder(volume).map(|(node, _)| node);
    node.or_else(|| has_finalizer(volume).then_some(""))
}

/// The held PersistentVolumes, by the name of their Node and by their unique name.
#[derive(Default)]
pub(super) struct Holds {
    by_node: Index<String>,
    by_lun: Index<String>,
}

impl Holds {
    pub(super) fn follow(cache: &Cache) -> Arc<Self> {
        let holds = Arc::new(Self::default());
        let index = holds.clone();
        cache.subscribe::<PersistentVolume>(move |change, _| {
            let before = change.before.as_deref();
            let after = change.after.as_deref();
            let node = |volume: Option<&PersistentVolume>| volume.and_then(releaser).map(str::to_owned);
            index.by_node.change(&change.key, node(before), node(after));
            let lun =
                |volume: Option<&PersistentVolume>| volume.filter(|it| holder(it).is_some()).and_then(iscsi::unique);
            index.by_lun.change(&change.key, lun(before), lun(after));
        });
        holds
    }

    /// Returns whether a deleted Node holds the LUN with this unique name.
    pub(super) fn is_abandoned(&self, unique: &str, cache: &Cache) -> bool {
        let is_gone = |(node, id): (&str, &str)| {
            let node = cache.get::<Node>(&Key::new("", node));
            node.is_none_or(|node| uid(&node.metadata) != id)
        };
        let keys = self.by_lun.at(&unique.to_owned());
        let mut volumes = keys.iter().filter_map(|key| cache.get::<PersistentVolume>(key));
        volumes.any(|volume| holder(&volume).is_some_and(is_gone))
    }

    /// Adds the holds to take and to release to a node's plan, which already has its `volumesAttached`.
    pub(super) fn plan(
        &self,
        view: &View<'_>,
        wanted: &BTreeMap<String, Wanted>,
        cache: &Cache,
        now: u64,
        plan: &mut Plan,
    ) {
        let before = view.node.map(reported).unwrap_or_default();
        let after = plan.attached.as_deref().unwrap_or(before);
        let after: BTreeSet<String> = after.iter().map(|volume| volume.name.clone()).collect();
        let own = view.node.map(|node| (name(&node.metadata), uid(&node.metadata)));
        for (unique, wanted) in wanted.iter().filter(|(unique, _)| after.contains(*unique)) {
            let volume = cache.get::<PersistentVolume>(&Key::new("", &wanted.volume));
            let (Some(volume), Some((node, id))) = (volume, own) else {
                continue;
            };
            // Nodes that have a volume from the time when it was shared must not take turns.
            let is_new = before.iter().all(|attached| attached.name != *unique);
            if !is_shared(&volume) && holder(&volume).is_none_or(|other| is_new && other != (node, id)) {
                let mut volume = (*volume).clone();
                annotate(&mut volume.metadata, HOLDER, &format!("{node}/{id}"));
                // The API server refuses new finalizers during a deletion.
                if !has_finalizer(&volume) && !is_terminating(&volume.metadata) {
                    let finalizers = volume.metadata.finalizers.get_or_insert_default();
                    finalizers.push(FINALIZER.to_owned());
                }
                plan.hold.push(volume);
            }
        }
        let keys = self.by_node.at(&view.node_name.to_owned());
        for volume in keys.iter().filter_map(|key| cache.get::<PersistentVolume>(key)) {
            let is_held = if holder(&volume) == own {
                iscsi::unique(&volume).is_some_and(|unique| after.contains(&unique))
            } else {
                let timer = format!("{HOLDER}/{}", name(&volume.metadata));
                let since = view.unwanted_since.get(&timer).copied().unwrap_or(now);
                plan.unwanted_since.insert(timer, since);
                plan.again_within(iscsi::WAIT_MS);
                now.saturating_sub(since) < UNMOUNT_MAX_MS
            };
            if !is_held {
                let mut volume = (*volume).clone();
                volume.metadata.annotations.get_or_insert_default().remove(HOLDER);
                let finalizers = volume.metadata.finalizers.get_or_insert_default();
                finalizers.retain(|it| it != FINALIZER);
                plan.release.push(volume);
            }
        }
    }
}
