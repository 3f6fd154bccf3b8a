//! The last logs of a namespace's pods. Each kubelet keeps those of its own pods, so all are asked.
//!
//! A node can answer anything, so a log counts only if the API has had its pod on that node.

use std::cmp::Reverse;
use std::time::Duration;

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::status::GroupResource;
use engenho_apiserver::{Attributes, Identity, Status, object};
use engenho_history::api::url;
use engenho_history::{Confirmed, Placement};
use foundation::ordered::Order;
use futures_util::{StreamExt, stream};
use http::Method;
use revoada_core::Class;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use crate::api::{LastLog, LastLogs};
use crate::{SYSTEM, TimelineHandler};

const NODES_AT_ONCE: usize = 32;
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of listed pods.
const PODS_MAX: usize = 1000;

impl TimelineHandler {
    /// Lists the kept pods, or returns the newest one of a name with its log.
    pub(crate) async fn last_logs(
        &self,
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
        let pods_max = if pod.is_some() { 1 } else { PODS_MAX };
        let deadline = Instant::now() + TIMEOUT;
        let mut answers = stream::iter(nodes)
            .map(|node| ask(server, node, &path, deadline))
            .buffer_unordered(NODES_AT_ONCE);
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(pods) => {
                    let asked = pods.into_iter().filter(|kept| pod.is_none_or(|name| kept.name == name));
                    found.pods.extend(asked.take(pods_max));
                }
                Err(node) => found.unreachable.push(node),
            }
        }
        let claimed = found.pods.iter().map(placement).collect();
        let confirmed = Box::pin(self.history.confirm(server, user, namespace, claimed)).await?;
        let view = self.member.membership_view();
        let chain = view.chain();
        let is_control = |node: &str| {
            let mut members = chain.admitted().iter();
            members.any(|(id, member)| member.name == node && chain.class(id) == Some(Class::Control))
        };
        found.pods = credible(found.pods, &confirmed, is_control);
        found.pods.truncate(pods_max);
        found.pods.order_by_key(|pod| Reverse(pod.kept_ms));
        found.unreachable.order();
        Ok(found)
    }
}

fn placement(kept: &LastLog) -> Placement {
    Placement {
        name: kept.name.clone(),
        uid: kept.uid.clone(),
        node: kept.node.clone(),
    }
}

/// Returns the logs of pods that their nodes have run, newest pod first. For a time of which the history knows nothing,
/// only the word of a control member counts.
fn credible(mut pods: Vec<LastLog>, confirmed: &Confirmed, is_control: impl Fn(&str) -> bool) -> Vec<LastLog> {
    let created = |kept: &LastLog| confirmed.created.get(&placement(kept));
    let is_unknown = |kept: &LastLog| {
        confirmed
            .complete_since_ms
            .is_none_or(|since_ms| kept.kept_ms < since_ms)
    };
    pods.retain(|kept| created(kept).is_some() || is_unknown(kept) && is_control(&kept.node));
    // The node of an earlier pod of the name could give its log any time.
    pods.sort_by_cached_key(|kept| Reverse((created(kept), kept.kept_ms)));
    pods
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

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(uid: &str, node: &str, kept_ms: u64) -> LastLog {
        LastLog {
            name: "web-0".to_owned(),
            uid: uid.to_owned(),
            node: node.to_owned(),
            kept_ms,
            log: None,
        }
    }

    #[test]
    fn log_counts_only_from_the_node_of_its_pod_and_a_later_time_gains_nothing() {
        let newest = kept("new", "n1", 20);
        let earlier = kept("old", "n2", 99);
        let created = [(&newest, "2027-01-02T00:00:00Z"), (&earlier, "2027-01-01T00:00:00Z")];
        let confirmed = Confirmed {
            created: created.map(|(kept, time)| (placement(kept), time.to_owned())).into(),
            complete_since_ms: Some(10),
        };
        let answers = vec![
            kept("new", "n2", 99),
            kept("invented", "n2", 99),
            earlier.clone(),
            newest.clone(),
        ];
        assert_eq!(credible(answers, &confirmed, |_| true), [newest, earlier]);
    }

    #[test]
    fn only_a_control_member_is_believed_beyond_the_history() {
        for complete_since_ms in [None, Some(10)] {
            let confirmed = Confirmed {
                complete_since_ms,
                ..Confirmed::default()
            };
            let answers = vec![kept("a", "node", 5), kept("b", "control", 5)];
            assert_eq!(
                credible(answers, &confirmed, |node| node == "control"),
                [kept("b", "control", 5)]
            );
        }
    }
}
