//! CEL environments: the variables declared for CRD validation rules, admission policies and match conditions.

use std::collections::BTreeMap;

use engenho_features::{Features, KubernetesVersion};
use serde_json::Value as Json;

use crate::declarations::library_type;
use crate::schema::type_of_schema;
use crate::types::Type;

/// The parts of the language that not every expression may use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Dialect {
    /// Rejects the expressions that upstream rejects and that earlier releases accepted.
    pub(crate) strict: bool,
    /// Enables `cel.bind`.
    pub(crate) bind: bool,
    /// Enables the list extension.
    pub(crate) lists: bool,
}

impl Dialect {
    /// Returns whether `existsOne` with one variable, and the names `dyn` and `__result__`, are rejected.
    ///
    /// Device selectors, which alone have `cel.bind`, are exempt: stored ResourceClaimTemplates copy them into new claims.
    pub(crate) fn strict_names(self) -> bool {
        self.strict && !self.bind
    }
}

/// Declared variables and their types.
#[derive(Debug, Clone)]
pub struct Environment {
    pub(crate) variables: BTreeMap<String, Type>,
    /// Types of the policy's composited variables, which are the fields of `variables`.
    composed: Option<BTreeMap<String, Type>>,
    /// Enables `cel.bind`.
    bind_macro: bool,
    /// Enables `Object`, `JSONPatch` and `jsonpatch.escapeKey`.
    pub(crate) patch_types: bool,
    features: Features,
}

impl Default for Environment {
    /// Has the libraries that every served version has.
    fn default() -> Self {
        Self {
            variables: BTreeMap::new(),
            composed: None,
            bind_macro: false,
            patch_types: false,
            features: Features::for_version(KubernetesVersion::KNOWN[0]),
        }
    }
}

impl Environment {
    /// Creates an environment without variables.
    pub fn new() -> Self {
        Self::default()
    }

    /// Declares a variable. A name may contain dots, and then takes precedence over field selection.
    #[must_use]
    pub fn with(mut self, name: &str, of: Type) -> Self {
        self.variables.insert(name.to_owned(), of);
        self
    }

    /// Returns the environment of CRD validation rules, with `self` and `oldSelf`, or `None` if the schema has no CEL
    /// type. `root` marks the schema of a whole resource, top-level or embedded. `optional_old_self` is the rule's
    /// `optionalOldSelf`.
    pub fn validation_rule(schema: &Json, root: bool, optional_old_self: bool) -> Option<Self> {
        let of = type_of_schema(schema, root, "self")?;
        let old = if optional_old_self {
            Type::optional(of.clone())
        } else {
            of.clone()
        };
        Some(Self::new().with("self", of).with("oldSelf", old))
    }

    /// Returns the environment of an admission policy's validations, audit annotations, message expressions and match
    /// conditions. Set `params` if the policy has a `paramKind`, and `authorizer` for everything but message
    /// expressions.
    pub fn admission_policy(params: bool, authorizer: bool) -> Self {
        let mut environment = Self::admission(params, authorizer);
        environment.composed = Some(BTreeMap::new());
        environment.with_composed()
    }

    /// Returns the environment of an admission request: that of a policy, without `variables`.
    pub fn admission(params: bool, authorizer: bool) -> Self {
        let mut environment = Self::new()
            .with("object", Type::Dyn)
            .with("oldObject", Type::Dyn)
            .with("request", request_type())
            .with("namespaceObject", namespace_type());
        if params {
            environment = environment.with("params", Type::Dyn);
        }
        if authorizer {
            environment = environment.with_authorizer();
        }
        environment
    }

    /// Returns the environment of webhook match conditions.
    pub fn match_condition() -> Self {
        Self::admission(false, true)
    }

    /// Declares the composited variable `variables.NAME` with its expression's result type. A variable may refer to
    /// earlier ones, so add each before compiling the next.
    #[must_use]
    pub fn with_variable(mut self, name: &str, of: Type) -> Self {
        self.composed.get_or_insert_default().insert(name.to_owned(), of);
        self.with_composed()
    }

