//! `metrics.k8s.io`: what nodes and pods use of CPU and memory, for `kubectl top` and autoscalers.
//!
//! Nothing of it is stored: the agents of nodes are asked when somebody wants to know. An APIService that leads to a
//! metrics server, or a definition of custom resources, takes the place of all this.

mod ask;

use std::collections::BTreeSet;

use engenho_catalog::Resource;
use engenho_metrics::{self as metrics, Reading};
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

/// After so many objects others have their turn.
const AT_ONCE: usize = 500;

/// What matters of a stored Node or Pod.
#[derive(Deserialize)]
struct Stored {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
    namespace: Option<String>,
    labels: Option<Value>,
}

#[derive(Deserialize, Default)]
struct Spec {
    #[serde(rename = "nodeName")]
    node_name: Option<String>,
}

/// A node or pod that is asked for.
struct Wanted {
    name: String,
    namespace: Option<String>,
    metadata: Value,
    /// The node that knows.
    node: String,
}

/// An object and its row in a table.
struct Shown {
    object: Value,
    cells: Value,
}

/// Answers a request.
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
    let wanted = Wanted::read(context, &found.bytes)?;
    let (kind, name) = match &wanted.namespace {
        Some(namespace) => ("podmetrics", format!("{namespace}/{}", wanted.name)),
        None => ("nodemetrics", wanted.name.clone()),
    };
    let shown = show(context, vec![wanted]).await.pop();
    let unknown = GroupResource {
        group: metrics::GROUP,
        resource: kind,
    };
    let mut shown = shown.ok_or_else(|| Status::not_found(unknown, &name))?;
    if let Shape::Table(version) = context.output.shape {
        return tabulate(context, version, vec![shown]);
    }
    shown.object["kind"] = (*context.resource.kind).into();
    shown.object["apiVersion"] = context.resource.api_version().into();
    context.object(StatusCode::OK, &shown.object)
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
            let one = Wanted::read(context, &context.storage().open(kv)?.bytes)?;
            wanted.extend(Some(one).filter(|one| one.is_selected(&selector)));
        }
        tokio::task::yield_now().await;
    }
    let shown = show(context, wanted).await;
    let shape = match context.output.shape {
        Shape::Table(version) => return tabulate(context, version, shown),
        shape => shape,
    };
    let objects: Vec<Value> = shown.into_iter().map(|shown| shown.object).collect();
    let list = match shape {
        Shape::Object => json!({
            "kind": context.list_kind(), "apiVersion": context.resource.api_version(), "metadata": {}, "items": objects,
        }),
        _ => table::shape_list(context, &objects, json!({}))?,
    };
    Ok(respond::value(StatusCode::OK, &list, &context.output))
}

fn tabulate(context: &Context, version: &str, shown: Vec<Shown>) -> Result<Response<Body>, Status> {
    let rows = shown.into_iter().map(|shown| (shown.object, shown.cells));
    let table = table::of_cells(context, version, metrics::columns(), rows)?;
    Ok(respond::value(StatusCode::OK, &table, &context.output))
}

/// The resource whose objects are measured: the nodes or pods of the core group.
fn of(context: &Context) -> Result<&Resource, Status> {
    let found = context.catalog.resource("", "v1", &context.resource.plural);
    found.map(|found| &**found).ok_or_else(Status::no_such_resource)
}

impl Wanted {
    fn read(context: &Context, stored: &[u8]) -> Result<Self, Status> {
        let read: Stored = serde_json::from_slice(stored).map_err(Status::internal)?;
        let Metadata {
            name,
            namespace,
            labels,
        } = read.metadata;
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

/// What is known of nodes or pods, in their order. Those that nobody tells of are left out.
async fn show(context: &Context, wanted: Vec<Wanted>) -> Vec<Shown> {
    let server = &context.server;
    let nodes = wanted.iter().map(|one| one.node.clone());
    let nodes: BTreeSet<String> = nodes.filter(|node| !node.is_empty()).collect();
    let usages = ask::usages(server, nodes).await;
    let shown = wanted.into_iter().filter_map(|one| {
        let usage = usages.get(&one.node)?;
        let shown = |object, readings: Vec<&Reading>| Shown {
            object,
            cells: metrics::cells(&one.name, readings),
        };
        Some(match &one.namespace {
            Some(namespace) => {
                let pod = usage.pod(namespace, &one.name)?;
                shown(metrics::pod(one.metadata, pod), pod.readings().collect())
            }
            None => {
                let machine = usage.machine?;
                shown(metrics::node(one.metadata, machine), vec![&machine])
            }
        })
    });
    shown.collect()
}
