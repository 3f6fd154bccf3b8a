//! Defaults of Namespaces, Nodes, LimitRanges, ResourceQuotas, Secrets, PriorityClasses, RuntimeClasses and
//! TokenRequests.

use data_encoding::BASE64;
use serde_json::Value;

use crate::fields::{
    Fields, add_missing, is_missing, items, object, object_or_insert, set_if_empty, set_if_missing,
    sync_singular_and_plural, text,
};
use crate::resources;

/// Label that holds a Namespace's name.
const NAMESPACE_LABEL: &str = "kubernetes.io/metadata.name";
/// Default lifetime of a requested service account token.
const TOKEN_SECONDS: i64 = 3600;

/// Applies the defaults of a Namespace. The name label is set once the Namespace has a name.
pub(crate) fn namespace(namespace: &mut Fields) {
    if let Some(meta) = object(namespace, "metadata") {
        let name = text(meta, "name").to_owned();
        if !name.is_empty()
            && let Some(labels) = object_or_insert(meta, "labels")
        {
            labels.insert(NAMESPACE_LABEL.to_owned(), name.into());
        }
    }
    if let Some(status) = object_or_insert(namespace, "status") {
        set_if_empty(status, "phase", "Active");
    }
}

/// Applies the defaults of a Node. `allocatable` defaults to `capacity`.
pub(crate) fn node(node: &mut Fields) {
    if let Some(spec) = object(node, "spec") {
        sync_singular_and_plural(spec, "podCIDR", "podCIDRs", |range| range.into(), Value::as_str);
    }
    let Some(status) = object(node, "status") else {
        return;
    };
    if is_missing(status, "allocatable")
        && let Some(capacity) = status.get("capacity").filter(|c| c.is_object()).cloned()
    {
        status.insert("allocatable".to_owned(), capacity);
    }
    resources::round(status, &["capacity", "allocatable"]);
}

/// Applies the defaults of a LimitRange. For containers, `default` defaults to `max`, and `defaultRequest` to `default`
/// or else `min`.
pub(crate) fn limit_range(range: &mut Fields) {
    const LISTS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];
    for limit in object(range, "spec").into_iter().flat_map(|spec| items(spec, "limits")) {
        if text(limit, "type") == "Container" {
            for (list, source) in [
                ("default", "max"),
                ("defaultRequest", "default"),
                ("defaultRequest", "min"),
            ] {
                let source = limit.get(source).and_then(Value::as_object).cloned();
                add_missing(limit, list, source.as_ref());
            }
        }
        resources::round(limit, &LISTS);
    }
}

/// Applies the defaults of a ResourceQuota.
pub(crate) fn resource_quota(quota: &mut Fields) {
    if let Some(spec) = object(quota, "spec") {
        resources::round(spec, &["hard"]);
    }
    if let Some(status) = object(quota, "status") {
        resources::round(status, &["hard", "used"]);
    }
}

/// Applies the defaults of a Secret, and merges the write-only `stringData` into `data`.
pub(crate) fn secret(secret: &mut Fields) {
    set_if_empty(secret, "type", "Opaque");
    let Some(Value::Object(texts)) = secret.get("stringData") else {
        return;
    };
    let encoded: Option<Fields> = texts
        .iter()
        .map(|(key, text)| match text {
            Value::String(text) => Some((key.clone(), BASE64.encode(text.as_bytes()).into())),
            Value::Null => Some((key.clone(), "".into())),
            _ => None,
        })
        .collect();
    let Some(encoded) = encoded else {
        return;
    };
    if encoded.is_empty()
        || object_or_insert(secret, "data")
            .map(|data| data.extend(encoded))
            .is_some()
    {
        secret.remove("stringData");
    }
}

/// Applies the defaults of a PriorityClass.
pub(crate) fn priority_class(class: &mut Fields) {
    set_if_missing(class, "preemptionPolicy", "PreemptLowerPriority");
}

/// Applies the defaults of a RuntimeClass.
pub(crate) fn runtime_class(class: &mut Fields) {
    if let Some(overhead) = object(class, "overhead") {
        resources::round(overhead, &["podFixed"]);
    }
}

/// Applies the defaults of a PodCertificateRequest.
pub(crate) fn pod_certificate_request(request: &mut Fields) {
    if let Some(spec) = object_or_insert(request, "spec") {
        set_if_missing(spec, "maxExpirationSeconds", 24 * 3600);
    }
}

/// Applies the defaults of a TokenRequest.
pub(crate) fn token_request(request: &mut Fields) {
    if let Some(spec) = object_or_insert(request, "spec") {
        set_if_missing(spec, "expirationSeconds", TOKEN_SECONDS);
    }
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::{Value, json};

    fn applied(plural: &str, mut object: Value) -> Value {
        V1_34.apply("", "v1", plural, &mut object);
        object
    }

    #[test]
    fn namespace_gets_name_label() {
        let object = applied("namespaces", json!({"metadata": {"name": "a", "labels": {"b": "c"}}}));
        let expected = json!({
            "metadata": {"name": "a", "labels": {"b": "c", "kubernetes.io/metadata.name": "a"}},
            "status": {"phase": "Active"},
        });
        assert_eq!(object, expected);
        let unnamed = applied("namespaces", json!({"metadata": {"generateName": "a"}}));
        assert_eq!(unnamed["metadata"], json!({"generateName": "a"}));
    }

    #[test]
    fn node_allocatable_defaults_to_capacity() {
        let object = applied("nodes", json!({"status": {"capacity": {"cpu": "4000m"}}}));
        assert_eq!(
            object["status"],
            json!({"capacity": {"cpu": "4"}, "allocatable": {"cpu": "4"}})
        );
        assert_eq!(applied("nodes", json!({"status": {}})), json!({"status": {}}));
        let object = applied("nodes", json!({"spec": {"podCIDR": "10.0.0.0/24"}}));
        assert_eq!(object["spec"]["podCIDRs"], json!(["10.0.0.0/24"]));
    }

    #[test]
    fn limit_range_defaults_derive_from_max_and_min() {
        let limits = json!([
            {"type": "Container", "max": {"cpu": "2", "memory": "1Gi"}, "min": {"cpu": "1", "disk": "1k"}, "default": {"cpu": "1500m"}},
            {"type": "Pod", "max": {"cpu": "2"}},
            {"type": "Container"},
        ]);
        let object = applied("limitranges", json!({"spec": {"limits": limits}}));
        let expected = json!([
            {
                "type": "Container", "max": {"cpu": "2", "memory": "1Gi"}, "min": {"cpu": "1", "disk": "1k"},
                "default": {"cpu": "1500m", "memory": "1Gi"},
                "defaultRequest": {"cpu": "1500m", "memory": "1Gi", "disk": "1k"},
            },
            {"type": "Pod", "max": {"cpu": "2"}},
            {"type": "Container"},
        ]);
        assert_eq!(object["spec"]["limits"], expected);
    }

    #[test]
    fn string_data_is_merged_into_data() {
        let given = json!({"type": "", "data": {"a": "dg==", "b": "dg=="}, "stringData": {"a": "é"}});
        let expected = json!({"type": "Opaque", "data": {"a": "w6k=", "b": "dg=="}});
        assert_eq!(applied("secrets", given), expected);
        let hostile = json!({"type": "t", "stringData": {"a": 1}});
        assert_eq!(applied("secrets", hostile.clone()), hostile);
        let hostile = json!({"type": "t", "stringData": {"a": "x"}, "data": []});
        assert_eq!(applied("secrets", hostile.clone()), hostile);
    }
}
