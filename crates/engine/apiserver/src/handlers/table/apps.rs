//! Table printers of the `apps` group.

use serde_json::Value;

use super::Row;
use super::format::{containers, labels, selector};

pub(super) fn deployment(row: &Row<'_>) -> Vec<Value> {
    let [names, images] = containers(row.at("spec.template.spec"));
    vec![
        row.name(),
        ready(row),
        row.int("status.updatedReplicas").into(),
        row.int("status.availableReplicas").into(),
        row.age(),
        names,
        images,
        selector(row.at("spec.selector")),
    ]
}

pub(super) fn replica_set(row: &Row<'_>) -> Vec<Value> {
    let [names, images] = containers(row.at("spec.template.spec"));
    vec![
        row.name(),
        row.int("spec.replicas").into(),
        row.int("status.replicas").into(),
        row.int("status.readyReplicas").into(),
        row.age(),
        names,
        images,
        selector(row.at("spec.selector")),
    ]
}

pub(super) fn stateful_set(row: &Row<'_>) -> Vec<Value> {
    let [names, images] = containers(row.at("spec.template.spec"));
    vec![row.name(), ready(row), row.age(), names, images]
}

pub(super) fn daemon_set(row: &Row<'_>) -> Vec<Value> {
    let [names, images] = containers(row.at("spec.template.spec"));
    vec![
        row.name(),
        row.int("status.desiredNumberScheduled").into(),
        row.int("status.currentNumberScheduled").into(),
        row.int("status.numberReady").into(),
        row.int("status.updatedNumberScheduled").into(),
        row.int("status.numberAvailable").into(),
        labels(row.at("spec.template.spec.nodeSelector")),
        row.age(),
        names,
        images,
        selector(row.at("spec.selector")),
    ]
}

pub(super) fn controller_revision(row: &Row<'_>) -> Vec<Value> {
    vec![
        row.name(),
        controller(row).into(),
        row.int("revision").into(),
        row.age(),
    ]
}

fn ready(row: &Row<'_>) -> Value {
    format!("{}/{}", row.int("status.readyReplicas"), row.int("spec.replicas")).into()
}

/// Formats the controller owner reference, such as `deployment.apps/web`.
fn controller(row: &Row<'_>) -> String {
    let owners = row.at("metadata.ownerReferences").as_array().into_iter().flatten();
    let Some(owner) = owners.into_iter().find(|o| o["controller"] == true) else {
        return "<none>".into();
    };
    let kind = owner["kind"].as_str().unwrap_or_default().to_lowercase();
    let name = owner["name"].as_str().unwrap_or_default();
    match owner["apiVersion"].as_str().and_then(|v| v.split_once('/')) {
        Some((group, _)) => format!("{kind}.{group}/{name}"),
        None => format!("{kind}/{name}"),
    }
}