    /// Sets the cluster's version, which decides the libraries that new expressions may use. The default is the oldest.
    #[must_use]
    pub fn with_features(mut self, features: Features) -> Self {
        self.features = features;
        self
    }

    /// Declares `Object`, `JSONPatch` and `jsonpatch.escapeKey`, for the mutations of a MutatingAdmissionPolicy.
    #[must_use]
    pub fn with_patch_types(mut self) -> Self {
        self.patch_types = true;
        self
    }

    pub(crate) fn with_bind_macro(mut self) -> Self {
        self.bind_macro = true;
        self
    }

    /// Returns the dialect of new or of stored expressions.
    pub(crate) fn dialect(&self, is_new: bool) -> Dialect {
        Dialect {
            strict: is_new,
            bind: self.bind_macro,
            // So that it can be rolled back, upstream opens a library to new expressions one minor version after it
            // adds it. It added this one in 1.34.
            lists: !is_new || self.features.version() >= KubernetesVersion::V1_36,
        }
    }

    fn with_composed(self) -> Self {
        let fields = self.composed.clone().unwrap_or_default();
        self.with("variables", Type::object("kubernetes.variables", fields))
    }

    fn with_authorizer(self) -> Self {
        let of = |short| library_type(short).unwrap_or(Type::Dyn);
        self.with("authorizer", of("Authorizer"))
            .with("authorizer.requestResource", of("ResourceCheck"))
    }
}

fn object(name: &str, fields: &[(&str, Type)]) -> Type {
    Type::object(name, fields.iter().map(|(field, of)| ((*field).to_owned(), of.clone())))
}

/// Returns the type of the `request` variable (AdmissionRequest).
fn request_type() -> Type {
    let text = Type::String;
    let named = |name: &str, last: &str| {
        let fields = ["group", "version", last].map(|field| (field, Type::String));
        object(name, &fields)
    };
    let kind = named("kubernetes.GroupVersionKind", "kind");
    let resource = named("kubernetes.GroupVersionResource", "resource");
    let user = object(
        "kubernetes.UserInfo",
        &[
            ("username", text.clone()),
            ("uid", text.clone()),
            ("groups", Type::list(text.clone())),
            ("extra", Type::map(text.clone(), Type::list(text.clone()))),
        ],
    );
    object(
        "kubernetes.AdmissionRequest",
        &[
            ("kind", kind.clone()),
            ("resource", resource.clone()),
            ("subResource", text.clone()),
            ("requestKind", kind),
            ("requestResource", resource),
            ("requestSubResource", text.clone()),
            ("name", text.clone()),
            ("namespace", text.clone()),
            ("operation", text),
            ("userInfo", user),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    )
}

/// Returns the type of the `namespaceObject` variable.
fn namespace_type() -> Type {
    let text = Type::String;
    let texts = Type::map(text.clone(), text.clone());
    let metadata = object(
        "kubernetes.NamespaceMetadata",
        &[
            ("name", text.clone()),
            ("generateName", text.clone()),
            ("namespace", text.clone()),
            ("labels", texts.clone()),
            ("annotations", texts),
            ("UID", text.clone()),
            ("creationTimestamp", Type::Timestamp),
            ("deletionGracePeriodSeconds", Type::Int),
            ("deletionTimestamp", Type::Timestamp),
            ("generation", Type::Int),
            ("resourceVersion", text.clone()),
            ("finalizers", Type::list(text.clone())),
        ],
    );
    let spec = object("kubernetes.NamespaceSpec", &[("finalizers", Type::list(text.clone()))]);
    let condition = object(
        "kubernetes.NamespaceCondition",
        &[
            ("status", text.clone()),
            ("type", text.clone()),
            ("lastTransitionTime", Type::Timestamp),
            ("message", text.clone()),
            ("reason", text.clone()),
        ],
    );
    let status = object(
        "kubernetes.NamespaceStatus",
        &[("conditions", Type::list(condition)), ("phase", text)],
    );
    object(
        "kubernetes.Namespace",
        &[("metadata", metadata), ("spec", spec), ("status", status)],
    )
}
