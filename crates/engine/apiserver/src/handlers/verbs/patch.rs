//! The `patch` verb: JSON patch, merge patch, strategic merge patch and server-side apply.

use bytes::Bytes;
use engenho_patch::{
    IndexedSchema, PatchError, converter, json_patch, merge_patch, prune, round_trip, strategic, typecheck,
};
use http::{Response, StatusCode};
use serde_json::Value;

use crate::base::object;
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::codec::{self, Expected};
use crate::protocol::negotiate;
use crate::protocol::options::{FieldValidation, WriteOptions};
use crate::protocol::status::{FieldError, Status};
use crate::registry::check_name;
use crate::registry::update::{self, Input, Plan};
use crate::strategy::{self, fields, originals, placeholders};

/// The kind of patch, by its media type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PatchType {
    Json,
    Merge,
    Strategic,
    ApplyYaml,
}

impl PatchType {
    /// Determines the patch type from the `Content-Type` header.
    pub(crate) fn of(context: &Context) -> Result<Self, Status> {
        let custom = context.resource.is_custom();
        match negotiate::content_type(&context.headers).as_str() {
            "application/json-patch+json" => Ok(Self::Json),
            "application/merge-patch+json" => Ok(Self::Merge),
            "application/strategic-merge-patch+json" if !custom => Ok(Self::Strategic),
            "application/apply-patch+yaml" | "application/apply-patch+json" => Ok(Self::ApplyYaml),
            _ => {
                let all = "application/json-patch+json, application/merge-patch+json, application/strategic-merge-patch+json, application/apply-patch+yaml";
                let listed = if custom {
                    all.replace("application/strategic-merge-patch+json, ", "")
                } else {
                    all.into()
                };
                Err(Status::unsupported_media_type(&listed))
            }
        }
    }
}

/// A parsed patch.
pub(crate) enum Patch {
    Json(json_patch::JsonPatch),
    Merge(Value),
    Strategic(Value),
    Apply(Value),
}

impl Patch {
    /// Parses a patch, and appends errors about duplicate fields to `strict_errors`.
    pub(crate) fn parse(kind: PatchType, bytes: &Bytes, strict_errors: &mut Vec<String>) -> Result<Self, Status> {
        let patch = match kind {
            PatchType::Json => {
                let patch = json_patch::parse(bytes).map_err(|e| refusal(&e))?;
                strict_errors.extend(patch.strict_errors.iter().cloned());
                Self::Json(patch)
            }
            PatchType::Merge => {
                let decoded = merge_patch::parse(bytes).map_err(|e| refusal(&e))?;
                strict_errors.extend(decoded.strict_errors);
                Self::Merge(decoded.value)
            }
            PatchType::Strategic => {
                let decoded = strategic::parse(bytes).map_err(|e| refusal(&e))?;
                strict_errors.extend(decoded.strict_errors);
                Self::Strategic(decoded.value)
            }
            PatchType::ApplyYaml => {
                let decoded = engenho_yaml::decode(bytes).map_err(|error| {
                    Status::bad_request(format!("error decoding YAML: error converting YAML to JSON: {error}"))
                })?;
                strict_errors.extend(decoded.strict_error());
                Self::Apply(apply_config(decoded.value)?)
            }
        };
        Ok(patch)
    }

    /// Returns the patch as it was sent, for the audit log.
    pub(crate) fn sent(&self, bytes: &Bytes) -> Option<Value> {
        match self {
            Self::Json(_) => serde_json::from_slice(bytes).ok(),
            Self::Merge(value) | Self::Strategic(value) | Self::Apply(value) => Some(value.clone()),
        }
    }

    /// Returns whether the result may depend on the stored `metadata.managedFields`. Removing them restores them.
    fn may_touch_managed_fields(&self) -> bool {
        match self {
            Self::Json(_) => true,
            Self::Merge(patch) | Self::Strategic(patch) | Self::Apply(patch) => {
                engenho_apimachinery::json::fields(&patch["metadata"]).any(|(name, _)| name.ends_with("managedFields"))
            }
        }
    }

    /// Applies the patch to `live`. Server-side apply goes through the field manager instead.
    pub(crate) fn apply(&self, live: &Value, schema: Option<IndexedSchema<'_>>) -> Result<Value, Status> {
        let patched = match self {
            Self::Json(patch) => patch.apply(live.clone()),
            Self::Merge(patch) => Ok(merge_patch::apply(live.clone(), patch)),
            Self::Strategic(patch) => match schema {
                Some(schema) => strategic::apply(live.clone(), patch.clone(), &schema),
                None => Err(PatchError::StrategicUnsupported),
            },
            Self::Apply(_) => Ok(live.clone()),
        };
        patched.map_err(|e| refusal(&e))
    }
}

fn refusal(error: &PatchError) -> Status {
    let text = error.to_string();
    match error.http_status() {
        400 => Status::bad_request(text),
        413 => Status::entry_too_large(&text),
        422 => Status::unprocessable(&text),
        _ => Status::untyped(text),
    }
}

