//! The warning about a Service that lets outside clients past a NetworkPolicy which admits the nodes' hosts.
//!
//! A node masquerades the clients that it forwards, so the pod's node cannot tell them from the gateway.

use async_trait::async_trait;
use engenho_apimachinery::json::{items, text, texts};
use engenho_apimachinery::selector::Operator;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Status, object};
use serde_json::Value;

/// The label in a `namespaceSelector` that selects the hosts.
const LABEL: &str = "engenho.io/host-network";

/// Maximum number of warnings for one write.
const WARNINGS_MAX: usize = 3;

/// Warns when the second of the two objects is written, or either changes.
pub(crate) struct HostPeer;

#[async_trait]
impl Admitter for HostPeer {
    fn uses_managed_fields(&self) -> bool {
        false
    }

    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        subresource.is_empty()
            && matches!(
                (group, plural),
                ("", "services") | ("networking.k8s.io", "networkpolicies")
            )
    }

    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status> {
        let is_service = write.resource().group.is_empty();
        let (is_relevant, others) = match is_service {
            true => (forwards_outsiders(object), storage_key::NETWORK_POLICIES),
            false => (host_rules(object).next().is_some(), storage_key::SERVICES),
        };
        if is_relevant && write.old.is_none_or(|old| old["spec"] != object["spec"]) {
            let server = write.server();
            let others = server.list(&storage_key::in_namespace(others, object::namespace(object)))?;
            let warnings = others.flatten().filter_map(|other| match is_service {
                true => warning(object, &other),
                false => warning(&other, object),
            });
            warnings.take(WARNINGS_MAX).for_each(|warning| write.warn(warning));
        }
        Ok(TxnExtras::default())
    }
}

fn warning(service: &Value, policy: &Value) -> Option<String> {
    let admits = |rule: &Value| {
        let (allowed, ports) = (items(&rule["ports"]), items(&service["spec"]["ports"]));
        allowed.is_empty()
            || allowed
                .iter()
                .any(|allowed| ports.iter().any(|port| may_allow(allowed, port)))
    };
    let is_open = forwards_outsiders(service)
        && may_overlap(&service["spec"]["selector"], &policy["spec"]["podSelector"])
        && host_rules(policy).any(admits);
    is_open.then(|| {
        format!(
            "the peer {LABEL} of the NetworkPolicy {} also admits all outside clients of the Service {}, if they \
             select the same pods: give the Service externalTrafficPolicy: Local, or the type ClusterIP and no externalIPs",
            object::name(policy),
            object::name(service)
        )
    })
}

/// Returns whether nodes masquerade a Service's outside clients.
fn forwards_outsiders(service: &Value) -> bool {
    let spec = &service["spec"];
    let is_exposed =
        matches!(text(&spec["type"]), "NodePort" | "LoadBalancer") || !items(&spec["externalIPs"]).is_empty();
    is_exposed && spec["externalTrafficPolicy"] != "Local"
}

/// Returns the ingress rules that have the hosts as a peer.
fn host_rules(policy: &Value) -> impl Iterator<Item = &Value> {
    let is_hosts = |peer: &Value| peer["namespaceSelector"]["matchLabels"][LABEL] == "true";
    let rules = items(&policy["spec"]["ingress"]).iter();
    rules.filter(move |rule| items(&rule["from"]).iter().any(is_hosts))
}

/// Returns whether a pod can have a Service's labels and match a policy's selector. The pods may not exist yet.
fn may_overlap(labels: &Value, selector: &Value) -> bool {
    let agrees = |(key, value): (&String, &Value)| {
        let is_met = |expression: &Value| {
            let is_listed = |label: &str| texts(&expression["values"]).any(|listed| listed == label);
            Operator::parse(text(&expression["operator"]))
                .is_none_or(|operator| operator.matches(value.as_str(), is_listed))
        };
        let expressions = items(&selector["matchExpressions"]).iter();
        selector["matchLabels"].get(key).is_none_or(|wanted| wanted == value)
            && expressions.filter(|expression| expression["key"] == *key).all(is_met)
    };
    labels.as_object().into_iter().flatten().all(agrees)
}

/// Returns whether a policy's port can be the target of a Service's port. A name can stand for any number.
fn may_allow(allowed: &Value, port: &Value) -> bool {
    let is_target = match (allowed["port"].as_i64(), port["targetPort"].as_i64()) {
        (Some(first), Some(target)) => (first..=allowed["endPort"].as_i64().unwrap_or(first)).contains(&target),
        _ => true,
    };
    is_target && allowed["protocol"] == port["protocol"]
}
