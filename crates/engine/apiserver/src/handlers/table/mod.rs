//! Server-side printing for `kubectl get`: Table and PartialObjectMetadata responses. The printers are in one file per
//! API group.

mod age;
mod apps;
mod autoscaling;
mod batch;
mod core;
mod encoded;
mod flowcontrol;
mod format;
mod misc;
mod networking;
mod pod;
mod scale;
mod storage;

use std::cell::Cell;

use engenho_apimachinery::json::at;
use engenho_catalog::declarations::{self, Declared};
use engenho_catalog::table::{Column, columns_for_version};
use engenho_catalog::{Resource, declared};
use engenho_features::KubernetesVersion;
use serde_json::{Map, Value, json};

use crate::base::object;
use crate::context::Context;
use crate::protocol::negotiate::Shape;
use crate::protocol::status::Status;

/// Input of a table printer.
pub(crate) struct Row<'a> {
    /// The object.
    pub object: &'a Value,
    /// The served Kubernetes version.
    pub kubernetes: KubernetesVersion,
    /// The result of [`storage::effective_default`].
    default_class: Option<&'a str>,
    /// Current time in Unix milliseconds.
    now_ms: u64,
    /// Counts the cells that depend on the current time.
    relative_times: Cell<usize>,
    /// True if one of them is the age.
    has_age: Cell<bool>,
}

impl<'a> Row<'a> {
    fn new(object: &'a Value, now_ms: u64, kubernetes: KubernetesVersion) -> Self {
        Self {
            object,
            kubernetes,
            default_class: None,
            now_ms,
            relative_times: Cell::new(0),
            has_age: Cell::new(false),
        }
    }

    /// Returns the cells of a built-in kind, one for each column.
    fn cells(&self, resource: &Resource, columns: &[Column]) -> Vec<Value> {
        let printer = declarations::find(PRINTERS, &resource.group, &resource.version, &resource.plural);
        let mut cells = match printer {
            Some(Some(printer)) => printer(self),
            Some(None) | None => generic(columns, self),
        };
        cells.resize(columns.len(), "".into());
        cells
    }

    /// Returns the Name cell.
    pub(crate) fn name(&self) -> Value {
        object::name(self.object).into()
    }

    /// Returns the Age cell.
    pub(crate) fn age(&self) -> Value {
        self.has_age.set(true);
        self.since(object::creation_timestamp(self.object)).into()
    }

    /// Formats the time since a timestamp, or `<unknown>`.
    pub(crate) fn since(&self, timestamp: &str) -> String {
        self.relative_times.update(|count| count + 1);
        age::since(timestamp, self.now_ms)
    }

    /// Returns the field at a dotted path, or null.
    pub(crate) fn at(&self, path: &str) -> &Value {
        at(self.object, path)
    }

    /// Returns the string at a dotted path, or an empty string.
    pub(crate) fn text(&self, path: &str) -> &str {
        self.at(path).as_str().unwrap_or_default()
    }

    /// Returns the integer at a dotted path, or 0.
    pub(crate) fn int(&self, path: &str) -> i64 {
        self.at(path).as_i64().unwrap_or(0)
    }
}

/// Returns an object's cells in column order.
type Printer = fn(&Row<'_>) -> Vec<Value>;

/// The `table` field of each kind's declaration.
const PRINTERS: Declared<Option<Printer>> = declared!(table);

/// The `includeObject` parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Include {
    None,
    Metadata,
    Object,
}

impl Include {
    /// Sets the `object` field of a row.
    fn add(self, object: &Value, version: &str, row: &mut Map<String, Value>) {
        match self {
            Include::None => drop(row.insert("object".into(), Value::Null)),
            Include::Metadata => drop(row.insert("object".into(), metadata_only(object, version))),
            Include::Object => drop(row.insert("object".into(), object.clone())),
        }
    }
}

fn include(context: &Context) -> Result<Include, Status> {
    match context.info.query.get("includeObject") {
        "" | "Metadata" => Ok(Include::Metadata),
        "None" => Ok(Include::None),
        "Object" => Ok(Include::Object),
        other => Err(Status::bad_request(format!(
            "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: must be 'Metadata', 'Object', 'None', or empty"
        ))),
    }
}

pub(crate) use encoded::{RowEncoder, write_metadata_only};
pub(crate) use scale::shape as shape_scale;

