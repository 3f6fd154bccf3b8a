//! `/lastLogs/NAMESPACE`: the failed and deleted pods whose last log this node keeps, newest first.
//!
//! `namespaceUID` selects the pods of one holder of the namespace's name. `pod` selects the newest pod of that name, and
//! adds its log.

use http::Response;
use serde_json::json;

use super::response::{Body, RequestError, json};
use crate::handle::ServerDeps;
use crate::{blocking, clock};

pub(super) async fn handle(deps: &ServerDeps, namespace: String, query: &str) -> Result<Response<Body>, RequestError> {
    let value = |name: &str| {
        let mut pairs = form_urlencoded::parse(query.as_bytes());
        pairs.find(|(own, _)| own == name).map(|(_, value)| value.into_owned())
    };
    let (name, namespace_uid) = (value("pod"), value("namespaceUID"));
    let last_logs = deps.last_logs.clone();
    let read = move || {
        let mut pods = last_logs.list(&namespace, namespace_uid.as_deref(), clock::now_ms());
        let Some(name) = name else {
            return Ok(json!({"pods": pods}));
        };
        pods.retain(|pod| pod.name == name);
        pods.truncate(1);
        let log = pods.first().map(|pod| last_logs.read(pod)).transpose()?;
        std::io::Result::Ok(json!({"pods": pods, "log": log}))
    };
    match blocking::run("last log lookup", read).await {
        Some(Ok(reply)) => json(&reply),
        Some(Err(error)) => Err(RequestError::internal(format!("failed to read a last log: {error}"))),
        None => Err(RequestError::internal("failed to read a last log")),
    }
}
