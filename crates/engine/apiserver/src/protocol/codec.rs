//! Decoding of JSON, YAML and protobuf request bodies, with field validation and upstream's error messages.

use bytes::Bytes;
use engenho_catalog::{Catalog, Resource};
use engenho_crd::{Definition, Version};
use engenho_patch::{IndexedSchema, decode, prune, round_trip, typecheck};
use engenho_protobuf::{Codec, DecodeError};
use http::HeaderMap;
use serde_json::Value;

use crate::protocol::negotiate;
use crate::protocol::options::FieldValidation;
use crate::protocol::status::Status;

/// The GroupVersionKind that a body must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Expected<'a> {
    /// API group, empty for the core group.
    pub group: &'a str,
    /// API version.
    pub version: &'a str,
    /// Kind.
    pub kind: &'a str,
}

impl<'a> Expected<'a> {
    /// Returns the GroupVersionKind of a resource's objects.
    pub(crate) fn of(resource: &'a Resource) -> Self {
        Self {
            group: &resource.group,
            version: &resource.version,
            kind: &resource.kind,
        }
    }

    /// Returns the schema of the kind.
    pub(crate) fn schema<'c>(&self, catalog: &'c Catalog) -> Option<IndexedSchema<'c>> {
        let Self { group, version, kind } = *self;
        match catalog.kind(group, version, kind) {
            Some(resource) => IndexedSchema::of(resource),
            None => catalog
                .definitions()
                .by_kind(group, version, kind)
                .map(IndexedSchema::builtin),
        }
    }

    /// Returns the `apiVersion`, such as `v1` or `apps/v1`.
    pub(crate) fn api_version(&self) -> String {
        engenho_catalog::resource::api_version(self.group, self.version)
    }
}

/// Serialisation format of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// JSON
    Json,
    /// YAML
    Yaml,
    /// Kubernetes protobuf, with its envelope
    Protobuf,
}

/// Determines the format from the `Content-Type` header.
pub(crate) fn format(headers: &HeaderMap) -> Result<Format, Status> {
    match negotiate::content_type(headers).as_str() {
        "" | "application/json" => Ok(Format::Json),
        "application/yaml" => Ok(Format::Yaml),
        "application/vnd.kubernetes.protobuf" => Ok(Format::Protobuf),
        _ => Err(Status::unsupported_media_type(negotiate::OBJECT_TYPES)),
    }
}

/// A parsed body and its strict decoding errors.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Parsed {
    /// The value.
    pub value: Value,
    /// Messages about duplicate fields. YAML combines them into one.
    pub strict_errors: Vec<String>,
}

/// Converts strict decoding errors to warnings.
pub(crate) fn warnings_of(strict_errors: &[String]) -> impl Iterator<Item = String> {
    strict_errors
        .iter()
        .flat_map(|text| engenho_yaml::warnings(text))
        .map(str::to_owned)
}

/// Converts a YAML body to JSON, and returns it with its strict decoding error. JSON passes through.
fn to_json(bytes: &Bytes, format: Format) -> Result<(Bytes, Option<String>), String> {
    if format != Format::Yaml {
        return Ok((bytes.clone(), None));
    }
    let decoded = engenho_yaml::decode(bytes).map_err(|error| error.to_string())?;
    let json = serde_json::to_vec(&decoded.value).map_err(|error| error.to_string())?;
    Ok((json.into(), decoded.strict_error()))
}

/// Returns upstream's message for malformed JSON.
fn no_json(error: &decode::DecodeError) -> String {
    format!("couldn't get version/kind; json parse error: {error}")
}

/// Parses a body without checking its kind.
pub(crate) fn parse(
    bytes: &Bytes,
    format: Format,
    expected: &Expected<'_>,
    catalog: &Catalog,
) -> Result<Parsed, String> {
    match format {
        Format::Protobuf => {
            let default = expected.api_version();
            let codec = Codec::for_version(catalog.kubernetes_version());
            let value = codec
                .decode(bytes, Some((&default, expected.kind)))
                .map_err(|e| e.to_string())?;
            Ok(Parsed {
                value,
                strict_errors: Vec::new(),
            })
        }
        Format::Json | Format::Yaml => {
            let (json, duplicates) = to_json(bytes, format)?;
            let decoded = decode::json(&json).map_err(|error| no_json(&error))?;
            Ok(Parsed {
                value: decoded.value,
                strict_errors: duplicates.into_iter().chain(decoded.strict_errors).collect(),
            })
        }
    }
}

