//! Annotations that a Deployment sets on its ReplicaSets: revision, desired replicas and maximum replicas. `kubectl
//! rollout history` and `rollout undo` read them.

use engenho_apimachinery::selector::Labels;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};

/// Revision number, on ReplicaSets and on the Deployment.
pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";
/// Earlier revision numbers of a ReplicaSet that was rolled back to.
const HISTORY: &str = "deployment.kubernetes.io/revision-history";
const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
const MAX: &str = "deployment.kubernetes.io/max-replicas";
/// Annotations that are not copied from the Deployment to its ReplicaSet.
const OWN: [&str; 7] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    HISTORY,
    DESIRED,
    MAX,
    "deployment.kubernetes.io/replicas-before-scale",
    "deprecated.deployment.rollback.to",
];
/// Maximum length of the revision history annotation in bytes.
const HISTORY_BYTES_MAX: usize = 2000;

fn note<'s>(set: &'s ReplicaSet, key: &str) -> Option<&'s str> {
    let annotations = set.metadata.annotations.as_ref()?;
    annotations.get(key).map(String::as_str)
}

/// Returns a ReplicaSet's revision, or 0 if it has none.
pub(super) fn revision(set: &ReplicaSet) -> i64 {
    note(set, REVISION).and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn size(set: &ReplicaSet, key: &str) -> Option<i32> {
    note(set, key)?.parse().ok().filter(|size| *size >= 0)
}

/// Returns the Deployment's desired replicas when it last scaled this ReplicaSet.
pub(super) fn desired(set: &ReplicaSet) -> Option<i32> {
    size(set, DESIRED)
}

/// Returns the Deployment's replicas plus surge when it last scaled this ReplicaSet.
pub(super) fn max(set: &ReplicaSet) -> Option<i32> {
    size(set, MAX)
}

/// Returns whether both replica annotations have these values.
pub(super) fn has_sizes(set: &ReplicaSet, desired_now: i32, max_now: i32) -> bool {
    desired(set) == Some(desired_now) && max(set) == Some(max_now)
}

/// Sets both replica annotations.
pub(super) fn set_sizes(set: &mut ReplicaSet, desired: i32, max: i32) {
    let annotations = set.metadata.annotations.get_or_insert_default();
    annotations.insert(DESIRED.to_owned(), desired.to_string());
    annotations.insert(MAX.to_owned(), max.to_string());
}

/// Returns the annotations of the new ReplicaSet: the Deployment's, and a revision of at least `revision`. Returns
/// `None` if they are up to date.
pub(super) fn newest(deployment: &Deployment, set: &ReplicaSet, revision: i64) -> Option<Labels> {
    let before = set.metadata.annotations.clone().unwrap_or_default();
    let mut now = before.clone();
    let given = deployment.metadata.annotations.iter().flatten();
    let shared = given.filter(|(key, _)| !OWN.contains(&key.as_str()));
    now.extend(shared.map(|(key, value)| (key.clone(), value.clone())));
    // An unparseable revision is left unchanged.
    let had = before.get(REVISION).map(|text| text.parse::<i64>());
    match had {
        Some(Ok(had)) if had < revision => {
            now.insert(REVISION.to_owned(), revision.to_string());
            let mut history: Vec<&str> = before
                .get(HISTORY)
                .map(|text| text.split(',').collect())
                .unwrap_or_default();
            history.retain(|number| !number.is_empty());
            let had = had.to_string();
            history.push(&had);
            while history.len() > 1 && history.iter().map(|number| number.len() + 1).sum::<usize>() > HISTORY_BYTES_MAX
            {
                history.remove(0);
            }
            now.insert(HISTORY.to_owned(), history.join(","));
        }
        None => drop(now.insert(REVISION.to_owned(), revision.to_string())),
        _ => {}
    }
    (now != before).then_some(now)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::replicas::samples::set;

    #[test]
    fn the_newest_replicaset_gets_a_revision_and_keeps_its_old_ones() {
        let deployment: Deployment = serde_json::from_value(json!({
            "metadata": {"annotations": {"kubernetes.io/change-cause": "new", REVISION: "9", DESIRED: "9"}},
        }))
        .unwrap();
        let mut set = set("a", 1);
        let first = newest(&deployment, &set, 1).unwrap();
        assert_eq!(first[REVISION], "1");
        assert_eq!(first["kubernetes.io/change-cause"], "new");
        assert_eq!(first.len(), 2);

        set.metadata.annotations = Some(first);
        assert_eq!(newest(&deployment, &set, 1), None);
        for (revision, history) in [(3, "1"), (5, "1,3")] {
            let again = newest(&deployment, &set, revision).unwrap();
            assert_eq!(
                (again[REVISION].as_str(), again[HISTORY].as_str()),
                (revision.to_string().as_str(), history)
            );
            set.metadata.annotations = Some(again);
        }
        assert_eq!(newest(&deployment, &set, 2), None, "a revision never falls");
    }
}
