//! DeleteOptions: decoding, validation and preconditions.

use engenho_features::{Feature, KubernetesVersion};
use engenho_patch::typecheck;
use serde_json::{Value, json};

use super::corrupt;
use crate::base::object;
use crate::context::Context;
use crate::protocol::codec::{self, Format};
use crate::protocol::negotiate;
use crate::protocol::options::{dry_run, integer, invalid_options};
use crate::protocol::query::Query;
use crate::protocol::status::{FieldError, GroupResource, Status};

const DEFINITION: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
const EXPECTED: codec::Expected<'static> = codec::Expected {
    group: "",
    version: "v1",
    kind: "DeleteOptions",
};

/// Propagation policy of a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Propagation {
    Orphan,
    Background,
    Foreground,
}

/// Options of a deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DeleteOptions {
    pub dry_run: bool,
    pub grace_s: Option<i64>,
    pub propagation: Option<Propagation>,
    /// True if the deprecated `orphanDependents` is `false`. An unfinished deletion then returns a 202.
    pub is_legacy_cascade: bool,
    /// True for the deletion of an object that cannot be read.
    pub is_unsafe: bool,
    uid: Option<String>,
    resource_version: Option<String>,
}

impl DeleteOptions {
    /// Reads the options from the body of a DELETE, or from the query if it has no body.
    pub(crate) async fn read(context: &Context) -> Result<Self, Status> {
        let bytes = context.read_body().await?;
        let query = &context.info.query;
        let mut body = json!({});
        if bytes.is_empty() {
            for key in ["uid", "resourceVersion"]
                .into_iter()
                .filter(|key| !query.get(key).is_empty())
            {
                body["preconditions"][key] = query.get(key).into();
            }
        } else {
            let format = match negotiate::content_type(&context.headers).as_str() {
                "application/yaml" => Format::Yaml,
                "application/vnd.kubernetes.protobuf" => Format::Protobuf,
                _ => Format::Json,
            };
            let undecodable = |message: String| {
                if context.features().version() >= KubernetesVersion::V1_36 {
                    Status::bad_request(message)
                } else {
                    Status::untyped(message)
                }
            };
            body = codec::parse(&bytes, format, &EXPECTED, &context.catalog)
                .map_err(undecodable)?
                .value;
            context.audit_object(&body);
            if let Some(kind) = body["kind"].as_str().filter(|k| !k.is_empty() && *k != "DeleteOptions") {
                let version = body["apiVersion"].as_str().unwrap_or("v1");
                return Err(undecodable(format!(
                    "no kind {kind:?} is registered for version {version:?} in scheme \"k8s.io/apimachinery/pkg/apis/meta/internalversion/scheme/register.go:27\""
                )));
            }
            // A mistyped `dryRun`, precondition or policy must not be read as an absent one.
            let schema = context.catalog.definitions().get(DEFINITION);
            let schema = schema.ok_or_else(|| Status::internal("the catalog has no schema of DeleteOptions"))?;
            typecheck::check(&body, &schema).map_err(|error| undecodable(error.to_string()))?;
        }
        let mut options = Self::decode(&body, query)?;
        options.grace_s = options.grace_s.or(integer(query, "gracePeriodSeconds")?);
        options.is_unsafe = context.features().enabled(Feature::AllowUnsafeMalformedObjectDeletion)
            && body[corrupt::OPTION].as_bool().or(query.bool(corrupt::OPTION)) == Some(true);
        if options.is_unsafe {
            options.check_unsafe(context, &body)?;
        }
        Ok(options)
    }

    /// Rejects the options that an unsafe deletion could not honour.
    fn check_unsafe(&self, context: &Context, body: &Value) -> Result<(), Status> {
        let is_set = |field: &str| !body[field].is_null() || !context.info.query.get(field).is_empty();
        let refuses_dry_run = self.dry_run && context.features().version() < KubernetesVersion::V1_37;
        let others = [
            "propagationPolicy",
            "orphanDependents",
            "gracePeriodSeconds",
            "preconditions",
        ];
        let conflicts = refuses_dry_run.then_some("dryRun").into_iter();
        let conflicts = conflicts.chain(others.into_iter().filter(|field| is_set(field)));
        let mut details = Vec::from_iter(conflicts.map(|field| format!("cannot be set together with .{field}")));
        if details.is_empty() && context.info.path_name.is_empty() {
            details.push("is not allowed with DELETECOLLECTION, try again after removing the option".to_owned());
        }
        let invalid = |detail: &String| FieldError::invalid(corrupt::OPTION, true, detail);
        let errors = Vec::from_iter(details.iter().map(invalid));
        match errors.is_empty() {
            true => Ok(()),
            false => Err(invalid_options("DeleteOptions", &errors)),
        }
    }

