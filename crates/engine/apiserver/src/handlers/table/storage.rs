//! Table printers of `storage.k8s.io`.

use engenho_apimachinery::json::count;
use engenho_features::KubernetesVersion;
use serde_json::Value;

use super::Row;
use super::format::{column, or_none, or_unset, texts};
use crate::base::object;
use crate::context::Context;
use crate::protocol::status::Status;
use crate::storage::parse_stored;

const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// Returns the name of the only StorageClass to show as the default, if the request is for that kind. Before 1.37, each
/// class with the annotation is shown so.
pub(super) fn effective_default(context: &Context) -> Result<Option<String>, Status> {
    let resource = &context.resource;
    let is_class = &*resource.group == "storage.k8s.io" && &*resource.plural == "storageclasses";
    if !is_class || context.features().version() < KubernetesVersion::V1_37 {
        return Ok(None);
    }
    let storage = context.storage();
    let mut classes = Vec::new();
    for kv in storage.list(&resource.storage_prefix())?.kvs {
        classes.extend(storage.open(&kv).and_then(|stored| parse_stored(&stored.bytes)).ok());
    }
    let class = engenho_admission::default_storage_class(classes);
    Ok(class.map(|class| object::name(&class).to_owned()))
}

pub(super) fn storage_class(row: &Row<'_>) -> Vec<Value> {
    let default = match row.default_class {
        Some(name) => name == object::name(row.object),
        None => object::annotation(row.object, DEFAULT_CLASS) == Some("true"),
    };
    let shown = if default {
        format!("{} (default)", object::name(row.object)).into()
    } else {
        row.name()
    };
    vec![
        shown,
        row.text("provisioner").into(),
        or(row, "reclaimPolicy", "Delete"),
        or(row, "volumeBindingMode", "Immediate"),
        flag(row, "allowVolumeExpansion", false),
        row.age(),
    ]
}

pub(super) fn csi_driver(row: &Row<'_>) -> Vec<Value> {
    vec![
        row.name(),
        flag(row, "spec.attachRequired", true),
        flag(row, "spec.podInfoOnMount", false),
        flag(row, "spec.storageCapacity", false),
        or_unset(&column(row.at("spec.tokenRequests"), "audience", ",")),
        flag(row, "spec.requiresRepublish", false),
        or_none(&texts(row.at("spec.volumeLifecycleModes")).join(",")),
        row.age(),
    ]
}

pub(super) fn csi_node(row: &Row<'_>) -> Vec<Value> {
    vec![row.name(), count(row.at("spec.drivers")).into(), row.age()]
}

pub(super) fn volume_attachment(row: &Row<'_>) -> Vec<Value> {
    vec![
        row.name(),
        row.text("spec.attacher").into(),
        row.text("spec.source.persistentVolumeName").into(),
        row.text("spec.nodeName").into(),
        flag(row, "status.attached", false),
        row.age(),
    ]
}

pub(super) fn attributes_class(row: &Row<'_>) -> Vec<Value> {
    vec![row.name(), row.text("driverName").into(), row.age()]
}

fn flag(row: &Row<'_>, path: &str, otherwise: bool) -> Value {
    row.at(path).as_bool().unwrap_or(otherwise).into()
}

fn or(row: &Row<'_>, path: &str, otherwise: &str) -> Value {
    match row.text(path) {
        "" => otherwise.into(),
        text => text.into(),
    }
}

pub(super) fn version_migration(row: &Row<'_>) -> Vec<Value> {
    let resource = match (row.text("spec.resource.resource"), row.text("spec.resource.group")) {
        (resource, "") => resource.to_owned(),
        (resource, group) => format!("{resource}.{group}"),
    };
    let conditions = row.at("status.conditions").as_array().into_iter().flatten();
    let status = conditions
        .filter(|condition| condition["status"] == "True")
        .filter_map(|condition| condition["type"].as_str())
        .rfind(|kind| matches!(*kind, "Running" | "Failed" | "Succeeded"));
    vec![row.name(), resource.into(), status.unwrap_or("Unknown").into()]
}
