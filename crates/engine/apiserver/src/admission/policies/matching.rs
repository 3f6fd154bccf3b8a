//! Matching of requests against the resource rules, namespace selector and object selector of a policy or webhook.

use engenho_apimachinery::json::{items, text, texts};
use engenho_apimachinery::json_selector;
use engenho_catalog::Resource;
use serde_json::Value;

use super::attributes::{Attributes, GroupVersionName, Operation};

/// The resource and kind under which a rule matched the request.
pub(in crate::admission) struct Matched<'a> {
    /// The matched resource.
    pub resource: GroupVersionName,
    /// The matched kind.
    pub kind: GroupVersionName,
    /// The resource to convert the object to, if it differs from the requested one.
    pub version: Option<&'a Resource>,
}

/// Matches a request against `matchConstraints` or `matchResources`. `namespace` loads the request's Namespace.
///
/// # Errors
/// The rules match, but the Namespace cannot be loaded.
pub(super) fn matches<'a>(
    criteria: &Value,
    attributes: &Attributes<'a>,
    namespace: &impl Fn() -> Result<Value, String>,
) -> Result<Option<Matched<'a>>, String> {
    let in_namespace = in_namespace(&criteria["namespaceSelector"], attributes, namespace);
    if in_namespace == Ok(false) || !selects_object(&criteria["objectSelector"], attributes) {
        return Ok(None);
    }
    let exact = text(&criteria["matchPolicy"]) != "Equivalent";
    if by_rules(items(&criteria["excludeResourceRules"]), exact, attributes).is_some() {
        return Ok(None);
    }
    let rules = items(&criteria["resourceRules"]);
    let matched = if rules.is_empty() {
        Some(as_requested(attributes))
    } else {
        by_rules(rules, exact, attributes)
    };
    match in_namespace {
        Err(error) if matched.is_some() => Err(error),
        _ => Ok(matched),
    }
}

fn as_requested<'a>(attributes: &Attributes<'a>) -> Matched<'a> {
    Matched {
        resource: GroupVersionName::resource(&attributes.context.resource),
        kind: attributes.kind(),
        version: None,
    }
}

/// Matches a request against rules. Unless `exact`, equivalent resources in other versions or groups match too.
pub(in crate::admission) fn by_rules<'a>(
    rules: &[Value],
    exact: bool,
    attributes: &Attributes<'a>,
) -> Option<Matched<'a>> {
    let requested = &*attributes.context.resource;
    let about = |resource: &Resource| rules.iter().any(|rule| is_about(rule, attributes, resource));
    if about(requested) {
        return Some(as_requested(attributes));
    }
    if exact || rules.is_empty() {
        return None;
    }
    // Equivalent resources: other versions or groups that serve the same stored objects.
    let prefix = requested.storage_prefix();
    let others = attributes.context.catalog.resources().filter(|other| {
        other.plural == requested.plural
            && (&other.group, &other.version) != (&requested.group, &requested.version)
            && other.is_stored()
            && other.storage_prefix() == prefix
    });
    let mut others = others.map(|other| &**other).filter(|other| about(other));
    others.next().map(|other| Matched {
        resource: GroupVersionName::resource(other),
        kind: GroupVersionName::kind(other, attributes.subresource),
        version: Some(other),
    })
}

fn is_about(rule: &Value, attributes: &Attributes<'_>, resource: &Resource) -> bool {
    let listed = |key: &str, wanted: &str| texts(&rule[key]).any(|item| item == "*" || item == wanted);
    let scoped = match text(&rule["scope"]) {
        "Namespaced" => !attributes.is_namespace() && !attributes.namespace().is_empty(),
        "Cluster" => attributes.is_namespace() || attributes.namespace().is_empty(),
        _ => true,
    };
    let named = || {
        let mut names = texts(&rule["resourceNames"]).peekable();
        names.peek().is_none() || names.any(|name| name == attributes.name)
    };
    let part = |written: &str| {
        let (plural, subresource) = written.split_once('/').unwrap_or((written, ""));
        (plural == "*" || plural == resource.plural) && (subresource == "*" || subresource == attributes.subresource)
    };
    scoped
        && listed("operations", attributes.operation.word())
        && listed("apiGroups", &resource.group)
        && listed("apiVersions", &resource.version)
        && texts(&rule["resources"]).any(part)
        && named()
}

/// Matches the request's namespace against a `namespaceSelector`.
pub(in crate::admission) fn in_namespace<E>(
    selector: &Value,
    attributes: &Attributes<'_>,
    namespace: &impl Fn() -> Result<Value, E>,
) -> Result<bool, E> {
    let about_namespaces = attributes.context.resource.plural == "namespaces";
    if json_selector::is_empty(selector) || attributes.namespace().is_empty() && !about_namespaces {
        return Ok(true);
    }
    // A Namespace that is being written is matched by its new labels.
    let written = matches!(attributes.operation, Operation::Create | Operation::Update);
    if about_namespaces && attributes.subresource.is_empty() && written {
        return Ok(json_selector::selects(selector, attributes.object));
    }
    Ok(json_selector::selects(selector, &namespace()?))
}

/// Returns whether the new or the old object matches an `objectSelector`.
pub(in crate::admission) fn selects_object(selector: &Value, attributes: &Attributes<'_>) -> bool {
    let selects = |object: &Value| object.is_object() && json_selector::selects(selector, object);
    json_selector::is_empty(selector) || selects(attributes.object) || selects(attributes.old)
}
