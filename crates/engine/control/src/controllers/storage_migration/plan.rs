//! Decisions of the storage version migrator: whose turn it is, and the status of migrations and their CRDs.

use std::collections::BTreeMap;

use engenho_apimachinery::json::{self, items, set_condition, text};
use engenho_crd::conditions::{find, is_true};
use serde_json::{Value, json};

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
/// The condition of a CRD whose objects are being migrated.
const MIGRATING: &str = "StorageMigrating";
const IN_PROGRESS: &str = "MigrationRunning";

/// Returns the group and the plural name of the resource to migrate.
pub(super) fn resource(migration: &Value) -> (&str, &str) {
    let resource = &migration["spec"]["resource"];
    (text(&resource["group"]), text(&resource["resource"]))
}

/// Returns the revision after which objects were written in their current storage version, once the migration runs.
pub(super) fn checkpoint(migration: &Value) -> Option<u64> {
    let version = text(&migration["status"]["resourceVersion"]);
    (is_true(migration, RUNNING) && !version.is_empty()).then(|| version.parse().unwrap_or(u64::MAX))
}

/// Returns whether a migration has its result. A user cancels one by giving it the condition `Failed`.
pub(super) fn has_result(migration: &Value) -> bool {
    is_true(migration, SUCCEEDED) || is_true(migration, FAILED)
}

/// Returns one migration for each resource: the one that runs, or else the oldest that waits. `all` is sorted by name.
pub(super) fn active(all: &[Value]) -> Vec<&Value> {
    fn rank(migration: &Value) -> (bool, &str) {
        (
            !is_true(migration, RUNNING),
            text(&migration["metadata"]["creationTimestamp"]),
        )
    }
    let mut first: BTreeMap<(&str, &str), &Value> = BTreeMap::new();
    for migration in all.iter().filter(|one| is_true(one, RUNNING) || !has_result(one)) {
        let chosen = first.entry(resource(migration)).or_insert(migration);
        if rank(migration) < rank(chosen) {
            *chosen = migration;
        }
    }
    first.into_values().collect()
}

fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({"type": kind, "status": status, "reason": reason, "message": message})
}

/// Returns the migration as running, with `detail` appended to its message. It gets `revision` as its checkpoint,
/// unless it has one.
pub(super) fn running(migration: &Value, revision: u64, detail: &str, now: &str) -> Value {
    let mut migration = migration.clone();
    let message = format!("The migration is running{detail}");
    set_condition(&mut migration, condition(RUNNING, "True", IN_PROGRESS, &message), now);
    if text(&migration["status"]["resourceVersion"]).is_empty() {
        json::set(&mut migration["status"], "resourceVersion", revision.to_string());
    }
    migration
}

/// Returns the migration as ended, with the message of its failure if any. An existing result is kept.
pub(super) fn ended(migration: &Value, failure: Option<&str>, now: &str) -> Value {
    let mut migration = migration.clone();
    let completed = "Migration completed";
    if !has_result(&migration) {
        let result = match failure {
            None => condition(SUCCEEDED, "True", "StorageVersionMigrationSucceeded", completed),
            Some(message) => condition(FAILED, "True", "StorageVersionMigrationFailed", message),
        };
        set_condition(&mut migration, result, now);
    }
    set_condition(
        &mut migration,
        condition(RUNNING, "False", "MigrationCompleted", completed),
        now,
    );
    migration
}

/// Returns the merge patch of a CRD's status that sets its condition, with the current generation.
fn crd_patch(crd: &Value, mut condition: Value, now: &str) -> Value {
    condition["observedGeneration"] = crd["metadata"]["generation"].clone();
    let mut patch = json!({
        "metadata": {"resourceVersion": crd["metadata"]["resourceVersion"]},
        "status": {"conditions": crd["status"]["conditions"]},
    });
    set_condition(&mut patch, condition, now);
    patch
}

/// Returns the status patch that marks a CRD before its objects are migrated.
pub(super) fn crd_started(crd: &Value, migration: &Value, now: &str) -> Value {
    let message = format!("Migration {} is running", text(&migration["metadata"]["name"]));
    crd_patch(crd, condition(MIGRATING, "True", IN_PROGRESS, &message), now)
}

/// Returns the status patch of a marked CRD after its migration.
///
/// `storedVersions` tells which versions may be removed, so it shrinks only if every object was migrated and the spec
/// has not changed since the start. Upstream also shrinks it after a failure.
pub(super) fn crd_ended(crd: &Value, has_succeeded: bool, now: &str) -> Option<Value> {
    let mark = find(crd, MIGRATING).filter(|mark| mark["status"] == "True")?;
    let storage = items(&crd["spec"]["versions"])
        .iter()
        .find(|version| version["storage"] == true)
        .filter(|_| has_succeeded && mark["observedGeneration"] == crd["metadata"]["generation"]);
    let (reason, message) = match (has_succeeded, storage) {
        (false, _) => ("MigrationFailed", "The migration has failed"),
        (true, Some(_)) => (
            "MigrationSucceeded",
            "The migration has succeeded and the stored versions have been updated",
        ),
        (true, None) => (
            "MigrationSucceeded",
            "The migration has succeeded but the stored versions have not been updated due to a generation mismatch",
        ),
    };
    let mut patch = crd_patch(crd, condition(MIGRATING, "False", reason, message), now);
    if let Some(version) = storage {
        patch["status"]["storedVersions"] = json!([version["name"]]);
    }
    Some(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_migration_of_each_resource_is_active() {
        let migration = |name: &str, plural: &str, created: &str| json!({"metadata": {"name": name, "creationTimestamp": created}, "spec": {"resource": {"resource": plural}}});
        let all = [
            migration("a", "pods", "2"),
            migration("b", "pods", "1"),
            migration("c", "pods", "1"),
            ended(&migration("d", "pods", "0"), None, "now"),
            migration("e", "secrets", "1"),
            running(&migration("f", "secrets", "2"), 7, "", "now"),
        ];
        let names = active(&all).into_iter().map(|one| text(&one["metadata"]["name"]));
        assert_eq!(Vec::from_iter(names), ["b", "f"]);
        assert_eq!(checkpoint(&running(&all[5], 9, "", "now")), Some(7));
    }

    #[test]
    fn stored_versions_shrink_only_after_a_success_with_the_same_spec() {
        let versions = json!([{"name": "v1", "storage": false}, {"name": "v2", "storage": true}]);
        let mut crd = json!({"metadata": {"generation": 2}, "spec": {"versions": versions}});
        assert_eq!(crd_ended(&crd, true, "now"), None);
        crd["status"] = crd_started(&crd, &json!({}), "now")["status"].take();
        let stored = |crd: &Value, has_succeeded| {
            crd_ended(crd, has_succeeded, "now").unwrap()["status"]["storedVersions"].clone()
        };
        assert_eq!(stored(&crd, true), json!(["v2"]));
        assert_eq!(stored(&crd, false), Value::Null);
        crd["metadata"]["generation"] = 3.into();
        assert_eq!(stored(&crd, true), Value::Null);
    }
}
