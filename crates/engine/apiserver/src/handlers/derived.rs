//! Get, list and watch of derived kinds, such as members and blocks.
//!
//! They have no history. A watch can start at the current resourceVersion; at any other it gets 410, and the client
//! relists.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use serde_json::{Value, json};

use crate::base::object;
use crate::base::selector::Selector;
use crate::context::Context;
use crate::context::extension::DerivedObjects;
use crate::handlers::table;
use crate::handlers::verbs::list::selector;
use crate::protocol::body::{Body, boxed};
use crate::protocol::negotiate::Shape;
use crate::protocol::options::ListOptions;
use crate::protocol::respond;
use crate::protocol::status::Status;

const WATCH_TIMEOUT: Duration = Duration::from_secs(1800);

/// The objects that a request selects, at one version.
struct View {
    context: Context,
    source: Arc<dyn DerivedObjects>,
    selector: Selector,
    version: u64,
    objects: Vec<Value>,
    columns_sent: bool,
}

pub(super) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let (info, source) = (&context.info, context.server.deps.options.extensions.derived.clone());
    let options = ListOptions::read(&info.query, info.verb == "watch")?;
    context
        .prepare_read(options.revision.filter(|revision| *revision == 0))
        .await?;
    let mut view = View {
        context: context.for_stream(),
        source: source.ok_or_else(Status::no_such_resource)?,
        selector: selector(context)?,
        version: 0,
        objects: Vec::new(),
        columns_sent: false,
    };
    view.refresh();
    if info.verb == "watch" {
        return view.watch(&options);
    }
    let objects: Vec<Value> = view
        .objects
        .iter()
        .map(|object| view.complete(object, view.version))
        .collect();
    if info.verb == "get" {
        return context.object(
            StatusCode::OK,
            objects.first().ok_or_else(|| context.not_found(&info.path_name))?,
        );
    }
    let metadata = json!({"resourceVersion": view.version.to_string()});
    let list = match context.output.shape {
        Shape::Object => json!({
            "kind": context.list_kind(), "apiVersion": context.resource.api_version(), "metadata": metadata, "items": objects,
        }),
        _ => table::shape_list(context, &objects, metadata)?,
    };
    Ok(respond::value(
        StatusCode::OK,
        &list,
        &context.output,
        context.server.protobuf(),
    ))
}

impl View {
    /// Reads the current objects, and returns the previous ones.
    fn refresh(&mut self) -> Vec<Value> {
        let (plural, name) = (&self.context.resource.plural, &self.context.info.path_name);
        // The version is read first: if it is older than the objects, a watch relists and misses nothing.
        self.version = self.source.version(plural);
        let mut objects = self.source.list(plural);
        objects.retain(|object| (name.is_empty() || object::name(object) == name) && self.selector.matches(object));
        std::mem::replace(&mut self.objects, objects)
    }

    fn complete(&self, object: &Value, version: u64) -> Value {
        let mut object = object.clone();
        object["kind"] = (*self.context.resource.kind).into();
        object["apiVersion"] = self.context.resource.api_version().into();
        object["metadata"]["resourceVersion"] = version.to_string().into();
        object
    }

    /// Encodes the events that lead from `before` to the current objects.
    fn events_since(&mut self, before: &[Value]) -> Result<String, Status> {
        let mut before: BTreeMap<&str, &Value> = before.iter().map(|object| (object::uid(object), object)).collect();
        let changes = self
            .objects
            .iter()
            .filter_map(|object| match before.remove(object::uid(object)) {
                Some(old) => (old != object).then_some(("MODIFIED", object)),
                None => Some(("ADDED", object)),
            });
        let mut events: Vec<_> = changes.collect();
        events.splice(..0, before.into_values().map(|object| ("DELETED", object)));
        let mut lines = String::new();
        for (at, (kind, object)) in events.iter().enumerate() {
            // Only the last event has a version at which a watch can resume.
            let object = self.complete(object, self.version - u64::from(at + 1 < events.len()));
            let shaped = table::shape_event(&self.context, &object, !std::mem::replace(&mut self.columns_sent, true))?;
            lines += &line(kind, &shaped.unwrap_or(object));
        }
        Ok(lines)
    }

    fn watch(mut self, options: &ListOptions) -> Result<Response<Body>, Status> {
        let server = Arc::clone(&self.context.server);
        let permit = server.open_watch(&self.context.identity)?;
        let first = match (options.send_initial_events, options.revision.unwrap_or(0)) {
            (Some(true), _) => {
                let end = json!({"metadata": {"annotations": {"k8s.io/initial-events-end": "true"}}});
                self.events_since(&[])? + &line("BOOKMARK", &self.complete(&end, self.version))
            }
            (None, 0) => self.events_since(&[])?,
            (_, revision) if revision == 0 || revision == self.version => String::new(),
            (_, revision) => {
                let error = line("ERROR", &Status::too_old(revision, self.version).to_value());
                return Ok(respond::bytes(StatusCode::OK, "application/json", error));
            }
        };
        let later = stream::unfold((self, permit), |(mut view, permit)| async move {
            loop {
                let changed = view.source.changed();
                if view.source.version(&view.context.resource.plural) != view.version {
                    let before = view.refresh();
                    return Some((view.events_since(&before).ok()?, (view, permit)));
                }
                changed.await;
            }
        });
        let end = tokio::time::timeout(
            options.timeout.unwrap_or(WATCH_TIMEOUT),
            server.drain.clone().cancelled_owned(),
        );
        let chunks = stream::iter([first])
            .chain(later.take_until(end))
            .filter(|lines| std::future::ready(!lines.is_empty()));
        let frames = chunks.map(|lines| Ok::<_, Infallible>(Frame::data(Bytes::from(lines))));
        Ok(respond::bytes(StatusCode::OK, "application/json", Bytes::new()).map(|_| boxed(StreamBody::new(frames))))
    }
}

fn line(kind: &str, object: &Value) -> String {
    format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n")
}
