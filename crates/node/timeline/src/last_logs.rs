//! The last logs of a namespace's pods. Each kubelet keeps those of its own pods, so all are asked.

use std::cmp::Reverse;
use std::time::Duration;

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::status::GroupResource;
use engenho_apiserver::{Attributes, Identity, Status, object};
use engenho_history::api::url;
use foundation::ordered::Order;
use futures_util::{StreamExt, stream};
use http::Method;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::SYSTEM;
use crate::api::{LastLog, LastLogs};

const NODES_AT_ONCE: usize = 32;
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of listed pods.
const PODS_MAX: usize = 1000;

/// Lists the kept pods, or returns the newest one of a name with its log.
pub(crate) async fn find(
    server: &Loopback,
    user: &Identity,
    namespace: &str,
    pod: Option<&str>,
) -> Result<LastLogs, Status> {
    if !revoada_core::chain::is_dns_label(namespace) {
        return Err(Status::bad_request(format!("{namespace:?} is not a namespace's name")));
    }
    let namespace_uid = authorize(server, user, namespace, pod.unwrap_or_default()).await?;
    let parameters = [("pod", pod), ("namespaceUID", namespace_uid.as_deref())];
    let parameters = parameters.map(|(name, value)| (name, value.unwrap_or_default()));
    let path = url(&format!("lastLogs/{namespace}"), &parameters);
    let mut found = LastLogs::default();
    let mut nodes = Vec::new();
    for node in server.list(storage_key::NODES)? {
        let node = node?;
        let is_silent = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "Unknown";
        match items(&node["status"]["conditions"]).iter().any(is_silent) {
            true => found.unreachable.push(object::name(&node).to_owned()),
            false => nodes.push(object::name(&node).to_owned()),
        }
    }
    let deadline = Instant::now() + TIMEOUT;
    let mut answers = stream::iter(nodes)
        .map(|node| ask(server, node, &path, deadline))
        .buffer_unordered(NODES_AT_ONCE);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(pods) => found.pods.extend(pods),
            Err(node) => found.unreachable.push(node),
        }
        found.pods.order_by_key(|pod| Reverse(pod.kept_ms));
        found.pods.truncate(if pod.is_some() { 1 } else { PODS_MAX });
    }
    found.unreachable.order();
    Ok(found)
}

/// Returns the UID of the namespace to which the user is confined. The right in all namespaces also covers deleted ones.
async fn authorize(server: &Loopback, user: &Identity, namespace: &str, pod: &str) -> Result<Option<String>, Status> {
    let mut request = Attributes {
        identity: user.clone(),
        resource_request: true,
        verb: "get".to_owned(),
        version: "v1".to_owned(),
        resource: "pods".to_owned(),
        subresource: "log".to_owned(),
        namespace: namespace.to_owned(),
        name: pod.to_owned(),
        ..Attributes::default()
    };
    if server.allows(&request).await {
        request.namespace.clear();
        if server.allows(&request).await {
            return Ok(None);
        }
        if let Some(current) = server.get(&format!("{}{namespace}", storage_key::NAMESPACES))? {
            return Ok(Some(text(&current["metadata"]["uid"]).to_owned()));
        }
    }
    let pods = GroupResource {
        group: "",
        resource: "pods",
    };
    let message = format!(
        "User {:?} cannot get resource \"pods/log\" in the namespace {namespace:?}",
        user.user
    );
    Err(Status::forbidden(pods, pod, &message))
}

/// Returns the kept pods of a node, or its name if it does not answer.
async fn ask(server: &Loopback, node: String, path: &str, deadline: Instant) -> Result<Vec<LastLog>, String> {
    let path = format!("/api/v1/nodes/{node}/proxy/{path}");
    let request = Box::pin(server.request(SYSTEM, Method::GET, &path, &Value::Null));
    let mut reply = match timeout_at(deadline.min(Instant::now() + NODE_TIMEOUT), request).await {
        Ok(Ok((200, reply))) if reply.is_object() => reply,
        // The kubelet of the previous release keeps none.
        Ok(Ok((404, _))) => return Ok(Vec::new()),
        _ => return Err(node),
    };
    let mut pods: Vec<LastLog> = serde_json::from_value(reply["pods"].take()).map_err(|_| node.clone())?;
    let mut log = reply["log"].as_str().map(str::to_owned);
    for pod in &mut pods {
        pod.node.clone_from(&node);
        pod.log = log.take();
    }
    Ok(pods)
}
