//! [`Strategy`]: applies the per-kind rules to one request.

use std::borrow::Cow;

use engenho_catalog::Resource;
use engenho_defaults::Defaulter;
use engenho_features::Features;
use engenho_patch::managed::{FieldSet, PathElement};
use engenho_patch::{IndexedSchema, defaults, meta, round_trip};
use engenho_validation::FieldError;
use serde_json::{Map, Value};

use crate::kind::{GcPolicy, Kind, Status, Subresource};
use crate::kinds::{self, pod};
use crate::{Request, gate, json};

/// The metadata that a subresource with `keeps_metadata` cannot change (upstream's `ResetObjectMetaForStatus`).
const USER_METADATA: [&str; 5] = [
    "metadata.labels",
    "metadata.annotations",
    "metadata.finalizers",
    "metadata.ownerReferences",
    "metadata.deletionTimestamp",
];

#[derive(Clone, Copy)]
enum Endpoint {
    Main,
    /// Updates the object by the rules of the main resource. The handler maintains the managed fields.
    Scale,
    Subresource(&'static Subresource),
    /// A subresource whose handler makes the change itself (`binding`) or makes none.
    Other,
}

impl Endpoint {
    fn subresource(kind: &'static Kind, name: &str) -> Self {
        let found = kind.subresources.iter().find(|known| known.name == name);
        found.map_or(Self::Other, Self::Subresource)
    }
}

/// The strategy of a resource, or of one of its subresources.
#[derive(Clone, Copy)]
pub struct Strategy<'a> {
    resource: &'a Resource,
    /// The variant of the kind for `features`.
    kind: &'static Kind,
    endpoint: Endpoint,
    features: Features,
}

impl<'a> Strategy<'a> {
    /// Looks up the strategy of a built-in or custom resource. An empty `subresource` is the main resource.
    pub fn new(resource: &'a Resource, subresource: &str, features: Features) -> Self {
        let declared = kinds::of(resource);
        let kind = declared
            .variant
            .and_then(|variant| variant(features))
            .unwrap_or(declared);
        let endpoint = match subresource {
            "" => Endpoint::Main,
            "scale" => Endpoint::Scale,
            name => Endpoint::subresource(kind, name),
        };
        Self {
            resource,
            kind,
            endpoint,
            features,
        }
    }

    /// Drops zero values and applies defaults. Does nothing to a custom resource, whose defaults come from its CRD.
    pub fn default(&self, object: &mut Value) {
        if let Some(schema) = self.schema() {
            round_trip::decoded(object, &schema);
        }
        self.default_decoded(object);
    }

