//! The label selector and field selector of a list or watch request.

pub(crate) use engenho_apimachinery::selector::{FieldSelector, Selector as LabelSelector, field_requirements};
use engenho_strategy::field_value;
use serde_json::Value;

use crate::base::object;
use crate::base::projection::Projection;

/// Selectable fields that have no default, so a matching value always occurs literally in the JSON.
const NAME_FIELDS: [&str; 3] = ["metadata.name", "spec.nodeName", "involvedObject.name"];

/// The label selector and field selector of a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Selector {
    /// `labelSelector`.
    pub labels: LabelSelector,
    /// `fieldSelector`.
    pub fields: FieldSelector,
    /// The fields that the selectors read.
    projection: Projection,
}

impl Selector {
    /// Combines the two selectors.
    pub(crate) fn new(labels: LabelSelector, fields: FieldSelector) -> Self {
        // Other selectable fields may be derived from several stored ones.
        let is_path =
            |field: &str| field.starts_with("metadata.") || field.starts_with("spec.") || field == "status.phase";
        let projection = match fields.fields().all(is_path) {
            true => Projection::of(fields.fields().chain(["metadata.labels"])),
            false => Projection::default(),
        };
        Self {
            labels,
            fields,
            projection,
        }
    }

    /// Returns whether an encoded object matches both selectors, and decodes as little of it as possible.
    pub(crate) fn matches_json(&self, json: &[u8]) -> serde_json::Result<bool> {
        Ok(self.is_everything() || (!self.rules_out(json) && self.matches(&self.projection.decode(json)?)))
    }

    /// Returns whether both selectors are empty.
    pub(crate) fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// Returns true if a substring search of the JSON proves that the object does not match. Every kubelet watches pods
    /// by `spec.nodeName`; without this check, each pod change would be parsed once per node.
    pub(crate) fn rules_out(&self, json: &[u8]) -> bool {
        let fields = NAME_FIELDS.iter().filter_map(|field| self.fields.exact(field));
        let is_unescaped = |text: &&str| {
            text.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        };
        let mut required = self.labels.required_values().chain(fields).filter(is_unescaped);
        required.any(|text| memchr::memmem::find(json, text.as_bytes()).is_none())
    }

    /// Returns whether an object matches both selectors.
    pub(crate) fn matches(&self, object: &Value) -> bool {
        self.labels.matches_with(|key| object::label(object, key))
            && self.fields.matches_with(|field| field_value(object, field))
    }
}

#[cfg(test)]
mod tests {
    use engenho_apimachinery::selector::FieldSelectorError;
    use engenho_catalog::Catalog;
    use engenho_features::Features;
    use engenho_features::KubernetesVersion;
    use engenho_strategy::Strategy;
    use serde_json::json;

    use super::*;

    fn parse(text: &str, group: &str, plural: &str) -> Result<FieldSelector, FieldSelectorError> {
        let resource = Catalog::for_version(KubernetesVersion::V1_34)
            .resource(group, "v1", plural)
            .expect("a resource");
        FieldSelector::parse(text, |label| {
            Strategy::new(resource, "", Features::V1_34)
                .field_label(label)
                .map(str::to_owned)
        })
    }

    #[test]
    fn field_selectors_use_the_selectable_fields_of_a_kind() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"restartPolicy": "Always"}});
        let matches = |text: &str| {
            let selector = parse(text, "", "pods").map_err(|error| error.to_string());
            selector.map(|selector| selector.matches_with(|field| field_value(&pod, field)))
        };
        assert_eq!(
            matches("metadata.name=p,spec.nodeName=,spec.hostNetwork=false"),
            Ok(true)
        );
        assert_eq!(matches("spec.restartPolicy!=Always"), Ok(false));
        assert_eq!(
            matches("spec.nope=1"),
            Err("field label not supported: spec.nope".into())
        );
        assert_eq!(matches("x"), Err("invalid selector: 'x'; can't understand 'x'".into()));
        let other = parse("spec.x=1", "apps", "deployments").map_err(|e| e.to_string());
        assert_eq!(
            other,
            Err("\"spec.x\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"".into())
        );
    }
}
