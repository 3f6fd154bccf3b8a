//! Construction, lookup and pruning of ControllerRevisions.

use std::sync::Arc;

use engenho_apimachinery::selector::Labels;
use foundation::ordered::Order;
use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use serde_json::{Value, json};

use crate::hash;

/// Maximum length in bytes of a revision's name before the hash.
const NAME_BYTES_MAX: usize = 223;

/// The workload fields from which a revision is built.
pub(crate) struct Owner<'o> {
    /// Metadata of the StatefulSet or DaemonSet.
    pub metadata: &'o ObjectMeta,
    /// The current Pod template.
    pub template: &'o PodTemplateSpec,
    /// `status.collisionCount`
    pub collisions: i32,
    /// The revision label that holds the hash.
    pub hash_label: &'static str,
}

impl Owner<'_> {
    /// Builds a revision of the current template.
    pub(crate) fn revision(&self, number: i64, owner: OwnerReference) -> ControllerRevision {
        let hash = hash::of(self.template, self.collisions);
        let labels = self
            .template
            .metadata
            .as_ref()
            .and_then(|metadata| metadata.labels.clone());
        let mut labels: Labels = labels.unwrap_or_default();
        labels.insert(self.hash_label.to_owned(), hash.clone());
        let mut name = self.metadata.name.clone().unwrap_or_default();
        name.truncate(NAME_BYTES_MAX);
        ControllerRevision {
            metadata: ObjectMeta {
                name: Some(format!("{name}-{hash}")),
                namespace: self.metadata.namespace.clone(),
                labels: Some(labels),
                annotations: self.metadata.annotations.clone(),
                owner_references: Some(vec![owner]),
                ..ObjectMeta::default()
            },
            data: RawExtension(patch(self.template)),
            revision: Some(number),
        }
    }
}

/// Builds the strategic merge patch that restores a template. kubectl applies it to undo a rollout.
fn patch(template: &PodTemplateSpec) -> Value {
    let mut template = serde_json::to_value(template).unwrap_or_default();
    template["$patch"] = "replace".into();
    json!({"spec": {"template": template}})
}

/// Decodes the template of a revision, or returns `None` if it has no valid one.
pub(crate) fn template(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let mut template = revision.data.0.pointer("/spec/template")?.clone();
    template.as_object_mut()?.remove("$patch");
    engenho_client::typed::from_value(template, "io.k8s.api.core.v1.PodTemplateSpec").ok()
}

/// The action for the current template's revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    /// The revision at this index is already the newest.
    Keep(usize),
    /// The earlier revision at this index becomes the newest, with this number.
    Renumber(usize, i64),
    /// Create a revision with this number.
    Create(i64),
}

/// Looks up the revision of a template.
pub(crate) fn choose(revisions: &[Arc<ControllerRevision>], present: &PodTemplateSpec) -> Choice {
    let is_present = |revision: &ControllerRevision| template(revision).as_ref() == Some(present);
    let (mut same, mut newest_other) = (None, 0);
    for (index, revision) in revisions.iter().enumerate() {
        let own = revision.revision.unwrap_or(0);
        if !is_present(revision) {
            newest_other = newest_other.max(own);
        } else if same.is_none_or(|(_, number)| number <= own) {
            same = Some((index, own));
        }
    }
    match same {
        Some((index, number)) if number > newest_other => Choice::Keep(index),
        Some((index, _)) => Choice::Renumber(index, newest_other + 1),
        None => Choice::Create(newest_other + 1),
    }
}

/// Returns the oldest unused revisions beyond `limit`, which defaults to 10.
pub(crate) fn surplus(
    revisions: &[Arc<ControllerRevision>],
    is_live: impl Fn(&ControllerRevision) -> bool,
    limit: Option<i32>,
) -> Vec<Arc<ControllerRevision>> {
    let mut unused: Vec<_> = revisions
        .iter()
        .filter(|revision| !is_live(revision))
        .cloned()
        .collect();
    let limit = usize::try_from(limit.unwrap_or(10)).unwrap_or(usize::MAX);
    unused.order_by_key(|revision| revision.revision);
    unused.truncate(unused.len().saturating_sub(limit));
    unused
}

#[cfg(test)]
mod tests {
    use engenho_controller_testing::samples;
    use k8s_openapi::api::apps::v1::DaemonSet;

    use super::*;

    fn of(image: &str) -> PodTemplateSpec {
        let spec = json!({"containers": [{"name": "a", "image": image}]});
        serde_json::from_value(json!({"metadata": {"labels": {"app": "db"}}, "spec": spec})).unwrap()
    }

    fn revisions(text: &str) -> Vec<Arc<ControllerRevision>> {
        let metadata = ObjectMeta {
            name: Some("db".to_owned()),
            ..ObjectMeta::default()
        };
        let read = |image: (usize, &str)| {
            let template = of(image.1);
            let owner = Owner {
                metadata: &metadata,
                template: &template,
                collisions: 0,
                hash_label: "hash",
            };
            Arc::new(owner.revision(image.0 as i64 + 1, OwnerReference::default()))
        };
        text.split_whitespace().enumerate().map(read).collect()
    }

    #[test]
    fn the_present_template_is_the_newest_revision() {
        let table = [
            ("", "a", Choice::Create(1)),
            ("a", "a", Choice::Keep(0)),
            ("a b", "c", Choice::Create(3)),
            ("a b c", "a", Choice::Renumber(0, 4)),
            ("a b c", "c", Choice::Keep(2)),
        ];
        for (had, present, expected) in table {
            assert_eq!(choose(&revisions(had), &of(present)), expected, "{present} after {had}");
        }
    }

    #[test]
    fn a_revision_holds_a_patch_that_replaces_the_template() {
        let revision = &revisions("a")[0];
        assert_eq!(revision.data.0["spec"]["template"]["$patch"], "replace");
        assert_eq!(template(revision), Some(of("a")));
        let labels = revision.metadata.labels.as_ref().unwrap();
        assert_eq!(
            revision.metadata.name.as_deref(),
            Some(format!("db-{}", labels["hash"]).as_str())
        );
        assert_eq!(labels["app"], "db");
    }

    #[test]
    fn oldest_unused_revisions_are_pruned() {
        let all = revisions("a b c d e");
        let is_live = |revision: &ControllerRevision| matches!(revision.revision, Some(1 | 5));
        let gone = |limit| -> Vec<i64> {
            surplus(&all, is_live, limit)
                .iter()
                .map(|revision| revision.revision.unwrap())
                .collect()
        };
        assert_eq!(gone(Some(1)), [2, 3]);
        assert_eq!(gone(Some(0)), [2, 3, 4]);
        assert_eq!(gone(None), [0; 0]);
    }

    /// A stored revision that no longer matched its template after an upgrade would restart every Pod.
    #[test]
    fn revisions_keep_fields_of_every_known_version() {
        for (json, set) in samples::<DaemonSet>() {
            let present = set.spec.template;
            let mut data = json!({"spec": {"template": json["spec"]["template"]}});
            data["spec"]["template"]["$patch"] = "replace".into();
            assert_eq!(patch(&present), data);
            let stored = ControllerRevision {
                data: RawExtension(data),
                revision: Some(1),
                ..ControllerRevision::default()
            };
            assert_eq!(choose(&[Arc::new(stored)], &present), Choice::Keep(0));
        }
    }
}
