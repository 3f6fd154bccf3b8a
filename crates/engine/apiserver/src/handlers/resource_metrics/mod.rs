//! The resource metrics API (`metrics.k8s.io`): CPU and memory usage of nodes and pods, for `kubectl top` and the HPA.
//!
//! Nothing is stored; the kubelets are queried on demand. An APIService for metrics-server, or a CRD of this group,
//! replaces this implementation.

mod fetch;

use std::collections::BTreeSet;

use engenho_catalog::Resource;
use engenho_patch::meta::Metadata;
use http::{Response, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::base::selector::Selector;
use crate::base::times;
use crate::context::Context;
use crate::handlers::table;
use crate::handlers::verbs::list::selector;
use crate::protocol::body::Body;
use crate::protocol::negotiate::Shape;
use crate::protocol::options::ListOptions;
use crate::protocol::respond;
use crate::protocol::status::{GroupResource, Status};
use crate::resource_metrics::{self as metrics, Sample};

/// Number of objects decoded between yields to other tasks.
const AT_ONCE: usize = 500;

/// The fields of a stored Node or Pod that this API needs.
#[derive(Deserialize)]
struct Stored {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
}

#[derive(Deserialize, Default)]
struct Spec {
    #[serde(rename = "nodeName")]
    node_name: Option<String>,
}

/// A node or pod whose usage is requested.
struct Target {
    name: String,
    namespace: Option<String>,
    metadata: Value,
    /// The node whose kubelet reports the usage.
    node: String,
}

/// A NodeMetrics or PodMetrics object and its table cells.
struct Measured {
    object: Value,
    cells: Value,
}

/// Serves GET and LIST.
pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    match context.info.verb.as_str() {
        "get" => one(context).await,
        "list" => all(context).await,
        _ => Err(Status::method_not_allowed()),
    }
}

async fn one(context: &Context) -> Result<Response<Body>, Status> {
    let (info, resource) = (&context.info, of(context)?);
    context.prepare_read(Some(0)).await?;
    let found = context
        .storage()
        .get(&resource.storage_key(&info.namespace, &info.path_name))?;
    let missing = GroupResource {
        group: "",
        resource: &resource.plural,
    };
    let found = found.ok_or_else(|| Status::not_found(missing, &info.path_name))?;
    let wanted = Target::read(context, &found.bytes)?;
    let (kind, name) = match &wanted.namespace {
        Some(namespace) => ("podmetrics", format!("{namespace}/{}", wanted.name)),
        None => ("nodemetrics", wanted.name.clone()),
    };
    let measured = measure(context, vec![wanted]).await.pop();
    let unknown = GroupResource {
        group: metrics::GROUP,
        resource: kind,
    };
    let mut measured = measured.ok_or_else(|| Status::not_found(unknown, &name))?;
    if let Shape::Table(version) = context.output.shape {
        return tabulate(context, version, vec![measured]);
    }
    measured.object["kind"] = (*context.resource.kind).into();
    measured.object["apiVersion"] = context.resource.api_version().into();
    context.object(StatusCode::OK, &measured.object)
}

async fn all(context: &Context) -> Result<Response<Body>, Status> {
    ListOptions::read(&context.info.query, false)?;
    let (selector, resource) = (selector(context)?, of(context)?);
    context.prepare_read(Some(0)).await?;
    let prefix = match context.info.namespace.as_str() {
        "" => resource.storage_prefix(),
        namespace => resource.storage_namespace_prefix(namespace),
    };
    let stored = context.storage().list(&prefix)?.kvs;
    let mut wanted = Vec::new();
    for batch in stored.chunks(AT_ONCE) {
        for kv in batch {
            let one = Target::read(context, &context.storage().open(kv)?.bytes)?;
            wanted.extend(Some(one).filter(|one| one.is_selected(&selector)));
        }
        tokio::task::yield_now().await;
    }
    let measured = measure(context, wanted).await;
    let shape = match context.output.shape {
        Shape::Table(version) => return tabulate(context, version, measured),
        shape => shape,
    };
    let objects: Vec<Value> = measured.into_iter().map(|measured| measured.object).collect();
    let list = match shape {
        Shape::Object => json!({
            "kind": context.list_kind(), "apiVersion": context.resource.api_version(), "metadata": {}, "items": objects,
        }),
        _ => table::shape_list(context, &objects, json!({}))?,
    };
    Ok(respond::value(
        StatusCode::OK,
        &list,
        &context.output,
        context.server.protobuf(),
    ))
}

fn tabulate(context: &Context, version: &str, measured: Vec<Measured>) -> Result<Response<Body>, Status> {
    let rows = measured.into_iter().map(|measured| (measured.object, measured.cells));
    let table = table::of_cells(context, version, metrics::columns(), rows)?;
    Ok(respond::value(
        StatusCode::OK,
        &table,
        &context.output,
        context.server.protobuf(),
    ))
}

/// Returns the measured resource: `nodes` or `pods` of the core group.
fn of(context: &Context) -> Result<&Resource, Status> {
    let found = context.catalog.resource("", "v1", &context.resource.plural);
    found.map(|found| &**found).ok_or_else(Status::no_such_resource)
}

impl Target {
    fn read(context: &Context, stored: &[u8]) -> Result<Self, Status> {
        let read: Stored = serde_json::from_slice(stored).map_err(Status::internal)?;
        let Metadata {
            name,
            namespace,
            labels,
            ..
        } = read.metadata;
        let namespace = Some(namespace).filter(|namespace| !namespace.is_empty());
        let labels = labels.map(Value::from_iter);
        let now = times::seconds(context.server.deps.clock.unix_ms());
        let mut metadata = json!({"name": name, "creationTimestamp": now});
        for (key, value) in [("namespace", namespace.clone().map(Value::from)), ("labels", labels)] {
            if let Some(value) = value {
                metadata[key] = value;
            }
        }
        let node = match namespace {
            Some(_) => read.spec.node_name.unwrap_or_default(),
            None => name.clone(),
        };
        Ok(Self {
            name,
            namespace,
            metadata,
            node,
        })
    }

    fn is_selected(&self, selector: &Selector) -> bool {
        selector.is_everything() || selector.matches(&json!({"metadata": self.metadata}))
    }
}

/// Fetches the metrics of nodes or pods, keeping their order. Those without data are omitted.
async fn measure(context: &Context, wanted: Vec<Target>) -> Vec<Measured> {
    let server = &context.server;
    let nodes = wanted.iter().map(|one| one.node.clone());
    let nodes: BTreeSet<String> = nodes.filter(|node| !node.is_empty()).collect();
    let usages = fetch::usages(server, nodes).await;
    let measured = wanted.into_iter().filter_map(|one| {
        let usage = usages.get(&one.node)?;
        let measured = |object, readings: Vec<&Sample>| Measured {
            object,
            cells: metrics::cells(&one.name, readings),
        };
        Some(match &one.namespace {
            Some(namespace) => {
                let pod = usage.pod(namespace, &one.name)?;
                measured(metrics::pod(one.metadata, pod), pod.readings().collect())
            }
            None => {
                let machine = usage.node?;
                measured(metrics::node(one.metadata, machine), vec![&machine])
            }
        })
    });
    measured.collect()
}
