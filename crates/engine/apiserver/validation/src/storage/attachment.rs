//! VolumeAttachment validation.

use engenho_apimachinery::json::{entries, given, int, optional_int, optional_text, same, text};
use engenho_features::Features;
use serde_json::Value;

use crate::core::persistent_volume::inline_spec;
use crate::gojson::{self, Shape};
use crate::labels::check;
use crate::names::dns_subdomain;
use crate::scalars::formats::range_text;
use crate::shared::{Errors, driver_name};
use crate::versions::since_1_36;
use crate::{FieldError, Path};

const METADATA_BYTES_MAX: usize = 256 * 1024;
const MESSAGE_BYTES_MAX: usize = 1024;
const SOURCE: Shape = Shape::Struct(&[
    ("PersistentVolumeName", "persistentVolumeName", Shape::Same),
    ("InlineVolumeSpec", "inlineVolumeSpec", Shape::Same),
]);
const SPEC: Shape = Shape::Struct(&[
    ("Attacher", "attacher", Shape::Text),
    ("Source", "source", SOURCE),
    ("NodeName", "nodeName", Shape::Text),
]);

/// Validates a VolumeAttachment on create.
pub(crate) fn create(object: &Value, features: Features) -> Errors {
    let mut errors = validate(object, features);
    if !since_1_36(features) {
        errors.extend(attacher(&object["spec"], features));
        errors.extend(volume_name(&object["spec"]));
    }
    errors
}

fn attacher(spec: &Value, features: Features) -> Errors {
    driver_name(text(&spec["attacher"]), &Path::Root.child("spec.attacher"), features)
}

fn volume_name(spec: &Value) -> Errors {
    let path = Path::Root.child("spec.source.persistentVolumeName");
    let name = optional_text(&spec["source"]["persistentVolumeName"]);
    name.map_or_else(Errors::new, |name| check(dns_subdomain, name, &path))
}

/// Validates an update of a VolumeAttachment or its status. Kubernetes 1.34 checks the object twice.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Errors {
    let mut errors = validate(new, features);
    if !since_1_36(features) {
        errors.extend(errors.clone());
    }
    if !same(&new["spec"], &old["spec"]) {
        errors.push(gojson::invalid("spec", &SPEC, &new["spec"], "field is immutable"));
    }
    errors
}

/// Validates a status update.
pub(crate) fn update_status(new: &Value, old: &Value, features: Features) -> Errors {
    update(new, old, features)
}

fn validate(object: &Value, features: Features) -> Errors {
    let mut errors = Errors::new();
    let spec = &object["spec"];
    let path = Path::Root.child("spec");
    if since_1_36(features) {
        errors.extend(attacher(spec, features));
    } else if text(&spec["attacher"]).is_empty() {
        errors.push(FieldError::required(path.child("attacher"), ""));
    }
    errors.extend(source(&spec["source"], &path.child("source"), features));
    errors.extend(check(dns_subdomain, text(&spec["nodeName"]), &path.child("nodeName")));
    errors.extend(status(&object["status"]));
    if since_1_36(features) {
        errors.extend(volume_name(spec));
    }
    errors
}

fn source(source: &Value, path: &Path<'_>, features: Features) -> Errors {
    let detail = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    let inline = &source["inlineVolumeSpec"];
    match (given(inline), optional_text(&source["persistentVolumeName"])) {
        (false, None) => vec![FieldError::required(path, detail)],
        (true, Some(_)) => vec![FieldError::forbidden(path, detail)],
        (false, Some("")) => {
            let detail = "must specify non empty persistentVolumeName";
            vec![FieldError::required(path.child("persistentVolumeName"), detail)]
        }
        (false, Some(_)) => Errors::new(),
        (true, None) => {
            let at = path.child("inlineVolumeSpec");
            crate::errors::Errors::with(features, |errors| inline_spec(inline, &at, errors))
        }
    }
}

fn status(status: &Value) -> Errors {
    let mut errors = Errors::new();
    let path = Path::Root.child("status");
    let metadata = entries(&status["attachmentMetadata"]);
    let bytes: usize = metadata.iter().map(|(key, value)| key.len() + text(value).len()).sum();
    if bytes > METADATA_BYTES_MAX {
        errors.push(FieldError::too_long(
            path.child("attachmentMetadata"),
            METADATA_BYTES_MAX,
        ));
    }
    for key in ["attachError", "detachError"] {
        let at = path.child(key);
        if text(&status[key]["message"]).len() > MESSAGE_BYTES_MAX {
            // As upstream, the message names a different limit than the one that is checked.
            errors.push(FieldError::too_long(at.child("message"), METADATA_BYTES_MAX));
        }
        if optional_int(&status[key]["errorCode"]).is_some_and(|code| code < 0) {
            let code = int(&status[key]["errorCode"]);
            let detail = range_text(0, i64::from(i32::MAX));
            errors.push(FieldError::invalid(at.child("errorCode"), code, &detail));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn attachment(node: &str) -> Value {
        json!({"spec": {"attacher": "a.example.com", "nodeName": node, "source": {"persistentVolumeName": "pv"}}})
    }

    #[test]
    fn spec_is_immutable() {
        assert!(create(&attachment("n"), Features::V1_34).is_empty());
        assert_eq!(
            update(&attachment("z"), &attachment("n"), Features::V1_34)[0].message,
            r#"Invalid value: {"Attacher":"a.example.com","Source":{"PersistentVolumeName":"pv","InlineVolumeSpec":null},"NodeName":"z"}: field is immutable"#
        );
    }

    #[test]
    fn exactly_one_valid_source_is_required() {
        let mut both = attachment("n");
        both["spec"]["source"]["inlineVolumeSpec"] = json!({});
        assert_eq!(create(&both, Features::V1_34).len(), 1);
        let inline = json!({"spec": {"source": {"inlineVolumeSpec": {"capacity": {"a": "1"}}}}});
        let field = "spec.source.inlineVolumeSpec.capacity";
        assert!(
            create(&inline, Features::V1_34)
                .iter()
                .any(|error| error.field == field)
        );
    }
}
