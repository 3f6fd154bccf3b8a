//! Translation of log, exec, attach and port-forward requests to URLs of the kubelet API.

use engenho_apimachinery::json::{items, text};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::protocol::options;
use crate::protocol::query::Query;
use crate::protocol::status::{FieldError, Status};

/// Characters that are percent-encoded: all but the unreserved ones of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Lists of containers in a pod's spec.
const CONTAINERS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];
/// Stream parameters of `exec` and `attach`: the API's name and the kubelet's name.
const STREAMS: [(&str, &str); 4] = [
    ("stdin", "input"),
    ("stdout", "output"),
    ("stderr", "error"),
    ("tty", "tty"),
];

/// A URL path with its query.
struct Location(String);

impl Location {
    fn new(segments: &[&str]) -> Self {
        let escaped = segments.iter().map(|segment| escape(segment));
        Self(escaped.map(|segment| format!("/{segment}")).collect())
    }

    fn with(mut self, name: &str, value: &str) -> Self {
        self.0.push(if self.0.contains('?') { '&' } else { '?' });
        self.0.push_str(name);
        self.0.push('=');
        self.0.push_str(&escape(value));
        self
    }
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Returns the name of the pod's node; `None` if the pod is unscheduled.
pub(super) fn node_of(pod: &Value) -> Option<&str> {
    Some(text(&pod["spec"]["nodeName"])).filter(|node| !node.is_empty())
}

/// Returns the kubelet URL of a pod's `subresource`.
///
/// # Errors
/// A parameter is invalid, or the container does not exist.
pub(super) fn location(pod: &Value, subresource: &str, query: &Query) -> Result<String, Status> {
    let (namespace, name) = (text(&pod["metadata"]["namespace"]), text(&pod["metadata"]["name"]));
    let location = match subresource {
        "log" => log(pod, namespace, name, query)?,
        "portforward" => query
            .all("ports")
            .fold(Location::new(&["portForward", namespace, name]), |location, ports| {
                location.with("port", ports)
            }),
        _ => {
            let container = container(pod, name, query.get("container"))?;
            let mut location = Location::new(&[subresource, namespace, name, container]);
            for (requested, found) in STREAMS {
                if query.bool(requested) == Some(true) {
                    location = location.with(found, "1");
                }
            }
            query
                .all("command")
                .fold(location, |location, word| location.with("command", word))
        }
    };
    Ok(location.0)
}

/// Validates PodLogOptions.
pub(super) fn validate_log_options(name: &str, query: &Query) -> Result<(), Status> {
    let limit = options::integer(query, "limitBytes")?;
    let since = options::integer(query, "sinceSeconds")?;
    let tail = options::integer(query, "tailLines")?;
    let mut errors = Vec::new();
    if let Some(tail) = tail.filter(|tail| *tail < 0) {
        errors.push(FieldError::invalid(
            "tailLines",
            tail,
            "must be greater than or equal to 0",
        ));
    }
    if let Some(limit) = limit.filter(|limit| *limit < 1) {
        errors.push(FieldError::invalid("limitBytes", limit, "must be greater than 0"));
    }
    if since.is_some() && !query.get("sinceTime").is_empty() {
        errors.push(FieldError::forbidden(
            "[]",
            "at most one of `sinceTime` or `sinceSeconds` may be specified",
        ));
    } else if let Some(since) = since.filter(|since| *since < 1) {
        errors.push(FieldError::invalid("sinceSeconds", since, "must be greater than 0"));
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Status::invalid("", "PodLogOptions", name, &errors))
    }
}

fn log(pod: &Value, namespace: &str, name: &str, query: &Query) -> Result<Location, Status> {
    let container = container(pod, name, query.get("container"))?;
    let mut location = Location::new(&["containerLogs", namespace, name, container]);
    for flag in ["follow", "previous", "timestamps"] {
        if query.bool(flag) == Some(true) {
            location = location.with(flag, "true");
        }
    }
    for bound in ["sinceSeconds", "tailLines", "limitBytes"] {
        if let Some(number) = options::integer(query, bound)? {
            location = location.with(bound, &number.to_string());
        }
    }
    for text in ["sinceTime", "stream"] {
        let value = query.get(text);
        if !value.is_empty() {
            location = location.with(text, value);
        }
    }
    Ok(location)
}

/// Returns the named container, or else the pod's only container.
fn container<'a>(pod: &'a Value, name: &str, wanted: &str) -> Result<&'a str, Status> {
    let names = |list: &str| {
        items(&pod["spec"][list])
            .iter()
            .map(|container| text(&container["name"]))
    };
    if !wanted.is_empty() {
        let found = CONTAINERS
            .into_iter()
            .flat_map(names)
            .find(|container| *container == wanted);
        return found.ok_or_else(|| Status::bad_request(format!("container {wanted} is not valid for pod {name}")));
    }
    let all: Vec<&str> = names("containers").collect();
    if let [only] = all.as_slice() {
        return Ok(only);
    }
    let mut message = format!("a container name must be specified for pod {name}");
    if !all.is_empty() {
        message.push_str(&format!(", choose one of: [{}]", all.join(" ")));
        let first: Vec<&str> = names("initContainers").collect();
        if !first.is_empty() {
            message.push_str(&format!(" or one of the init containers: [{}]", first.join(" ")));
        }
    }
    Err(Status::bad_request(message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(containers: &[&str]) -> Value {
        let containers: Vec<Value> = containers.iter().map(|name| json!({"name": name})).collect();
        json!({
            "metadata": {"namespace": "ns", "name": "p"},
            "spec": {"containers": containers, "initContainers": [{"name": "first"}]},
        })
    }

    #[test]
    fn options_are_translated_to_kubelet_urls() {
        let one = pod(&["c"]);
        let table = [
            ("log", "", "/containerLogs/ns/p/c"),
            (
                "log",
                "follow=true&tailLines=5&container=first&previous=false&sinceTime=2024-01-01T00:00:00Z",
                "/containerLogs/ns/p/first?follow=true&tailLines=5&sinceTime=2024-01-01T00%3A00%3A00Z",
            ),
            (
                "exec",
                "command=sh&command=-c&command=a+b%26&stdin=true&stdout=1&tty=false",
                "/exec/ns/p/c?input=1&output=1&command=sh&command=-c&command=a%20b%26",
            ),
            ("attach", "stderr=true", "/attach/ns/p/c?error=1"),
            ("portforward", "ports=80&ports=81", "/portForward/ns/p?port=80&port=81"),
        ];
        for (subresource, query, expected) in table {
            let found = location(&one, subresource, &Query::parse(query));
            assert_eq!(found.as_deref().ok(), Some(expected), "{subresource} {query}");
        }
        assert!(location(&one, "log", &Query::parse("tailLines=x")).is_err());
    }

    #[test]
    fn container_must_be_named_unless_there_is_only_one() {
        let refused = |pod: &Value, query: &str| {
            let refused = location(pod, "exec", &Query::parse(query)).expect_err("an error");
            (refused.code, refused.message)
        };
        let two =
            "a container name must be specified for pod p, choose one of: [a b] or one of the init containers: [first]";
        assert_eq!(refused(&pod(&["a", "b"]), ""), (400, two.to_owned()));
        let none = "container x is not valid for pod p";
        assert_eq!(refused(&pod(&["a"]), "container=x"), (400, none.to_owned()));
    }
}
