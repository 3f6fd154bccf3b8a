//! Comparison of two normalised responses, or of two series of watch events.

use std::collections::BTreeSet;

use serde_json::Value;

use super::servers::Response;
use super::webhook::SEEN;

/// Pseudo-path of a difference in the status code.
pub(crate) const STATUS_CODE: &str = "(status code)";

/// One difference between the two responses.
#[derive(Debug, Clone, PartialEq, serde::Serialize)]
pub(crate) struct Difference {
    /// A field without list indices, or a part of the response in parentheses.
    pub path: String,
    pub upstream: String,
    pub engenho: String,
}

/// Compares status codes and, for accepted requests, the bodies and the calls of webhooks and policies.
pub(crate) fn responses([upstream, engenho]: &[Response; 2]) -> Vec<Difference> {
    let mut found = Vec::new();
    if upstream.status != engenho.status {
        found.push(Difference {
            path: STATUS_CODE.to_owned(),
            upstream: summary(upstream),
            engenho: summary(engenho),
        });
    } else if upstream.is_success() {
        values("", Some(&upstream.body), Some(&engenho.body), &mut found);
        let calls = Difference {
            path: "(admission calls)".to_owned(),
            upstream: calls_only_in(upstream, engenho),
            engenho: calls_only_in(engenho, upstream),
        };
        if calls.upstream != calls.engenho {
            found.push(calls);
        }
    }
    found
}

/// Lists the calls of webhooks and policies that `response` reports and `other` does not.
fn calls_only_in(response: &Response, other: &Response) -> String {
    let own = response.warnings.iter().filter(|text| !other.warnings.contains(text));
    let calls = own.filter_map(|text| Some(text.split_once(SEEN)?.1.trim_end_matches('"')));
    calls.collect::<Vec<_>>().join("; ")
}

/// Compares the watch events of one write: their types in order and, if those are equal, their objects. Each list of
/// differences comes with the name of its event.
pub(crate) fn events([upstream, engenho]: &[Vec<Value>; 2]) -> Vec<(String, Vec<Difference>)> {
    let types = |events: &[Value]| {
        let types: Vec<&str> = events.iter().filter_map(|event| event["type"].as_str()).collect();
        format!("[{}]", types.join(", "))
    };
    if types(upstream) != types(engenho) {
        let difference = Difference {
            path: "(watch events)".to_owned(),
            upstream: types(upstream),
            engenho: types(engenho),
        };
        return vec![(String::new(), vec![difference])];
    }
    let pairs = upstream.iter().zip(engenho).zip(1..);
    pairs
        .map(|((a, b), number)| {
            let mut found = Vec::new();
            values("", a.get("object"), b.get("object"), &mut found);
            (format!("{number} of {}", types(upstream)), found)
        })
        .collect()
}

/// Returns a single difference, instead of one per field, if only kube-apiserver responds to a DELETE with an empty
/// object.
pub(crate) fn empty_object([upstream, engenho]: &[Response; 2]) -> Option<Difference> {
    let is_empty =
        |response: &Response| response.body["kind"] != "Status" && response.body["metadata"]["name"].is_null();
    (upstream.is_success() && engenho.is_success() && is_empty(upstream) && !is_empty(engenho)).then(|| Difference {
        path: "(empty object)".to_owned(),
        upstream: upstream.body.to_string(),
        engenho: engenho.body.to_string(),
    })
}

/// Compares the error messages and warnings of responses with equal status codes.
pub(crate) fn messages([upstream, engenho]: &[Response; 2]) -> Vec<Difference> {
    let texts = |response: &Response| {
        [
            ("(message)", summary(response)),
            ("(warnings)", response.warnings.join("\n")),
        ]
    };
    let pairs = texts(upstream).into_iter().zip(texts(engenho));
    pairs
        .filter(|(a, b)| upstream.status == engenho.status && a != b)
        .map(|((path, upstream), (_, engenho))| Difference {
            path: path.to_owned(),
            upstream,
            engenho,
        })
        .collect()
}

/// Returns the status code, followed by the message for an error.
pub(crate) fn summary(response: &Response) -> String {
    match response.body["message"].as_str() {
        Some(message) if !response.is_success() => format!("{} {message}", response.status),
        _ => response.status.to_string(),
    }
}

fn values(path: &str, upstream: Option<&Value>, engenho: Option<&Value>, found: &mut Vec<Difference>) {
    match (upstream, engenho) {
        _ if upstream == engenho => {}
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            for key in a.keys().chain(b.keys()).collect::<BTreeSet<_>>() {
                values(&format!("{path}.{key}"), a.get(key), b.get(key), found);
            }
        }
        (Some(Value::Array(a)), Some(Value::Array(b))) if a.len() == b.len() => {
            for (a, b) in a.iter().zip(b) {
                values(&format!("{path}[]"), Some(a), Some(b), found);
            }
        }
        _ => {
            let show = |value: Option<&Value>| value.map_or_else(|| "absent".to_owned(), Value::to_string);
            let path = path.trim_start_matches('.').to_owned();
            found.push(Difference {
                path,
                upstream: show(upstream),
                engenho: show(engenho),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn differences(pair: [(u16, Value); 2]) -> Vec<String> {
        let pair = pair.map(|(status, body)| Response {
            status,
            body,
            ..Response::default()
        });
        responses(&pair)
            .iter()
            .map(|found| format!("{}: {} / {}", found.path, found.upstream, found.engenho))
            .collect()
    }

    #[test]
    fn null_absent_and_types_are_distinguished() {
        let upstream = json!({"a": [{"b": "1"}], "c": null, "d": [1]});
        let engenho = json!({"a": [{"b": 1}], "d": [1, 2]});
        let expected = ["a[].b: \"1\" / 1", "c: null / absent", "d: [1] / [1,2]"];
        assert_eq!(differences([(200, upstream), (200, engenho)]), expected);
    }

    #[test]
    fn events_are_compared_by_type_order_and_object() {
        let event = |kind: &str, grace: i64| json!({"type": kind, "object": {"grace": grace}});
        let found = |engenho: Vec<Value>| -> Vec<String> {
            let groups = events(&[vec![event("MODIFIED", 0), event("DELETED", 0)], engenho]);
            let all = groups
                .iter()
                .flat_map(|(name, found)| found.iter().map(move |one| (name, one)));
            all.map(|(name, one)| format!("{name}|{}|{}", one.path, one.engenho))
                .collect()
        };
        assert!(found(vec![event("MODIFIED", 0), event("DELETED", 0)]).is_empty());
        assert_eq!(found(vec![event("DELETED", 0)]), ["|(watch events)|[DELETED]"]);
        assert_eq!(
            found(vec![event("DELETED", 0), event("MODIFIED", 0)]),
            ["|(watch events)|[DELETED, MODIFIED]"]
        );
        assert_eq!(
            found(vec![event("MODIFIED", 0), event("DELETED", 30)]),
            ["2 of [MODIFIED, DELETED]|grace|30"]
        );
    }

    #[test]
    fn errors_are_compared_by_status_code() {
        let error = |status, message: &str| (status, json!({"message": message}));
        assert!(differences([error(422, "a"), error(422, "b")]).is_empty());
        assert_eq!(
            differences([error(422, "a"), error(400, "b")]),
            ["(status code): 422 a / 400 b"]
        );
    }
}