/// Decodes an object of a built-in kind. Unknown fields are dropped; `validation` decides whether they are also added
/// to `warnings` or fail the request.
pub(crate) fn decode_object(
    bytes: &Bytes,
    format: Format,
    expected: &Expected<'_>,
    catalog: &Catalog,
    validation: FieldValidation,
    warnings: &mut Vec<String>,
) -> Result<Value, Status> {
    let unreadable = |error: String| {
        Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): {error} ({})",
            expected.kind,
            summary(bytes)
        ))
    };
    let schema = expected.schema(catalog);
    let parsed = match (&schema, format) {
        // Reports unknown and duplicate fields in document order.
        (Some(schema), Format::Json | Format::Yaml) => {
            let (json, duplicates) = to_json(bytes, format).map_err(unreadable)?;
            let decoded = decode::json_typed(&json, schema).map_err(|error| unreadable(no_json(&error)))?;
            Parsed {
                value: decoded.value,
                strict_errors: duplicates.into_iter().chain(decoded.strict_errors).collect(),
            }
        }
        (_, Format::Protobuf) => Parsed {
            value: decode_protobuf(bytes, expected, catalog)?,
            strict_errors: Vec::new(),
        },
        _ => parse(bytes, format, expected, catalog).map_err(unreadable)?,
    };
    let mut value = parsed.value;
    if value.is_null() {
        // As in Go, decoding null leaves a typed object empty. An empty YAML document is null.
        value = Value::Object(serde_json::Map::new());
    }
    check_kind(&mut value, expected, catalog)?;
    let refuse = |error: &str| {
        let (kind, version) = (expected.kind, expected.version);
        Status::bad_request(format!(
            "{kind} in version {version:?} cannot be handled as a {kind}: {error}"
        ))
    };
    let mut strict_errors = parsed.strict_errors;
    if let Some(schema) = &schema
        && !typecheck::check_declared(&value, schema).map_err(|e| refuse(&e.to_string()))?
    {
        let pruned = prune::prune(&mut value, schema);
        // Unknown protobuf fields have no name to report.
        if format != Format::Protobuf {
            strict_errors.extend(pruned);
        }
    }
    match validation {
        FieldValidation::Strict if !strict_errors.is_empty() => {
            return Err(refuse(&format!("strict decoding error: {}", strict_errors.join(", "))));
        }
        FieldValidation::Warn => warnings.extend(warnings_of(&strict_errors)),
        FieldValidation::Strict | FieldValidation::Ignore => {}
    }
    match &schema {
        Some(schema) => round_trip::decoded(&mut value, schema),
        None => drop_nulls(&mut value),
    }
    Ok(value)
}

/// Decodes a custom resource. Fields outside the CRD's schema are pruned and reported as in [`decode_object`]. Nulls
/// are kept where the schema allows them.
pub(crate) fn decode_custom(
    bytes: &Bytes,
    format: Format,
    expected: &Expected<'_>,
    catalog: &Catalog,
    (definition, version): (&Definition, &Version),
    validation: FieldValidation,
    warnings: &mut Vec<String>,
) -> Result<Value, Status> {
    let parsed = match format {
        Format::Json | Format::Yaml => to_json(bytes, format).and_then(|(json, duplicates)| {
            let decoded = decode::json_untyped(&json).map_err(|error| no_json(&error))?;
            Ok(Parsed {
                value: decoded.value,
                strict_errors: duplicates.into_iter().chain(decoded.strict_errors).collect(),
            })
        }),
        Format::Protobuf => parse(bytes, format, expected, catalog),
    };
    let parsed = parsed.map_err(|error| {
        Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): {error} ({})",
            expected.kind,
            summary(bytes)
        ))
    })?;
    let mut value = parsed.value;
    if !value.is_object() {
        check_kind(&mut value, expected, catalog)?;
    }
    check_custom_kind(&value, expected)?;
    let refuse = |error: &str| {
        let (kind, version) = (expected.kind, expected.version);
        Status::bad_request(format!(
            "{kind} in version {version:?} cannot be handled as a {kind}: {error}"
        ))
    };
    let unknown = version
        .decode(&mut value, definition.preserve_unknown)
        .map_err(|error| refuse(&error))?;
    let mut strict_errors = parsed.strict_errors;
    strict_errors.extend(unknown.iter().map(|path| format!("unknown field \"{path}\"")));
    match validation {
        FieldValidation::Strict if !strict_errors.is_empty() => {
            return Err(refuse(&format!("strict decoding error: {}", strict_errors.join(", "))));
        }
        FieldValidation::Warn => warnings.extend(warnings_of(&strict_errors)),
        FieldValidation::Strict | FieldValidation::Ignore => {}
    }
    Ok(value)
}