    fn schema(&self) -> Option<IndexedSchema<'static>> {
        self.resource.builtin_schema().map(IndexedSchema::builtin)
    }

    /// Like [`Strategy::default`], for an object that has just passed [`round_trip::decoded`].
    pub fn default_decoded(&self, object: &mut Value) {
        let resource = self.resource;
        let Some(schema) = self.schema() else { return };
        self.set_defaults(object, schema);
        round_trip::encoded(object, &schema);
        if resource.subresource("status").is_none() && object["status"].as_object().is_some_and(Map::is_empty) {
            json::remove(object, "status");
        }
    }

    fn set_defaults(&self, object: &mut Value, schema: IndexedSchema<'_>) {
        let resource = self.resource;
        defaults::apply(object, &schema);
        Defaulter::new(self.features).apply(&resource.group, &resource.version, &resource.plural, object);
        if let Some(on_decode) = self.kind.on_decode {
            on_decode(object);
        }
    }

    /// Does the work of [`Strategy::default`] and then that of [`Strategy::canonicalize`].
    pub fn default_and_canonicalize(&self, object: &mut Value) {
        match self.schema() {
            // Both add the zero values. Once is enough if nothing reads or removes one in between.
            Some(schema) if self.kind.canonicalize.is_none() && self.resource.subresource("status").is_some() => {
                round_trip::decoded(object, &schema);
                self.set_defaults(object, schema);
            }
            _ => self.default(object),
        }
        self.canonicalize(object);
    }

    /// Converts an object to the form in which it is stored and served. Idempotent.
    pub fn canonicalize(&self, object: &mut Value) {
        let resource = self.resource;
        let Some(schema) = self.schema() else {
            return;
        };
        if let Some(canonicalize) = self.kind.canonicalize {
            canonicalize(object, self.features);
        }
        // Upstream stores these two groups as JSON, and the others as protobuf, which has no empty lists.
        if matches!(&*resource.group, "apiextensions.k8s.io" | "apiregistration.k8s.io") {
            round_trip::encoded(object, &schema);
        } else {
            round_trip::encoded_and_stored(object, &schema);
        }
    }

    /// Brings a stored object that is about to be changed into canonical form, which earlier releases did not store.
    pub fn normalize_stored(&self, object: &mut Value) {
        if let Some(schema) = self.schema() {
            round_trip::normalized(object, &schema);
            // Otherwise the next update would seem to change the spec.
            Defaulter::new(self.features).apply_gated(&self.resource.group, &self.resource.plural, object);
        }
    }

    /// Returns a built-in object as it would be after decoding, defaulting and encoding.
    pub fn reencoded(&self, object: &Value) -> Value {
        let mut object = object.clone();
        if let Some(schema) = self.resource.schema() {
            round_trip::decoded(&mut object, &schema);
        }
        self.default(&mut object);
        Defaulter::new(self.features).finish(&self.resource.group, &self.resource.plural, &mut object);
        self.canonicalize(&mut object);
        object
    }

    /// Returns the object in the form in which it is validated.
    pub fn for_validation<'v>(&self, object: &'v Value) -> Cow<'v, Value> {
        let mut object = Cow::Borrowed(object);
        if let Some(convert) = self.kind.for_validation {
            convert(object.to_mut());
        }
        object
    }

    /// Prepares a new object that has its name and uid and has passed mutating admission. Returns warnings.
    pub fn prepare_for_create(&self, object: &mut Value, request: &Request<'_>) -> Vec<String> {
        let kind = self.kind;
        if let Status::Reset(initial) = kind.status {
            json::put(object, "status", initial());
        }
        kind.generation.start(object);
        self.drop_disabled_fields(object, &Value::Null);
        if let Some(on_write) = kind.on_write {
            on_write(object, &Value::Null, self.features);
        }
        let warnings = kind.on_create.map(|on_create| on_create(object, request));
        if let Some(canonicalize) = kind.canonicalize {
            canonicalize(object, self.features);
        }
        warnings.unwrap_or_default()
    }

    /// Prepares `new` to replace `old`: restores the fields that this endpoint may not change, drops disabled fields
    /// and sets the generation. Changes to immutable metadata such as the UID are left for validation to reject.
    pub fn prepare_for_update(&self, new: &mut Value, old: &Value, request: &Request<'_>) {
        let kind = self.kind;
        match self.endpoint {
            Endpoint::Main | Endpoint::Scale => {
                if !matches!(kind.status, Status::Writable) {
                    json::restore(new, old, "status");
                }
                self.drop_disabled_fields(new, old);
                kind.generation.advance(new, old);
                if let Some(on_write) = kind.on_write {
                    on_write(new, old, self.features);
                }
                if let Some(on_update) = kind.on_update {
                    on_update(new, old, request);
                }
            }
            Endpoint::Subresource(subresource) => {
                let metadata = USER_METADATA.iter().filter(|_| subresource.keeps_metadata);
                for path in subresource.keeps.iter().chain(metadata) {
                    json::restore(new, old, path);
                }
                if let Some(on_update) = subresource.on_update {
                    on_update(new, old, request);
                }
                if subresource.advances_generation {
                    self.drop_disabled_fields(new, old);
                    kind.generation.advance(new, old);
                } else {
                    gate::apply_all(kind.gates, new, old, self.features);
                    json::restore(new, old, "metadata.generation");
                }
            }
            Endpoint::Other => {}
        }
        if let Some(canonicalize) = kind.canonicalize {
            canonicalize(new, self.features);
        }
    }

    /// Validates a prepared object against its namespace: DRA admin access requires a label there. `namespace` reads
    /// the Namespace, and is called only if the write depends on it.
    ///
    /// # Errors
    /// The error of `namespace`.
    pub fn validate_against_namespace<E>(
        &self,
        new: &Value,
        old: Option<&Value>,
        namespace: impl FnOnce() -> Result<Option<Value>, E>,
    ) -> Result<Option<FieldError>, E> {
        let needed = self
            .kind
            .namespace_label
            .and_then(|needed| needed(new, old.unwrap_or(&Value::Null)));
        let Some((label, error)) = needed else { return Ok(None) };
        let is_labelled = namespace()?.is_some_and(|namespace| meta::label(&namespace, label) == Some("true"));
        Ok((!is_labelled).then_some(error))
    }

    fn drop_disabled_fields(&self, new: &mut Value, old: &Value) {
        gate::apply_all(self.kind.gates, new, old, self.features);
        if let Some(path) = self.kind.pod_spec
            && let Some(spec) = json::at_mut(new, path)
        {
            pod::drop_disabled_fields(spec, json::at(old, path), self.features);
        }
    }

    /// Returns the fields that no field manager can own through this endpoint.
    pub fn reset_fields(&self) -> FieldSet {
        let mut set = FieldSet::new();
        let mut insert = |path: &str| set.insert(&path.split('.').map(PathElement::field).collect::<Vec<_>>());
        match self.endpoint {
            Endpoint::Main => {
                if !matches!(self.kind.status, Status::Writable) {
                    insert("status");
                }
                self.kind.reset_fields.iter().for_each(|path| insert(path));
            }
            Endpoint::Subresource(subresource) => subresource.reset_fields.iter().for_each(|path| insert(path)),
            Endpoint::Scale | Endpoint::Other => {}
        }
        set
    }

    /// Returns whether a PUT of a missing object creates it.
    pub fn allow_create_on_update(&self) -> bool {
        matches!(self.endpoint, Endpoint::Main) && self.kind.create_on_update
    }

    /// Returns whether a PUT without a resourceVersion overwrites the stored object.
    pub fn allow_unconditional_update(&self) -> bool {
        self.kind.unconditional_update
    }

    /// Returns whether DELETE responds with the deleted object instead of a Status.
    pub fn returns_deleted_object(&self) -> bool {
        self.resource.returns_deleted
    }

    /// Returns the garbage collection policy for a delete request without a propagation policy.
    pub fn default_gc_policy(&self) -> GcPolicy {
        self.kind.deletion.gc_policy
    }

    /// Returns the warning for a delete request without a propagation policy.
    pub fn delete_warning(&self) -> Option<&'static str> {
        self.kind.deletion.warning
    }

    /// Returns whether deletion takes a grace period.
    pub fn is_graceful(&self) -> bool {
        self.kind.deletion.grace_period.is_some()
    }

    /// Returns the grace period of a deletion in seconds; 0 for kinds that have none.
    pub fn grace_period(&self, object: &Value, requested: Option<i64>) -> i64 {
        let grace_period = self.kind.deletion.grace_period;
        grace_period.map_or(0, |grace_period| grace_period(object, requested))
    }

    /// Returns whether finalizers outside `metadata` keep the object from being removed.
    pub fn blocks_deletion(&self, object: &Value) -> bool {
        self.kind
            .deletion
            .is_blocked
            .is_some_and(|is_blocked| is_blocked(object))
    }

    /// Marks an object as terminating on its first deletion, if its kind has a custom way to do so. Returns true if it
    /// did; the caller then stores the object as it is.
    pub fn begin_deletion(&self, object: &mut Value, now: &str) -> bool {
        match self.kind.deletion.begin {
            Some(begin) if meta::deletion_timestamp(object).is_none() => {
                begin(object, now);
                true
            }
            _ => false,
        }
    }

    /// Converts a field selector label to the field that [`crate::field_value`] reads. The selectable fields of a
    /// custom resource come from its CRD and are not handled here.
    ///
    /// # Errors
    /// The message for a 400 Bad Request, if the kind has no such label in this API version.
    pub fn field_label(&self, label: &str) -> Result<&'static str, String> {
        self.kind.selectable.convert(self.resource, label)
    }
}