/// Converts an object to the negotiated shape; `None` if no conversion is needed.
pub(crate) fn shape_object(context: &Context, object: &Value) -> Result<Option<Value>, Status> {
    match context.output.shape {
        Shape::Object => Ok(None),
        Shape::Table(version) => {
            let meta = json!({"resourceVersion": object::resource_version(object)});
            Ok(Some(table(context, std::slice::from_ref(object), meta, version, true)?))
        }
        Shape::Metadata(version) => Ok(Some(metadata_only(object, version))),
        Shape::MetadataList(_) => Err(wrong_list_shape(context)),
    }
}

/// Converts a list to the negotiated shape.
pub(crate) fn shape_list(context: &Context, objects: &[Value], meta: Value) -> Result<Value, Status> {
    match context.output.shape {
        Shape::Table(version) => table(context, objects, meta, version, true),
        Shape::MetadataList(version) => {
            let items: Vec<Value> = objects.iter().map(|o| metadata_only(o, version)).collect();
            Ok(json!({
                "kind": "PartialObjectMetadataList",
                "apiVersion": format!("meta.k8s.io/{version}"),
                "metadata": meta,
                "items": items,
            }))
        }
        Shape::Metadata(_) => Err(Status::not_acceptable_text(format!(
            "you requested PartialObjectMetadata, but the requested object is a list (*{}List)",
            go_type(context)
        ))),
        Shape::Object => Err(Status::internal("unexpected conversion of a plain list")),
    }
}

/// Converts the object of a watch event to the negotiated shape. Only the first event has column definitions.
pub(crate) fn shape_event(context: &Context, object: &Value, with_columns: bool) -> Result<Option<Value>, Status> {
    match context.output.shape {
        Shape::Object => Ok(None),
        Shape::Table(version) => {
            let meta = json!({"resourceVersion": object::resource_version(object)});
            Ok(Some(table(
                context,
                std::slice::from_ref(object),
                meta,
                version,
                with_columns,
            )?))
        }
        Shape::Metadata(version) => Ok(Some(metadata_only(object, version))),
        Shape::MetadataList(_) => Err(wrong_list_shape(context)),
    }
}

/// Returns the 406 for requesting a single object as a PartialObjectMetadataList.
pub(crate) fn wrong_list_shape(context: &Context) -> Status {
    Status::not_acceptable_text(format!(
        "you requested PartialObjectMetadataList, but the requested object is not a list (*{})",
        go_type(context)
    ))
}

/// Returns the Go type name that upstream's message uses, such as `core.ConfigMap`.
fn go_type(context: &Context) -> String {
    let group = context.resource.group.split('.').next().unwrap_or_default();
    let package = if group.is_empty() { "core" } else { group };
    format!("{package}.{}", context.resource.kind)
}

fn metadata_only(object: &Value, version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": object.get("metadata").cloned().unwrap_or_else(|| json!({})),
    })
}

fn column(column: &Column) -> Value {
    json!({
        "name": column.name,
        "type": column.ty,
        "format": column.format,
        "description": engenho_descriptions::of_column(&column.field),
        "priority": column.priority,
    })
}

/// Builds a Table from column definitions and pairs of object and cells.
pub(crate) fn of_cells(
    context: &Context,
    version: &str,
    columns: Value,
    rows: impl Iterator<Item = (Value, Value)>,
) -> Result<Value, Status> {
    let include = include(context)?;
    let rows = rows.map(|(object, cells)| {
        let mut row = Map::from_iter([("cells".to_owned(), cells)]);
        include.add(&object, version, &mut row);
        Value::Object(row)
    });
    Ok(json!({
        "kind": "Table",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": {},
        "columnDefinitions": columns,
        "rows": rows.collect::<Vec<_>>(),
    }))
}

