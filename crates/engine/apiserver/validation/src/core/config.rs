//! ConfigMap and Secret validation.

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use engenho_apimachinery::json::{entries, flag, given, same, text};
use engenho_apimachinery::token_secret::{self, ACCOUNT_NAME};
use engenho_features::Features;
use serde_json::Value;

use crate::errors::Errors;
use crate::scalars::formats::config_key;
use crate::scalars::json_syntax::not_a_map;
use crate::{FieldError, Path};

const BYTES_MAX: usize = 1024 * 1024;
const IMMUTABLE: &str = "field is immutable when `immutable` is set";

const UNPADDED: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireNone),
);

/// Decodes base64 up to the padding or the first invalid character. White space is ignored.
fn decoded(text: &str) -> Vec<u8> {
    let mut digits: Vec<u8> = text
        .bytes()
        .filter(|b| !b.is_ascii_whitespace())
        .take_while(|b| b.is_ascii_alphanumeric() || b"+/".contains(b))
        .collect();
    // A single digit holds less than a byte.
    if digits.len() % 4 == 1 {
        digits.pop();
    }
    UNPADDED.decode(digits).unwrap_or_default()
}

fn keys(map: &Value, path: &Path, errors: &mut Errors) {
    for (key, _) in entries(map) {
        errors.check(config_key, key, &path.key(key));
    }
}

fn decoded_bytes(map: &Value) -> usize {
    entries(map).iter().map(|(_, value)| decoded(text(value)).len()).sum()
}

/// Validates a ConfigMap on create.
pub(crate) fn create_config_map(map: &Value, features: Features) -> Vec<FieldError> {
    let (data, binary) = (&map["data"], &map["binaryData"]);
    Errors::with(features, |errors| {
        let path = Path::Root.child("data");
        for (key, _) in entries(data) {
            errors.check(config_key, key, &path.key(key));
            if binary.get(key).is_some() {
                errors.invalid(path.key(key), key, "duplicate of key present in binaryData");
            }
        }
        keys(binary, &Path::Root.child("binaryData"), errors);
        let texts: usize = entries(data).iter().map(|(_, value)| text(value).len()).sum();
        if texts + decoded_bytes(binary) > BYTES_MAX {
            errors.push(FieldError::too_long("[]", BYTES_MAX));
        }
    })
}

fn check_immutable(new: &Value, old: &Value, fields: &[&str], errors: &mut Errors) {
    if !flag(&old["immutable"]) {
        return;
    }
    if !flag(&new["immutable"]) {
        errors.forbidden("immutable", IMMUTABLE);
    }
    for field in fields {
        if !same(&new[*field], &old[*field]) {
            errors.forbidden(*field, IMMUTABLE);
        }
    }
}

/// Validates a ConfigMap update.
pub(crate) fn update_config_map(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        check_immutable(new, old, &["data", "binaryData"], errors);
        errors.extend(create_config_map(new, features));
    })
}

/// Validates a Secret on create.
pub(crate) fn create_secret(secret: &Value, features: Features) -> Vec<FieldError> {
    let (data, path) = (&secret["data"], Path::Root.child("data"));
    Errors::with(features, |errors| {
        keys(data, &path, errors);
        if decoded_bytes(data) > BYTES_MAX {
            errors.push(FieldError::too_long(path, BYTES_MAX));
        }
        of_type(secret, &path, errors);
    })
}

fn of_type(secret: &Value, path: &Path, errors: &mut Errors) {
    let data = &secret["data"];
    let has = |key: &str| data.get(key).is_some();
    match text(&secret["type"]) {
        token_secret::TYPE if text(&secret["metadata"]["annotations"][ACCOUNT_NAME]).is_empty() => {
            let metadata = Path::Root.child("metadata");
            errors.required(metadata.child("annotations").key(ACCOUNT_NAME), "");
        }
        "kubernetes.io/dockercfg" => registries(data, ".dockercfg", path, errors),
        "kubernetes.io/dockerconfigjson" => registries(data, ".dockerconfigjson", path, errors),
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
            errors.required(path.key("username"), "");
            errors.required(path.key("password"), "");
        }
        "kubernetes.io/ssh-auth" if text(&data["ssh-privatekey"]).is_empty() => {
            errors.required(path.key("ssh-privatekey"), "");
        }
        "kubernetes.io/tls" => {
            for key in ["tls.crt", "tls.key"].into_iter().filter(|key| !has(key)) {
                errors.required(path.key(key), "");
            }
        }
        _ => {}
    }
}

fn registries(data: &Value, key: &str, path: &Path, errors: &mut Errors) {
    let field = path.key(key);
    match data.get(key) {
        None => errors.required(field, ""),
        Some(value) => {
            if let Some(why) = not_a_map(&decoded(text(value))) {
                errors.invalid(field, "<secret contents redacted>", &why);
            }
        }
    }
}

/// Validates a Secret update.
pub(crate) fn update_secret(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        if given(&new["type"]) || given(&old["type"]) {
            errors.immutable(&new["type"], &old["type"], &Path::Root.child("type"));
        }
        check_immutable(new, old, &["data"], errors);
        errors.extend(create_secret(new, features));
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn base64_is_decoded_leniently() {
        assert_eq!(decoded("eHg="), b"xx");
        assert_eq!(decoded("TWFu\nTQ=="), b"ManM");
        assert_eq!(decoded("*"), b"");
    }

    #[test]
    fn secret_type_determines_required_keys() {
        let fields = |secret: Value| -> Vec<String> {
            create_secret(&secret, Features::V1_34)
                .into_iter()
                .map(|e| e.field)
                .collect()
        };
        assert_eq!(
            fields(json!({"type": "kubernetes.io/tls"})),
            ["data[tls.crt]", "data[tls.key]"]
        );
        assert!(fields(json!({"type": "kubernetes.io/basic-auth", "data": {"password": ""}})).is_empty());
        let bad = json!({"type": "kubernetes.io/dockercfg", "data": {".dockercfg": "eHg="}});
        assert!(
            create_secret(&bad, Features::V1_34)[0]
                .message
                .ends_with("invalid character 'x' looking for beginning of value")
        );
    }

    #[test]
    fn immutable_config_map_cannot_change() {
        let old = json!({"immutable": true, "data": {"a": "b"}});
        let new = json!({"data": {"a": "c"}});
        assert_eq!(update_config_map(&new, &old, Features::V1_34).len(), 2);
    }
}