/// Decodes a protobuf body, with upstream's error messages.
fn decode_protobuf(bytes: &Bytes, expected: &Expected<'_>, catalog: &Catalog) -> Result<Value, Status> {
    let (api_version, kind) = (expected.api_version(), expected.kind);
    let codec = Codec::for_version(catalog.kubernetes_version());
    codec.decode(bytes, Some((&api_version, kind))).map_err(|error| {
        Status::bad_request(match &error {
            DecodeError::NoMagic => {
                let mut head: String = bytes.iter().take(30).map(|byte| format!("{byte:02x}")).collect();
                if bytes.len() > 30 {
                    head.push_str(" ...");
                }
                format!("the object provided is unrecognized (must be of type {kind}): {error} ({head})")
            }
            DecodeError::UnknownKind { api_version, kind: found } => {
                let version = api_version.rsplit('/').next().unwrap_or_default();
                format!("{found} in version {version:?} cannot be handled as a {kind}: {error} in scheme \"pkg/api/legacyscheme/scheme.go:30\"")
            }
            _ => format!("{kind} in version {:?} cannot be handled as a {kind}: {error}", expected.version),
        })
    })
}

/// Removed versions that are still accepted in bodies because their fields are the same: old version, kind, current
/// version.
const OLDER: [(&str, &str, &str); 1] = [("policy/v1beta1", "Eviction", "policy/v1")];

/// Defaults a missing `apiVersion` and `kind`, and rejects unexpected ones.
pub(crate) fn check_kind(value: &mut Value, expected: &Expected<'_>, catalog: &Catalog) -> Result<(), Status> {
    let want_kind = expected.kind;
    let Some(top) = value.as_object_mut() else {
        let found = engenho_patch::meta::json_type(value);
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {want_kind}): couldn't get version/kind; json parse error: json: cannot unmarshal {found} into Go value of type struct"
        )));
    };
    for key in ["apiVersion", "kind"] {
        if let Some(found) = top.get(key).filter(|found| !found.is_string() && !found.is_null()) {
            let found = engenho_patch::meta::json_type(found);
            return Err(Status::bad_request(format!(
                "the object provided is unrecognized (must be of type {want_kind}): couldn't get version/kind; json parse error: json: cannot unmarshal {found} into Go struct field .{key} of type string"
            )));
        }
    }
    // Clients that join an empty group and a version send this.
    if let Some(version) = top.get_mut("apiVersion").filter(|version| **version == "/v1") {
        *version = "v1".into();
    }
    let want_version = expected.api_version();
    if top.get("kind").is_some_and(|kind| kind == want_kind)
        && top.get("apiVersion").is_some_and(|version| *version == want_version)
    {
        return Ok(());
    }
    let text = |key: &str| top.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (mut api_version, mut kind) = (text("apiVersion"), text("kind"));
    if kind.is_empty() {
        kind = want_kind.to_owned();
    }
    if api_version.is_empty() || OLDER.contains(&(api_version.as_str(), kind.as_str(), want_version.as_str())) {
        api_version = want_version.clone();
    }
    let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
    if kind != want_kind || api_version != want_version {
        let known = catalog.kind(group, version, &kind).is_some() || catalog.schema(group, version, &kind).is_some();
        if known && kind == want_kind {
            return Err(Status::bad_request(format!(
                "the API version in the data ({api_version}) does not match the expected API version ({want_version})"
            )));
        }
        let reason = if known {
            let package = if expected.group.is_empty() {
                "core"
            } else {
                expected.group.split('.').next().unwrap_or_default()
            };
            format!("converting ({version}.{kind}) to ({package}.{want_kind}): unknown conversion")
        } else {
            format!(
                "no kind {kind:?} is registered for version {api_version:?} in scheme \"pkg/api/legacyscheme/scheme.go:30\""
            )
        };
        return Err(Status::bad_request(format!(
            "{kind} in version {version:?} cannot be handled as a {want_kind}: {reason}"
        )));
    }
    top.insert("apiVersion".into(), api_version.into());
    top.insert("kind".into(), kind.into());
    Ok(())
}

/// Formats the start of a body for error messages: JSON as text, anything else in hexadecimal.
fn summary(bytes: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 30;
    let head = &bytes[..bytes.len().min(SHOWN_BYTES_MAX)];
    let more = if head.len() < bytes.len() { " ..." } else { "" };
    match head.first() {
        None => "<empty>".to_owned(),
        Some(b'{') => format!("{}{more}", String::from_utf8_lossy(head)),
        Some(_) => {
            let digits: String = head.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{digits}{more}")
        }
    }
}

/// Rejects a custom resource with the wrong `apiVersion` or no `kind`. A wrong `kind` fails later, in validation.
pub(crate) fn check_custom_kind(value: &Value, expected: &Expected<'_>) -> Result<(), Status> {
    let text = |key: &str| value[key].as_str().unwrap_or_default();
    if text("kind").is_empty() {
        let why = "Object 'Kind' is missing in 'object has no kind field '";
        return Err(Status::bad_request(why));
    }
    let (found, wanted) = (text("apiVersion"), expected.api_version());
    if found != wanted {
        return Err(Status::bad_request(format!(
            "the API version in the data ({found}) does not match the expected API version ({wanted})"
        )));
    }
    Ok(())
}

/// Removes null fields at any depth. Typed decoding treats them as absent.
pub(crate) fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(map) => {
            map.retain(|_, v| !v.is_null());
            map.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}