fn table(
    context: &Context,
    objects: &[Value],
    meta: Value,
    version: &str,
    with_columns: bool,
) -> Result<Value, Status> {
    let include = include(context)?;
    let resource = &context.resource;
    let now_ms = context.server.deps.clock.unix_ms();
    let custom = context.custom_version().map(|(_, version)| version);
    let kubernetes = context.features().version();
    let columns = match custom {
        Some(_) => Vec::new(),
        None => columns_for_version(kubernetes, &resource.group, &resource.version, &resource.plural),
    };
    let default_class = storage::effective_default(context)?;
    let mut rows = Vec::with_capacity(objects.len());
    for object in objects {
        let bookmark = object::name(object).is_empty();
        let mut out = Map::new();
        if !bookmark {
            let cells = match custom {
                Some(version) => engenho_crd::table::cells(&version.columns, object, &|time| age::read(time, now_ms)),
                None => {
                    let mut row = Row::new(object, now_ms, kubernetes);
                    row.default_class = default_class.as_deref();
                    row.cells(resource, &columns)
                }
            };
            out.insert("cells".into(), cells.into());
            if is_pod(resource)
                && let Some(conditions) = pod::conditions(object)
            {
                out.insert("conditions".into(), conditions);
            }
        } else {
            out.insert("cells".into(), Value::Null);
        }
        include.add(object, version, &mut out);
        rows.push(Value::Object(out));
    }
    let definitions = match custom {
        _ if !with_columns => Value::Null,
        Some(version) => engenho_crd::table::definitions(&version.columns),
        None => columns.iter().map(column).collect(),
    };
    Ok(json!({
        "kind": "Table",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": meta,
        "columnDefinitions": definitions,
        "rows": rows,
    }))
}

fn is_pod(resource: &Resource) -> bool {
    resource.group.is_empty() && resource.plural == "pods"
}

/// Default printer: name and creation time.
fn generic(columns: &[Column], row: &Row<'_>) -> Vec<Value> {
    columns
        .iter()
        .map(|column| match &*column.name {
            "Name" => row.name(),
            "Age" => row.age(),
            "Created At" => object::creation_timestamp(row.object).into(),
            _ => "".into(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_that_is_listed_has_a_printer() {
        for ((group, version, plural), printer) in declarations::iter(PRINTERS) {
            let resource = KubernetesVersion::KNOWN
                .iter()
                .find_map(|known| engenho_catalog::Catalog::for_version(*known).resource(group, version, plural))
                .unwrap();
            let is_listed = resource.verbs.contains(engenho_catalog::Verb::List);
            assert_eq!(printer.is_some(), is_listed, "{group}/{version} {plural}");
        }
    }

    /// A row can be cached only if the age is its one cell that depends on the time.
    #[test]
    fn printers_read_the_age_once() {
        let object = json!({"metadata": {"name": "a"}});
        for ((_, _, plural), printer) in declarations::iter(PRINTERS) {
            let row = Row::new(&object, 0, KubernetesVersion::V1_34);
            if let Some(printer) = printer.filter(|_| *plural != "events") {
                assert!(printer(&row).contains(&json!("a")), "{plural}");
                assert_eq!(row.relative_times.get(), usize::from(row.has_age.get()), "{plural}");
            }
        }
    }

    /// The count keeps these rows out of the cache, which refreshes only the Age cell.
    #[test]
    fn relative_times_besides_the_age_are_counted() {
        let time = "2026-01-01T00:00:00Z";
        let restarted = json!({"restartCount": 1, "lastState": {"terminated": {"finishedAt": time}}});
        let cases: [(Printer, Value); 5] = [
            (pod::cells, json!({"status": {"containerStatuses": [restarted]}})),
            (batch::job, json!({"status": {"startTime": time}})),
            (batch::cron_job, json!({"status": {"lastScheduleTime": time}})),
            (core::event, json!({"firstTimestamp": time})),
            (misc::event_v1, json!({"eventTime": time})),
        ];
        for (printer, object) in cases {
            let row = Row::new(&object, 0, KubernetesVersion::V1_34);
            printer(&row);
            assert_eq!(row.relative_times.get(), 2, "{object}");
        }
    }

    #[test]
    fn cells_follow_the_kubernetes_version() {
        let ended = |reason: &str, code: i32| json!({"state": {"terminated": {"reason": reason, "exitCode": code}}});
        let object = json!({
            "metadata": {"name": "a", "annotations": {"ingressclass.kubernetes.io/is-default-class": "true"}},
            "status": {
                "nodeInfo": {"kernelVersion": "6.1", "architecture": "arm64"},
                "containerStatuses": [ended("Completed", 0), ended("Error", 1)],
            },
        });
        let cases: [(Printer, usize, Value); 4] = [
            (core::service_account, 1, json!([0, "<unknown>"])),
            (core::node, 8, json!(["6.1", "6.1 (arm64)"])),
            (networking::ingress_class, 0, json!(["a", "a (default)"])),
            (pod::cells, 2, json!(["Completed", "Error"])),
        ];
        for (printer, index, expected) in cases {
            let versions = [KubernetesVersion::V1_34, KubernetesVersion::V1_36];
            let cells = versions.map(|version| printer(&Row::new(&object, 0, version)).remove(index));
            assert_eq!(json!(cells), expected);
        }
    }
}
