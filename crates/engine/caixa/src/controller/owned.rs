//! Creates, repairs and deletes the objects of a plan.
//!
//! A spec is replaced as a whole, because server-side apply would keep the fields that others have added.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{fields, text};
use engenho_apimachinery::storage_key;
use engenho_apiserver::object;
use engenho_controller_runtime::{Client, ControlError, Delete, Propagation};
use serde_json::{Value, json};

use crate::plan::spec::Caixa;
use crate::plan::summary::SPEC_HASH;
use crate::plan::{Namespace, OwnedKind, Plan, REVISION, hash, is_deleting};

/// A hash of the planned and the stored spec of each object that was last seen in sync. The two differ by defaults.
pub(crate) type InSync = BTreeMap<(OwnedKind, String), String>;

pub(crate) struct Writer<'a> {
    pub client: &'a Client,
    pub namespace: &'a Namespace,
    pub in_sync: InSync,
}

impl Writer<'_> {
    /// Returns whether an object has changed, which makes the plan's status stale. A failure does not stop other writes.
    pub(crate) async fn apply(&mut self, owner: &Caixa, plan: &Plan) -> Result<bool, ControlError> {
        let mut results = Vec::new();
        for (kind, wanted) in &plan.objects {
            results.push(self.sync(owner, *kind, wanted).await);
        }
        let planned: BTreeSet<_> = plan
            .objects
            .iter()
            .map(|(kind, wanted)| (*kind, object::name(wanted)))
            .collect();
        for ((kind, name), live) in self.namespace.all_owned(owner) {
            if !is_deleting(live)
                && plan.kept.as_ref().is_some_and(|kept| !kept.contains(name))
                && !planned.contains(&(*kind, name))
            {
                results.push(
                    self.client
                        .delete(&format!("{}/{name}", kind.path(owner.namespace())), object::uid(live))
                        .await
                        .map(|()| true),
                );
            }
        }
        results
            .into_iter()
            .try_fold(false, |has_changed, result| Ok(result? || has_changed))
    }

    async fn sync(&mut self, owner: &Caixa, kind: OwnedKind, wanted: &Value) -> Result<bool, ControlError> {
        let (name, collection) = (object::name(wanted), kind.path(owner.namespace()));
        let (live, path, key) = (
            self.namespace.owned(owner, kind, name),
            format!("{collection}/{name}"),
            (kind, name.to_owned()),
        );
        let fingerprint = |stored_hash: &str| hash(&json!([wanted["spec"], stored_hash]));
        let written = match kind {
            _ if live.is_null() => self.client.create(&collection, wanted).await?,
            _ if is_deleting(live) => return Ok(true),
            // The old run ends before the new one begins.
            OwnedKind::Job
                if live["metadata"]["annotations"][REVISION] != wanted["metadata"]["annotations"][REVISION] =>
            {
                let how = Delete {
                    uid: Some(object::uid(live)),
                    propagation: Some(Propagation::Foreground),
                    ..Delete::default()
                };
                return self.client.delete_how(&path, &how).await.map(|()| true);
            }
            OwnedKind::Job | OwnedKind::Pod => return Ok(false),
            _ if self.in_sync.get(&key) == Some(&fingerprint(text(&live[SPEC_HASH]))) => return Ok(false),
            _ => {
                let mut repaired = wanted.clone();
                let key =
                    storage_key::below_root(&[OwnedKind::ALL[kind as usize].2, owner.namespace(), name].join("/"));
                let Some((_, mut whole)) = self.client.stored_at(key.as_bytes())? else {
                    return Ok(true);
                };
                repaired["metadata"] = whole["metadata"].take();
                // The plan was made for the version in the summary.
                repaired["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
                for (label, value) in fields(&wanted["metadata"]["labels"]) {
                    repaired["metadata"]["labels"][label] = value.clone();
                }
                self.client.replace(&path, &repaired).await?
            }
        };
        self.in_sync.insert(key, fingerprint(&hash(&written["spec"])));
        Ok(object::resource_version(&written) != object::resource_version(live))
    }
}