    /// Parses the `deleteOptions` of an Eviction. `dry_run` comes from the Eviction request itself.
    pub(crate) fn of_eviction(value: &Value, dry_run: bool) -> Result<Self, Status> {
        let mut options = Self::decode(value, &Query::default())?;
        options.dry_run |= dry_run;
        Ok(options)
    }

    fn decode(body: &Value, query: &Query) -> Result<Self, Status> {
        let mut errors = Vec::new();
        let listed = body["dryRun"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        let dry_run = dry_run(listed, &mut errors) | dry_run(query.all("dryRun"), &mut errors);
        let in_query = Some(query.get("propagationPolicy")).filter(|policy| !policy.is_empty());
        let policy = body["propagationPolicy"].as_str().or(in_query);
        let orphan = body["orphanDependents"].as_bool().or(query.bool("orphanDependents"));
        let propagation = match (policy, orphan) {
            (None, None) => None,
            (Some("Orphan"), _) | (None, Some(true)) => Some(Propagation::Orphan),
            (Some("Background"), _) | (None, Some(false)) => Some(Propagation::Background),
            (Some("Foreground"), _) => Some(Propagation::Foreground),
            (Some(other), _) => {
                let supported = ["Foreground", "Background", "Orphan", "nil"];
                errors.push(FieldError::not_supported("propagationPolicy", other, &supported));
                None
            }
        };
        if let (Some(policy), Some(_)) = (policy, orphan) {
            let detail = "orphanDependents and deletionPropagation cannot be both set";
            errors.insert(0, FieldError::invalid("propagationPolicy", policy, detail));
        }
        if !errors.is_empty() {
            return Err(invalid_options("DeleteOptions", &errors));
        }
        let precondition = |key: &str| body["preconditions"][key].as_str().map(str::to_owned);
        Ok(Self {
            dry_run,
            grace_s: body["gracePeriodSeconds"].as_i64(),
            propagation,
            is_legacy_cascade: orphan == Some(false),
            is_unsafe: false,
            uid: precondition("uid"),
            resource_version: precondition("resourceVersion"),
        })
    }

    /// Returns the options as JSON, for admission policies and webhooks.
    pub(crate) fn to_value(&self) -> Value {
        let mut options = json!({"kind": "DeleteOptions", "apiVersion": "meta.k8s.io/v1"});
        if let Some(seconds) = self.grace_s {
            options["gracePeriodSeconds"] = seconds.into();
        }
        for (key, text) in [("uid", &self.uid), ("resourceVersion", &self.resource_version)] {
            if let Some(text) = text {
                options["preconditions"][key] = text.as_str().into();
            }
        }
        if let Some(propagation) = self.propagation {
            options["propagationPolicy"] = format!("{propagation:?}").into();
        }
        if self.dry_run {
            options["dryRun"] = json!(["All"]);
        }
        options
    }

    /// Checks the uid and resourceVersion preconditions.
    pub(crate) fn check(&self, context: &Context, old: &Value) -> Result<(), Status> {
        let gk = GroupResource {
            group: &context.resource.group,
            resource: &context.resource.kind,
        };
        let name = object::name(old);
        if let Some(want) = self.uid.as_deref().filter(|u| *u != object::uid(old)) {
            let text = format!(
                "the UID in the precondition ({want}) does not match the UID in record ({}). The object might have been deleted and then recreated",
                object::uid(old)
            );
            return Err(Status::conflict(gk, name, &text));
        }
        let have = object::resource_version(old);
        if let Some(want) = self.resource_version.as_deref().filter(|v| *v != have) {
            let text = format!(
                "the ResourceVersion in the precondition ({want}) does not match the ResourceVersion in record ({have}). The object might have been modified"
            );
            return Err(Status::conflict(gk, name, &text));
        }
        Ok(())
    }
}