/// Checks that an applied configuration is an object. An empty document is an empty object.
fn apply_config(value: Value) -> Result<Value, Status> {
    match value {
        Value::Object(_) => Ok(value),
        Value::Null => Ok(Value::Object(serde_json::Map::new())),
        other => Err(Status::bad_request(format!(
            "error decoding YAML: error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {} into Go value of type map[string]interface {{}}",
            engenho_patch::meta::json_type(&other)
        ))),
    }
}

/// The body and options of a PATCH.
pub(crate) struct PatchRequest {
    pub patch: Patch,
    pub options: WriteOptions,
    /// Strict decoding errors of the patch itself.
    duplicates: Vec<String>,
}

impl PatchRequest {
    /// Reads and parses the request's options and body.
    pub(crate) async fn read(context: &Context) -> Result<Self, Status> {
        let kind = PatchType::of(context)?;
        let is_apply = kind == PatchType::ApplyYaml;
        let options = WriteOptions::read(&context.info.query, &context.headers, "PatchOptions", is_apply)?;
        let bytes = context.read_body().await?;
        let mut duplicates = Vec::new();
        let patch = Patch::parse(kind, &bytes, &mut duplicates)?;
        context.audit_patch(|| patch.sent(&bytes));
        Ok(Self {
            patch,
            options,
            duplicates,
        })
    }

    /// Decodes a patched object of the request's resource as if it had been sent whole.
    fn decode(&self, context: &Context, object: &mut Value) -> Result<(), Status> {
        let expected = Expected::of(&context.resource);
        let Some((custom, version)) = context.custom_version() else {
            return self.decode_builtin(context, object, &expected, IndexedSchema::of(&context.resource));
        };
        // A different kind or version is rejected by validation, and ignored by `/status`.
        let is_malformed = |version: &str| version.is_empty() || version.matches('/').count() > 1;
        if object["kind"].as_str().is_none_or(str::is_empty) || object["apiVersion"].as_str().is_none_or(is_malformed) {
            return Err(wrong_kind(object));
        }
        let unpruned = self.unpruned(object);
        let found = match self.patch {
            Patch::Apply(_) => version.decode_applied(object, custom.definition.preserve_unknown),
            _ => version.decode(object, custom.definition.preserve_unknown),
        };
        let found = found.map_err(|error| patched_refusal(object, &error))?;
        let unknown = found.iter().map(|path| format!("unknown field \"{path}\"")).collect();
        self.validate_fields(context, &expected, unpruned.as_ref(), unknown)
    }

    /// Decodes a patched object of a built-in kind: checks its types, drops unknown fields and makes it canonical.
    pub(crate) fn decode_builtin(
        &self,
        context: &Context,
        object: &mut Value,
        expected: &Expected<'_>,
        schema: Option<IndexedSchema<'_>>,
    ) -> Result<(), Status> {
        self.complete_type(context, object, expected)?;
        if object["kind"] != expected.kind || object["apiVersion"] != expected.api_version() {
            return Err(wrong_kind(object));
        }
        let Some(schema) = &schema else {
            codec::drop_nulls(object);
            return self.validate_fields(context, expected, None, Vec::new());
        };
        let checked = typecheck::check_declared(object, schema);
        if let (Patch::Strategic(patch), Err(_)) = (&self.patch, &checked) {
            // Upstream converts the result without serialising it, so its error shows the patch.
            converter::check(object, schema).map_err(|error| strategic_refusal(patch, &error))?;
        }
        let is_all_declared = checked.map_err(|error| match &self.patch {
            Patch::Apply(_) => conversion_refusal(object, expected, &error.to_string()),
            _ => patched_refusal(object, &error.to_string()),
        })?;
        let (unpruned, unknown) = if is_all_declared && self.duplicates.is_empty() {
            (None, Vec::new())
        } else {
            (self.unpruned(object), prune::prune(object, schema))
        };
        self.validate_fields(context, expected, unpruned.as_ref(), unknown)?;
        round_trip::decoded(object, schema);
        Ok(())
    }

    /// Sets `kind` and `apiVersion` of a patched built-in object where upstream takes them from the endpoint: always after a
    /// strategic merge patch, and otherwise a missing `kind`.
    fn complete_type(&self, context: &Context, object: &mut Value, expected: &Expected<'_>) -> Result<(), Status> {
        if !object.is_object() {
            return Ok(());
        }
        let is_missing = |value: &Value| value.is_null() || value == "";
        if matches!(self.patch, Patch::Strategic(_)) {
            object["apiVersion"] = expected.api_version().into();
            object["kind"] = expected.kind.into();
        } else if is_missing(&object["kind"]) {
            object["kind"] = expected.kind.into();
        }
        if is_missing(&object["apiVersion"]) && context.resource.is_custom() {
            // The Scale of a custom resource.
            object["apiVersion"] = expected.api_version().into();
        } else if is_missing(&object["apiVersion"]) && self.options.validation != FieldValidation::Strict {
            // Upstream then decodes no metadata.
            check_name(&context.info.path_name, &Value::Null)?;
        }
        Ok(())
    }

