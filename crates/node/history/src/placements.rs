//! The nodes to which pods were bound, from the store and from the history of their deletions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Identity, Status};
use serde_json::Value;

use crate::History;
use crate::log::View;
use crate::read::{Loader, blocking, scan, unreadable};
use crate::segment::{Op, Owner};

/// The annotation of a mirror pod with the UID under which its kubelet runs it.
const STATIC_UID: &str = "kubernetes.io/config.hash";

/// A pod on a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placement {
    /// The pod's name.
    pub name: String,
    /// The UID that its kubelet knows.
    pub uid: String,
    /// The node.
    pub node: String,
}

/// The result of [`History::confirm`].
#[derive(Debug, Default)]
pub struct Confirmed {
    /// The placements that the API has had, each with its pod's `creationTimestamp`.
    pub created: BTreeMap<Placement, String>,
    /// Time since which no deleted pod is missing, in Unix milliseconds; `None` without a history.
    pub complete_since_ms: Option<u64>,
}

impl Confirmed {
    /// Moves the placement of a pod out of `open`, if it is there.
    fn add(&mut self, open: &mut BTreeSet<Placement>, pod: &Value) {
        let metadata = &pod["metadata"];
        for uid in [&metadata["uid"], &metadata["annotations"][STATIC_UID]]
            .into_iter()
            .filter_map(Value::as_str)
        {
            let placement = Placement {
                name: text(&metadata["name"]).to_owned(),
                uid: uid.to_owned(),
                node: text(&pod["spec"]["nodeName"]).to_owned(),
            };
            if open.remove(&placement) {
                self.created
                    .insert(placement, text(&metadata["creationTimestamp"]).to_owned());
            }
        }
    }

    /// Searches the deletions of pods, newest first, until none is open. Blocks.
    fn search(
        &mut self,
        mut open: BTreeSet<Placement>,
        namespace: &str,
        view: &View,
        mut loader: Loader,
    ) -> Result<(), Status> {
        let is_wanted = |owner: &Owner| !owner.is_event && *owner.namespace == *namespace;
        for segment in view.segments.iter().rev() {
            if open.is_empty() {
                break;
            }
            let keys = keys(namespace, &open);
            let mut removals = Vec::new();
            scan(segment, is_wanted, |row, place| {
                if row.op == Op::Remove && keys.contains(&row.key) {
                    removals.push((row, place));
                }
            })?;
            for (row, place) in removals {
                let values = loader.values(&place)?;
                let [pod, _] = loader.objects(&row, &values).unwrap_or_default();
                self.add(&mut open, &pod);
            }
        }
        Ok(())
    }
}

fn keys(namespace: &str, placements: &BTreeSet<Placement>) -> BTreeSet<String> {
    let key = |placement: &Placement| storage_key::namespaced(storage_key::PODS, namespace, &placement.name);
    placements.iter().map(key).collect()
}

impl History {
    /// Looks up the placements that nodes claim for pods of a namespace. The work counts against `user`, whose rights
    /// the caller checks.
    ///
    /// # Errors
    /// 503 if the history cannot be read.
    pub async fn confirm(
        &self,
        server: &Loopback,
        user: &Identity,
        namespace: &str,
        mut open: BTreeSet<Placement>,
    ) -> Result<Confirmed, Status> {
        let mut confirmed = Confirmed::default();
        // The store comes first, so that a pod that is deleted meanwhile is in the history.
        for key in keys(namespace, &open) {
            confirmed.add(&mut open, &server.get(&key)?.unwrap_or_default());
        }
        let recorder = self
            .recorder()
            .filter(|_| !open.is_empty() && self.unavailable().is_none());
        let Some(recorder) = recorder else {
            return Ok(confirmed);
        };
        let permit = Arc::new(self.readers.acquire(server.tenant_of(user).await).await);
        let view = recorder.view().await.map_err(unreadable)?;
        let complete = view.complete(|owner| owner == namespace, server.now_unix_ms());
        confirmed.complete_since_ms = complete.map(|mark| mark.since_ms);
        let loader = Loader::new(server.storage().clone());
        let namespace = namespace.to_owned();
        let search = move || confirmed.search(open, &namespace, &view, loader).map(|()| confirmed);
        blocking(&permit, search).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_confirms_only_its_own_name_uid_and_node() {
        let metadata = json!({"name": "web", "uid": "u", "annotations": {STATIC_UID: "static"}});
        let pod = json!({"metadata": metadata, "spec": {"nodeName": "n1"}});
        for (name, uid, node, is_true) in [
            ("web", "u", "n1", true),
            ("web", "static", "n1", true),
            ("web", "u", "n2", false),
            ("web", "other", "n1", false),
            ("db", "u", "n1", false),
        ] {
            let placement = Placement {
                name: name.to_owned(),
                uid: uid.to_owned(),
                node: node.to_owned(),
            };
            let mut confirmed = Confirmed::default();
            confirmed.add(&mut BTreeSet::from([placement.clone()]), &pod);
            assert_eq!(confirmed.created.contains_key(&placement), is_true, "{placement:?}");
        }
    }
}
