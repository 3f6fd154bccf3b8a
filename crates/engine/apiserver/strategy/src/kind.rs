//! The description of a kind and of its subresources. Each kind overrides fields of [`Kind::DEFAULT`].

use engenho_features::Features;
use engenho_validation::FieldError;
use serde_json::{Value, json};

use crate::Request;
use crate::gate::Gate;
use crate::generation::Generation;
use crate::selectable::Selectable;

/// A hook that runs on create. Returns warnings for the client.
pub(crate) type OnCreate = fn(&mut Value, &Request<'_>) -> Vec<String>;
/// A hook that runs on update. Takes the new object, then the stored one.
pub(crate) type OnUpdate = fn(&mut Value, &Value, &Request<'_>);

/// The garbage collection policy for dependents when a delete request has no propagation policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GcPolicy {
    /// Dependents are deleted in the background.
    DeleteDependents,
    /// Dependents are orphaned.
    OrphanDependents,
    /// The kind is not garbage collected: a deletion never adds the garbage collector's finalizers.
    Unsupported,
}

/// Treatment of `status` on the main resource.
#[derive(Clone, Copy)]
pub(crate) enum Status {
    /// Writable like any other field.
    Writable,
    /// Accepted on create, ignored on update.
    WritableOnCreate,
    /// Replaced on create by the function's result, or removed if that is null. Ignored on update.
    Reset(fn() -> Value),
}

impl Status {
    /// A status that starts empty.
    pub(crate) const EMPTY: Self = Self::Reset(|| json!({}));
}

/// The strategy of a kind's main resource.
pub(crate) struct Kind {
    pub status: Status,
    pub generation: Generation,
    /// Path of the pod spec that the kind contains; its disabled fields are dropped.
    pub pod_spec: Option<&'static str>,
    /// The kind's own gated fields. The disabled ones are dropped on every subresource.
    pub gates: &'static [Gate],
    /// Defaults that upstream applies when it converts the request, and that belong to the client's field manager.
    pub on_decode: Option<fn(&mut Value)>,
    /// Runs just before `on_create` and `on_update`, for rules that depend on feature gates. Takes the new object, then
    /// the stored one, which is null on create.
    pub on_write: Option<fn(&mut Value, &Value, Features)>,
    /// Runs last on create.
    pub on_create: Option<OnCreate>,
    /// Runs last on an update of the main resource.
    pub on_update: Option<OnUpdate>,
    /// Runs last on every write.
    pub canonicalize: Option<fn(&mut Value, Features)>,
    /// Converts an object to the version that validation understands.
    pub for_validation: Option<fn(&mut Value)>,
    /// Returns the label that the object's namespace needs for this write, and the error if it lacks it.
    pub namespace_label: Option<fn(&Value, &Value) -> Option<(&'static str, FieldError)>>,
    /// Fields that no field manager can own through the main resource, in addition to a `status` that is not writable.
    pub reset_fields: &'static [&'static str],
    pub subresources: &'static [Subresource],
    pub selectable: Selectable,
    pub create_on_update: bool,
    pub unconditional_update: bool,
    pub deletion: Deletion,
    /// Returns the strategy that replaces this one in some version, or under some feature gate.
    pub variant: Option<fn(Features) -> Option<&'static Kind>>,
}

impl Kind {
    /// A kind without status or generation.
    pub(crate) const DEFAULT: Self = Self {
        status: Status::Writable,
        generation: Generation::Untracked,
        pod_spec: None,
        gates: &[],
        on_decode: None,
        on_write: None,
        on_create: None,
        on_update: None,
        canonicalize: None,
        for_validation: None,
        namespace_label: None,
        reset_fields: &[],
        subresources: &[],
        selectable: Selectable::METADATA,
        create_on_update: false,
        unconditional_update: true,
        deletion: Deletion::DEFAULT,
        variant: None,
    };

    /// A kind with a status subresource and no generation.
    pub(crate) const WITH_STATUS: Self = Self {
        status: Status::EMPTY,
        subresources: &[Subresource::STATUS],
        ..Self::DEFAULT
    };
}

/// Deletion rules of a kind.
pub(crate) struct Deletion {
    pub gc_policy: GcPolicy,
    /// The warning for a delete request without a propagation policy.
    pub warning: Option<&'static str>,
    /// Returns the grace period in seconds, given the requested one.
    pub grace_period: Option<fn(&Value, Option<i64>) -> i64>,
    /// Marks an object on its first deletion, in place of the generic marking.
    pub begin: Option<fn(&mut Value, &str)>,
    /// Returns whether finalizers outside `metadata` keep the object.
    pub is_blocked: Option<fn(&Value) -> bool>,
}

impl Deletion {
    pub(crate) const DEFAULT: Self = Self {
        gc_policy: GcPolicy::DeleteDependents,
        warning: None,
        grace_period: None,
        begin: None,
        is_blocked: None,
    };
}

/// The strategy of a subresource through which the object itself is updated.
pub(crate) struct Subresource {
    pub name: &'static str,
    /// Paths that keep their stored value.
    pub keeps: &'static [&'static str],
    /// True if labels, annotations, finalizers and owner references keep their stored value too.
    pub keeps_metadata: bool,
    /// Runs after the stored values are restored, before disabled fields are dropped.
    pub on_update: Option<OnUpdate>,
    /// True if the kind's generation rule applies.
    pub advances_generation: bool,
    /// Paths that no field manager can own through the subresource.
    pub reset_fields: &'static [&'static str],
}

impl Subresource {
    /// The usual `/status`: `spec` is ignored, metadata can change.
    pub(crate) const STATUS: Self = Self {
        name: "status",
        keeps: &["spec"],
        keeps_metadata: false,
        on_update: None,
        advances_generation: false,
        reset_fields: &["spec"],
    };

    /// A `/status` that ignores metadata too.
    pub(crate) const STATUS_ONLY: Self = Self {
        keeps_metadata: true,
        reset_fields: &["spec", "metadata"],
        ..Self::STATUS
    };
}
