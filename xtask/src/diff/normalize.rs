//! Placeholders for the values that each server assigns: uids, resourceVersions, times, addresses, ports, generated names.
//!
//! A value of the stored object becomes `<uid>` and any other assigned value `<new uid>`, so the comparison still shows
//! whether a write kept or replaced it. Values that the request spelled out are never replaced. Requests are built from
//! normalised objects, and each server gets its own values back in them.

use std::net::IpAddr;

use serde_json::{Map, Value, json};

use super::servers::Request;

const RESOURCE_VERSION: &str = "/metadata/resourceVersion";
const TOKEN_VOLUME: &str = "kube-api-access-";

/// Placeholders for server-set times, each with the time that replaces it in a request.
const TIMES: [(&str, &str); 2] = [
    ("<now>", "2001-01-01T00:00:00Z"),
    ("<now in microseconds>", "2001-01-01T00:00:00.000000Z"),
];

/// The values that one server assigned to one object, by placeholder.
#[derive(Debug, Default)]
pub(crate) struct Assigned {
    values: Vec<(Value, Value)>,
    resource_version: Option<Value>,
}

impl Assigned {
    /// Collects the assigned values of a stored object.
    pub(crate) fn of(object: &Value) -> Self {
        let values = assigned(object)
            .into_iter()
            .map(|(name, value)| (json!(format!("<{name}>")), value.clone()));
        Self {
            values: values.collect(),
            resource_version: object.pointer(RESOURCE_VERSION).cloned(),
        }
    }

    /// Replaces the placeholders in a request by this server's values.
    pub(crate) fn fill(&self, request: &Request) -> Request {
        let mut request = request.clone();
        if let Some(body) = &mut request.body {
            let version = self
                .resource_version
                .iter()
                .map(|version| (json!("<resourceVersion>"), version.clone()));
            let times = TIMES.map(|(placeholder, time)| (json!(placeholder), json!(time)));
            let pairs: Vec<_> = self.values.iter().cloned().chain(version).chain(times).collect();
            replace(body, "", &pairs);
        }
        request
    }

    /// Replaces assigned values in the response to `request`. Times from `started` on count as assigned.
    pub(crate) fn normalize(&self, body: &mut Value, request: &Request, started: &str) {
        // The response to a list or a `deletecollection`.
        if body["kind"].as_str().is_some_and(|kind| kind.ends_with("List"))
            && let Some(Value::Array(items)) = body.get_mut("items")
        {
            for item in items {
                self.normalize(item, request, started);
            }
            if let Some(version) = body.pointer_mut(RESOURCE_VERSION) {
                *version = json!("<list resourceVersion>");
            }
            return;
        }
        let known = self
            .values
            .iter()
            .map(|(placeholder, value)| (value.clone(), placeholder.clone()));
        let new = assigned(body).into_iter().filter(|(_, value)| {
            let in_path = value.as_str().is_some_and(|name| request.path.contains(name));
            !in_path && !request.body.as_ref().is_some_and(|sent| contains(sent, value))
        });
        let new = new.map(|(name, value)| {
            // Dry runs may allocate the same port twice, so new values are not numbered.
            let name = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == ' ');
            (value.clone(), json!(format!("<new {name}>")))
        });
        let pairs: Vec<_> = known.chain(new).collect();
        replace(body, "", &pairs);
        if let Some(version) = body.pointer_mut(RESOURCE_VERSION) {
            let is_kept = Some(&*version) == self.resource_version.as_ref();
            *version = json!(if is_kept {
                "<resourceVersion>"
            } else {
                "<new resourceVersion>"
            });
        }
        replace_times(body, started);
        // kube-apiserver collects these rules by iterating over a Go map.
        for rules in ["/status/resourceRules", "/status/nonResourceRules"] {
            if let Some(Value::Array(rules)) = body.pointer_mut(rules) {
                rules.sort_by_cached_key(Value::to_string);
            }
        }
        if let Some(entries) = body.pointer_mut("/metadata/managedFields") {
            key_by_manager(entries);
        }
    }
}

/// Finds the values that a server may have assigned.
fn assigned(object: &Value) -> Vec<(String, &Value)> {
    let items = |pointer| {
        object
            .pointer(pointer)
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .enumerate()
    };
    let mut found = vec![
        ("uid".to_owned(), &object["metadata"]["uid"]),
        ("uid".to_owned(), &object["details"]["uid"]),
    ];
    if object["metadata"]["generateName"].is_string() {
        found.push(("name".to_owned(), &object["metadata"]["name"]));
    }
    match object["kind"].as_str() {
        Some("Service") => {
            let addresses = items("/spec/clusterIPs").filter(|(_, ip)| ip.as_str().is_some_and(is_address));
            found.extend(addresses.map(|(index, ip)| (format!("clusterIP {index}"), ip)));
            found.extend(items("/spec/ports").map(|(index, port)| (format!("nodePort {index}"), &port["nodePort"])));
            found.push(("healthCheckNodePort".to_owned(), &object["spec"]["healthCheckNodePort"]));
        }
        Some("Pod") => {
            let names = items("/spec/volumes").map(|(_, volume)| &volume["name"]);
            let names = names.filter(|name| name.as_str().is_some_and(|name| name.starts_with(TOKEN_VOLUME)));
            found.extend(names.map(|name| ("token volume".to_owned(), name)));
        }
        Some("TokenRequest") => found.push(("token".to_owned(), &object["status"]["token"])),
        Some("CertificateSigningRequest") => found.extend(credential(&object["spec"])),
        Some("SelfSubjectReview") => found.extend(credential(&object["status"]["userInfo"])),
        _ => {}
    }
    found.retain(|(_, value)| !value.is_null() && **value != "");
    found
}

