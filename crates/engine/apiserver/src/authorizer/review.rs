//! Conversion between authorization attributes and the spec of a SubjectAccessReview.

use engenho_authz::{Attributes, Identity};
use serde_json::{Map, Value, json};

use crate::base::selector::{LabelSelector, field_requirements};

/// Builds the spec of a v1 SubjectAccessReview for a webhook. Empty fields are omitted.
pub(crate) fn spec(attributes: &Attributes) -> Value {
    let user = &attributes.identity;
    let mut spec = Map::new();
    if attributes.resource_request {
        let mut resource = texts([
            ("namespace", &attributes.namespace),
            ("verb", &attributes.verb),
            ("group", &attributes.group),
            ("version", &attributes.version),
            ("resource", &attributes.resource),
            ("subresource", &attributes.subresource),
            ("name", &attributes.name),
        ]);
        // An unparsable selector is omitted. That is safe: the review then covers more than the request does.
        let fields = field_requirements(&attributes.field_selector).unwrap_or_default();
        let labels = LabelSelector::parse(&attributes.label_selector).unwrap_or_default();
        for (key, requirements) in [("fieldSelector", fields), ("labelSelector", labels.requirements())] {
            if !requirements.is_empty() {
                resource.insert(key.to_owned(), json!({ "requirements": requirements }));
            }
        }
        spec.insert("resourceAttributes".to_owned(), resource.into());
    } else {
        let path = texts([("path", &attributes.path), ("verb", &attributes.verb)]);
        spec.insert("nonResourceAttributes".to_owned(), path.into());
    }
    spec.extend(texts([("user", &user.user)]));
    if !user.groups.is_empty() {
        spec.insert("groups".to_owned(), json!(user.groups));
    }
    if !user.extra.is_empty() {
        spec.insert("extra".to_owned(), json!(user.extra));
    }
    spec.extend(texts([("uid", &user.uid)]));
    spec.into()
}

fn texts<const N: usize>(fields: [(&str, &String); N]) -> Map<String, Value> {
    let there = fields.into_iter().filter(|(_, text)| !text.is_empty());
    there
        .map(|(key, text)| (key.to_owned(), text.as_str().into()))
        .collect()
}

/// Returns the attributes that the spec of a review describes.
pub(crate) fn read_attributes(spec: &Value, identity: Identity) -> Attributes {
    if let Some(path) = spec.get("nonResourceAttributes") {
        let text = |key: &str| path[key].as_str().unwrap_or_default().to_owned();
        return Attributes {
            identity,
            verb: text("verb"),
            path: text("path"),
            ..Attributes::default()
        };
    }
    let resource = &spec["resourceAttributes"];
    let text = |key: &str| resource[key].as_str().unwrap_or_default().to_owned();
    Attributes {
        identity,
        verb: text("verb"),
        resource_request: true,
        group: text("group"),
        version: text("version"),
        resource: text("resource"),
        subresource: text("subresource"),
        namespace: text("namespace"),
        name: text("name"),
        path: String::new(),
        field_selector: selector(&resource["fieldSelector"], field_term),
        label_selector: selector(&resource["labelSelector"], label_term),
    }
}

/// Returns a message for each selector of a review that is ignored, in whole or in part, because it cannot be parsed.
pub(crate) fn selector_errors(spec: &Value) -> Vec<String> {
    let error = |field: &str, term: Term, parses: fn(&str) -> bool| {
        let selector = &spec["resourceAttributes"][field];
        let terms = terms(selector, term);
        let extent = match raw(selector) {
            Some(raw) if !parses(raw) => "ignored",
            None if terms.contains(&None) && terms.iter().any(Option::is_some) => "partially ignored",
            None if terms.contains(&None) => "ignored",
            _ => return None,
        };
        Some(format!("spec.resourceAttributes.{field} {extent} due to parse error"))
    };
    let fields = error("fieldSelector", field_term, |raw| field_requirements(raw).is_some());
    let labels = error("labelSelector", label_term, |raw| LabelSelector::parse(raw).is_ok());
    fields.into_iter().chain(labels).collect()
}

/// Writes a requirement as text, from its key, operator and values; `None` if it is invalid.
type Term = fn(&str, &str, &[&str]) -> Option<String>;

/// Formats a selector as text. Invalid requirements are dropped, as upstream does: a selector with fewer requirements
/// asks for more access.
fn selector(selector: &Value, term: Term) -> String {
    match raw(selector) {
        Some(raw) => raw.to_owned(),
        None => Vec::from_iter(terms(selector, term).into_iter().flatten()).join(","),
    }
}

