//! `componentstatuses`: the health of the control plane's components, by their upstream names.

use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::verbs::list;
use super::{health, table};
use crate::base::object;
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::negotiate::Shape;
use crate::protocol::status::Status;

/// Each component, with the controller that must run on the leader for it to be healthy. All need a quorum.
const COMPONENTS: [(&str, Option<&str>); 3] = [
    ("controller-manager", Some("generic-garbage-collector")),
    ("etcd-0", None),
    ("scheduler", Some("default-scheduler")),
];

/// Serves GET and LIST.
pub(super) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let running = context.server.deps.heartbeats.running_controllers().await;
    let check = |controller: Option<&str>| {
        health::quorum(&context.server)?;
        match controller {
            Some(wanted)
                if !running
                    .as_ref()
                    .map_err(ToString::to_string)?
                    .iter()
                    .any(|name| name == wanted) =>
            {
                Err(format!("{wanted} is not running on the leader; see `engenho status`"))
            }
            _ => Ok(()),
        }
    };
    let status = |(name, controller): (&str, Option<&str>)| {
        let condition = match check(controller) {
            Ok(()) => json!({"type": "Healthy", "status": "True", "message": "ok"}),
            Err(error) => json!({"type": "Healthy", "status": "False", "error": error}),
        };
        json!({"metadata": {"name": name}, "conditions": [condition]})
    };
    let mut all = COMPONENTS.into_iter().map(status);
    let name = context.info.path_name.as_str();
    if !name.is_empty() {
        let mut found = all
            .find(|one| object::name(one) == name)
            .ok_or_else(|| context.not_found(name))?;
        (found["kind"], found["apiVersion"]) = ("ComponentStatus".into(), "v1".into());
        return context.object(StatusCode::OK, &found);
    }
    let selector = list::selector(context)?;
    let items: Vec<Value> = all.filter(|one| selector.matches(one)).collect();
    let list = match context.output.shape {
        Shape::Object => json!({"kind": "ComponentStatusList", "apiVersion": "v1", "metadata": {}, "items": items}),
        _ => table::shape_list(context, &items, json!({}))?,
    };
    Ok(context.plain(StatusCode::OK, &list))
}