/// Finds the uid and token id of a user who is a service account.
fn credential(user: &Value) -> Vec<(String, &Value)> {
    match user["extra"]["authentication.kubernetes.io/credential-id"].get(0) {
        Some(id) => vec![("token id".to_owned(), id), ("user's uid".to_owned(), &user["uid"])],
        None => Vec::new(),
    }
}

fn is_address(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok()
}

fn contains(value: &Value, wanted: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| contains(item, wanted)),
        Value::Object(members) => members.values().any(|member| contains(member, wanted)),
        _ => value == wanted,
    }
}

/// Replaces the first value of each pair by the second. Numbers match only in node port fields, IP addresses only as
/// whole strings, and other strings also as substrings.
fn replace(value: &mut Value, key: &str, pairs: &[(Value, Value)]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| replace(item, key, pairs)),
        Value::Object(members) => {
            // Keys in managed fields embed the keys of list items.
            if members.keys().any(|key| key.starts_with("k:")) {
                let renamed = std::mem::take(members).into_iter();
                *members = renamed
                    .map(|(key, member)| (replace_within(key, pairs), member))
                    .collect();
            }
            members.iter_mut().for_each(|(key, member)| replace(member, key, pairs));
        }
        Value::Number(_) if !key.ends_with("odePort") => {}
        _ => {
            if let Some((_, to)) = pairs.iter().find(|(from, _)| from == value) {
                *value = to.clone();
            } else if let Value::String(text) = value {
                *text = replace_within(std::mem::take(text), pairs);
            }
        }
    }
}

fn replace_within(mut text: String, pairs: &[(Value, Value)]) -> String {
    for pair in pairs {
        if let (Value::String(from), Value::String(to)) = pair
            && text.contains(from)
            && !is_address(from)
        {
            text = text.replace(from, to);
        }
    }
    text
}

fn replace_times(value: &mut Value, started: &str) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| replace_times(item, started)),
        Value::Object(members) => members.values_mut().for_each(|member| replace_times(member, started)),
        Value::String(text)
            if text.ends_with('Z') && text.get(10..11) == Some("T") && text.get(..19) >= started.get(..19) =>
        {
            if let Some((placeholder, _)) = TIMES.iter().find(|(_, time)| time.len() == text.len()) {
                *text = (*placeholder).to_owned();
            }
        }
        _ => {}
    }
}

/// Turns managed fields into a map, because their order depends on timestamps that differ between servers.
fn key_by_manager(entries: &mut Value) {
    let Value::Array(list) = entries else { return };
    let mut keyed = Map::new();
    for entry in list.drain(..) {
        let parts = ["manager", "operation", "apiVersion", "subresource"].map(|part| entry[part].as_str());
        let mut key = parts.into_iter().flatten().collect::<Vec<_>>().join(" ");
        while keyed.contains_key(&key) {
            key.push_str(" again");
        }
        keyed.insert(key, entry);
    }
    *entries = Value::Object(keyed);
}

#[cfg(test)]
mod tests {
    use hyper::Method;

    use super::*;

    const STARTED: &str = "2030-01-01T00:00:00Z";

    fn service(uid: &str, version: &str, ip: &str, port: u16) -> Value {
        json!({
            "kind": "Service",
            "metadata": {"uid": uid, "resourceVersion": version, "creationTimestamp": STARTED},
            "spec": {"clusterIPs": [ip], "ports": [{"port": 30001, "nodePort": port}]},
        })
    }

    #[test]
    fn kept_new_and_requested_values_stay_distinct() {
        let stored = service("u-1", "7", "10.96.1.1", 30001);
        let assigned = Assigned::of(&stored);
        let normalized = |mut body: Value, sent: Value| {
            assigned.normalize(&mut body, &Request::new(Method::PUT, "/s", Some(sent)), STARTED);
            body
        };
        let kept = normalized(stored.clone(), json!({}));
        assert_eq!(
            kept["metadata"],
            json!({"uid": "<uid>", "resourceVersion": "<resourceVersion>", "creationTimestamp": "<now>"})
        );
        assert_eq!(
            kept["spec"],
            json!({"clusterIPs": ["<clusterIP 0>"], "ports": [{"port": 30001, "nodePort": "<nodePort 0>"}]})
        );
        let filled = assigned
            .fill(&Request::new(Method::PUT, "/s", Some(kept)))
            .body
            .expect("a body");
        assert_eq!(filled["spec"], stored["spec"]);
        assert_eq!(filled["metadata"]["resourceVersion"], "7");

        let changed = normalized(service("u-1", "8", "10.96.1.10", 30002), json!({"nodePort": 30002}));
        assert_eq!(changed["metadata"]["resourceVersion"], "<new resourceVersion>");
        assert_eq!(
            changed["spec"],
            json!({"clusterIPs": ["<new clusterIP>"], "ports": [{"port": 30001, "nodePort": 30002}]})
        );
    }

    #[test]
    fn times_from_before_the_start_are_kept() {
        let mut times = json!(["2029-12-31T23:59:59Z", STARTED, "2030-01-01T00:00:00.000001Z"]);
        replace_times(&mut times, STARTED);
        assert_eq!(times, json!(["2029-12-31T23:59:59Z", "<now>", "<now in microseconds>"]));
    }
}
