//! Conflicts between node ports and the listeners of the built-in Gateways. A node port wins on the nodes, so its Service
//! would receive the listener's traffic.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{int, items, text};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Status, grants, object};
use serde_json::Value;

use crate::api::GROUP;
use crate::names::CONTROLLER;

const GATEWAYS: &str = "gateways";
/// The plurals of the kinds that have listeners.
pub(super) const KINDS: [&str; 2] = [GATEWAYS, "listenersets"];

fn ports(object: &Value) -> BTreeSet<u16> {
    let listeners = items(&object["spec"]["listeners"]).iter();
    listeners
        .filter_map(|it| u16::try_from(int(&it["port"])).ok())
        .collect()
}

/// Returns whether the built-in controller serves a Gateway or a ListenerSet.
fn is_ours(server: &Loopback, plural: &str, object: &Value) -> Result<bool, Status> {
    let spec = &object["spec"];
    if plural != GATEWAYS {
        let parent = &spec["parentRef"];
        let namespace = parent["namespace"].as_str().unwrap_or(object::namespace(object));
        let key = storage_key::object(GROUP, GATEWAYS, Some(namespace), text(&parent["name"]));
        return server
            .get(&key)?
            .map_or(Ok(false), |parent| is_ours(server, GATEWAYS, &parent));
    }
    let key = storage_key::object(GROUP, "gatewayclasses", None, text(&spec["gatewayClassName"]));
    Ok(server
        .get(&key)?
        .is_some_and(|class| class["spec"]["controllerName"] == CONTROLLER))
}

/// Returns the namespaces that listen on each port.
pub(super) fn in_use(server: &Loopback) -> Result<BTreeMap<u16, BTreeSet<String>>, Status> {
    let mut users: BTreeMap<u16, BTreeSet<String>> = BTreeMap::new();
    for plural in KINDS {
        for stored in grants::objects(server, GROUP, plural)? {
            if is_ours(server, plural, &stored)? {
                for port in ports(&stored) {
                    let namespaces = users.entry(port).or_default();
                    namespaces.insert(object::namespace(&stored).to_owned());
                }
            }
        }
    }
    Ok(users)
}

/// Returns the reason to refuse a Gateway or ListenerSet that adds a listener on another namespace's node port.
pub(super) fn refusal(server: &Loopback, plural: &str, new: &Value, old: &Value) -> Result<Option<String>, Status> {
    if !is_ours(server, plural, new)? {
        return Ok(None);
    }
    let before = match is_ours(server, plural, old)? {
        true => ports(old),
        false => BTreeSet::new(),
    };
    for port in ports(new).difference(&before) {
        let owner = server.get(&format!("{}{port}", storage_key::NODE_PORTS))?;
        if owner.is_some_and(|owner| owner["namespace"] != object::namespace(new)) {
            return Ok(Some(format!(
                "port {port} is the node port of a Service in another namespace, which would receive the listener's \
                 traffic; choose another port, or change that Service"
            )));
        }
    }
    Ok(None)
}
