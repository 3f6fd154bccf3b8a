//! Defaults of CustomResourceDefinitions and APIServices.

use serde_json::{Value, json};

use crate::admission::SERVICE_PORT;
use crate::fields::{Fields, is_empty_or_missing, object, object_or_insert, set_if_empty, set_if_missing, text};

/// Applies the defaults of an APIService.
pub(crate) fn api_service(service: &mut Fields) {
    if let Some(service) = object(service, "spec").and_then(|spec| object(spec, "service")) {
        set_if_missing(service, "port", SERVICE_PORT);
    }
}

/// Applies the defaults of a CRD: the names derived from the kind, the conversion strategy and the initial
/// `storedVersions`.
pub(crate) fn resource_definition(definition: &mut Fields) {
    let Some(spec) = object_or_insert(definition, "spec") else {
        return;
    };
    if let Some(names) = object_or_insert(spec, "names") {
        let kind = text(names, "kind").to_owned();
        if !kind.is_empty() {
            set_if_empty(names, "singular", &kind.to_lowercase());
            set_if_empty(names, "listKind", &format!("{kind}List"));
        }
    }
    set_if_missing(spec, "conversion", json!({"strategy": "None"}));
    let service = object(spec, "conversion")
        .and_then(|conversion| object(conversion, "webhook"))
        .and_then(|webhook| object(webhook, "clientConfig"))
        .and_then(|config| object(config, "service"));
    if let Some(service) = service {
        set_if_missing(service, "port", SERVICE_PORT);
    }
    let stored = stored_version(spec).map(Value::from);
    if let Some(stored) = stored
        && let Some(status) = object_or_insert(definition, "status")
        && is_empty_or_missing(status, "storedVersions")
    {
        status.insert("storedVersions".to_owned(), vec![stored].into());
    }
}

fn stored_version(spec: &Fields) -> Option<&str> {
    let versions = spec.get("versions")?.as_array()?;
    let stored = versions
        .iter()
        .find(|version| version.get("storage").is_some_and(|s| s == true))?;
    stored.get("name")?.as_str()
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::json;

    #[test]
    fn crd_names_are_derived_from_kind() {
        let versions = json!([{"name": "v1"}, {"name": "v2", "storage": true}]);
        let mut object = json!({"spec": {"names": {"kind": "FooBar"}, "versions": versions}});
        V1_34.apply("apiextensions.k8s.io", "v1", "customresourcedefinitions", &mut object);
        let names = json!({"kind": "FooBar", "singular": "foobar", "listKind": "FooBarList"});
        let expected = json!({
            "spec": {"names": names, "versions": versions, "conversion": {"strategy": "None"}},
            "status": {"storedVersions": ["v2"]},
        });
        assert_eq!(object, expected);
    }

    #[test]
    fn service_reference_port_defaults_to_443() {
        let service = json!({"webhook": {"clientConfig": {"service": {"name": "s"}}}});
        let mut object = json!({"spec": {"conversion": service}});
        V1_34.apply("apiextensions.k8s.io", "v1", "customresourcedefinitions", &mut object);
        assert_eq!(
            object["spec"]["conversion"]["webhook"]["clientConfig"]["service"]["port"],
            443
        );
        let mut object = json!({"spec": {"service": {"name": "s"}}});
        V1_34.apply("apiregistration.k8s.io", "v1", "apiservices", &mut object);
        assert_eq!(object["spec"]["service"]["port"], 443);
        let local = json!({"spec": {}});
        let mut object = local.clone();
        V1_34.apply("apiregistration.k8s.io", "v1", "apiservices", &mut object);
        assert_eq!(object, local);
    }
}