    /// Returns a copy of the object if strict field validation may need it for its error message.
    fn unpruned(&self, object: &Value) -> Option<Value> {
        (self.options.validation == FieldValidation::Strict).then(|| object.clone())
    }

    /// Rejects or warns about duplicate and unknown fields, according to `fieldValidation`.
    fn validate_fields(
        &self,
        context: &Context,
        expected: &Expected<'_>,
        unpruned: Option<&Value>,
        unknown: Vec<String>,
    ) -> Result<(), Status> {
        let is_apply = matches!(self.patch, Patch::Apply(_));
        match self.options.validation {
            FieldValidation::Ignore => Ok(()),
            FieldValidation::Warn => {
                context.warn_all(codec::warnings_of(&self.duplicates).chain(unknown));
                Ok(())
            }
            FieldValidation::Strict if self.duplicates.is_empty() && unknown.is_empty() => Ok(()),
            FieldValidation::Strict if is_apply && !self.duplicates.is_empty() => Err(Status::bad_request(format!(
                "error strict decoding YAML: error converting YAML to JSON: {}",
                self.duplicates.join(", ")
            ))),
            FieldValidation::Strict => {
                let text = format!(
                    "strict decoding error: {}",
                    [&self.duplicates[..], &unknown[..]].concat().join(", ")
                );
                Err(match (&self.patch, unpruned) {
                    (Patch::Strategic(patch), _) => strategic_refusal(patch, &text),
                    (Patch::Json(_) | Patch::Merge(_), Some(object)) => patched_refusal(object, &text),
                    _ => decode_refusal(expected, &text),
                })
            }
        }
    }
}

/// Patches an object, or one of its subresources that has the object's own kind.
pub(crate) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    let (name, subresource) = (context.info.path_name.as_str(), context.info.subresource.as_str());
    let request = PatchRequest::read(context).await?;
    let (patch, options, resource) = (&request.patch, &request.options, &context.resource);
    if let Some(current) = strategy::virtual_object(context, name) {
        let patched = patch.apply(&current, IndexedSchema::of(resource))?;
        if let Some(written) = strategy::hooks(resource).write_virtual(context, name, &patched) {
            return context.object(StatusCode::OK, &written);
        }
    }
    let is_apply = matches!(patch, Patch::Apply(_));
    let plan = Plan {
        name,
        subresource,
        options,
        create: is_apply && subresource.is_empty(),
        input: Input::Patch,
        needs_managed_fields: patch.may_touch_managed_fields() || placeholders::applies(context, name),
    };

    let (code, stored) = update::run(context, &plan, &mut |live, ownership| {
        let mut object = match (patch, live) {
            (Patch::Apply(config), Some(live)) if placeholders::gives_way(context, live, config) => {
                placeholders::succeed(live, ownership.apply(context, None, config, options)?)
            }
            (Patch::Apply(config), live) => {
                let adapted = originals::in_config(context, live, config);
                ownership.apply(context, live, adapted.as_ref().unwrap_or(config), options)?
            }
            (patch, Some(live)) => patch.apply(live, IndexedSchema::of(resource))?,
            (_, None) => return Err(context.not_found(name)),
        };
        let resets = !is_apply && fields::asks_for_reset(&object);
        request.decode(context, &mut object)?;
        if resets {
            fields::mark_reset(&mut object);
        }
        strategy::default_decoded(context, &mut object);
        originals::in_object(context, live, &mut object);
        if is_apply {
            return Ok(object);
        }
        Ok(ownership.update(context, live, object, options))
    })
    .await?;
    context.written(code, stored)
}

fn wrong_kind(object: &Value) -> Status {
    let text = |key: &str| object[key].as_str().unwrap_or_default();
    patched_refusal(
        object,
        &format!(
            "the patch changes the object's type to {}, Kind={}",
            text("apiVersion"),
            text("kind")
        ),
    )
}

/// Returns the 500 for an apply whose result fits the schema but not the kind's types, such as a malformed quantity.
fn conversion_refusal(object: &Value, expected: &Expected<'_>, error: &str) -> Status {
    let kind = format!("{}/{}, Kind={}", expected.group, expected.version, expected.kind);
    let (namespace, name) = (object::namespace(object), object::name(object));
    Status::untyped(format!(
        "failed to convert new object ({namespace}/{name}; {kind}) to proper version: unable to convert unstructured object to {kind}: {error}"
    ))
}

/// Returns the 422 for a patch whose result is not a valid object of the kind.
fn patched_refusal(object: &Value, text: &str) -> Status {
    let mut shown = object.clone();
    engenho_patch::meta::remove(&mut shown, "managedFields");
    Status::invalid("", "", "", &[FieldError::invalid("patch", shown.to_string(), text)])
}

/// Returns the 422 for a strategic merge patch, which shows the patch instead of its result.
fn strategic_refusal(patch: &Value, text: &str) -> Status {
    let wrong = FieldError::invalid("patch", engenho_patch::meta::go_format(patch), text);
    Status::invalid("", "", "", &[wrong])
}

fn decode_refusal(expected: &Expected<'_>, text: &str) -> Status {
    let (kind, version) = (expected.kind, expected.version);
    Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {kind}: {text}"
    ))
}