fn raw(selector: &Value) -> Option<&str> {
    selector["rawSelector"].as_str().filter(|raw| !raw.is_empty())
}

fn terms(selector: &Value, term: Term) -> Vec<Option<String>> {
    let requirements = selector["requirements"].as_array().into_iter().flatten();
    let terms = requirements.map(|requirement| {
        let text = |key: &str| requirement[key].as_str().unwrap_or_default();
        let values = requirement["values"].as_array().into_iter().flatten();
        let values: Vec<&str> = values.filter_map(Value::as_str).collect();
        term(text("key"), text("operator"), &values)
    });
    terms.collect()
}

fn field_term(key: &str, operator: &str, values: &[&str]) -> Option<String> {
    let [value] = values else { return None };
    let value = value.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
    match operator {
        "In" => Some(format!("{key}={value}")),
        "NotIn" => Some(format!("{key}!={value}")),
        _ => None,
    }
}

fn label_term(key: &str, operator: &str, values: &[&str]) -> Option<String> {
    let term = match (operator, values) {
        ("In", [_, ..]) => format!("{key} in ({})", values.join(",")),
        ("NotIn", [_, ..]) => format!("{key} notin ({})", values.join(",")),
        ("Exists", []) => key.to_owned(),
        ("DoesNotExist", []) => format!("!{key}"),
        _ => return None,
    };
    // An invalid term must not invalidate the whole selector.
    LabelSelector::parse(&term).is_ok().then_some(term)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_round_trip_through_the_review_spec() {
        let spec_of = json!({
            "user": "jane", "groups": ["dev"], "extra": {"team": ["blue"]}, "uid": "7",
            "resourceAttributes": {
                "namespace": "ns", "verb": "list", "version": "v1", "resource": "pods",
                "fieldSelector": {"requirements": [
                    {"key": "spec.nodeName", "operator": "In", "values": ["n1"]},
                    {"key": "status.phase", "operator": "NotIn", "values": ["a,b"]},
                ]},
                "labelSelector": {"requirements": [
                    {"key": "app", "operator": "In", "values": ["a", "b"]},
                    {"key": "old", "operator": "DoesNotExist"},
                    {"key": "tier", "operator": "Exists"},
                    {"key": "zone", "operator": "NotIn", "values": ["z"]},
                ]},
            },
        });
        let identity = Identity {
            user: "jane".into(),
            uid: "7".into(),
            groups: vec!["dev".into()],
            extra: [("team".to_owned(), vec!["blue".to_owned()])].into(),
        };
        let attributes = read_attributes(&spec_of, identity);
        assert_eq!(attributes.field_selector, "spec.nodeName=n1,status.phase!=a\\,b");
        assert_eq!(attributes.label_selector, "app in (a,b),!old,tier,zone notin (z)");
        assert_eq!(spec(&attributes), spec_of);
        let path = json!({"user": "jane", "nonResourceAttributes": {"path": "/x", "verb": "get"}});
        let jane = Identity {
            user: "jane".into(),
            ..Identity::default()
        };
        assert_eq!(spec(&read_attributes(&path, jane)), path);
    }

    #[test]
    fn invalid_selector_requirements_are_dropped() {
        let spec_of = json!({"resourceAttributes": {
            "fieldSelector": {"requirements": [
                {"key": "a", "operator": "Exists"}, {"key": "b", "operator": "In", "values": ["1", "2"]},
            ]},
            "labelSelector": {"requirements": [
                {"key": "???", "operator": "Exists"}, {"key": "b", "operator": "In"}, {"key": "c", "operator": "Exists"},
            ]},
        }});
        let attributes = read_attributes(&spec_of, Identity::default());
        assert_eq!(
            (attributes.field_selector.as_str(), attributes.label_selector.as_str()),
            ("", "c")
        );
        let expected = [
            "spec.resourceAttributes.fieldSelector ignored due to parse error",
            "spec.resourceAttributes.labelSelector partially ignored due to parse error",
        ];
        assert_eq!(selector_errors(&spec_of), expected);
        let raw = json!({"resourceAttributes": {"fieldSelector": {"rawSelector": "a=b"}}});
        assert!(selector_errors(&raw).is_empty());
        assert_eq!(read_attributes(&raw, Identity::default()).field_selector, "a=b");
        let broken = Attributes {
            resource_request: true,
            field_selector: "x".into(),
            label_selector: "===".into(),
            ..Attributes::default()
        };
        assert_eq!(spec(&broken), json!({"resourceAttributes": {}}));
    }
}
