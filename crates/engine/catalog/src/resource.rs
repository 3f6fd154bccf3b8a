//! API resources: discovery metadata, verbs, subresources and storage keys.

use std::fmt;
use std::sync::Arc;

use engenho_apimachinery::storage_key;

use crate::Str;
use crate::schema::{Dialect, Node, Schema, SchemaType, definitions};

/// An API verb, in discovery order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Verb {
    Create,
    Delete,
    DeleteCollection,
    Get,
    List,
    Patch,
    Update,
    Watch,
}

impl Verb {
    /// Every verb, alphabetically.
    pub const ALL: [Verb; 8] = [
        Verb::Create,
        Verb::Delete,
        Verb::DeleteCollection,
        Verb::Get,
        Verb::List,
        Verb::Patch,
        Verb::Update,
        Verb::Watch,
    ];

    /// Returns the lower-case name used in discovery and RBAC rules.
    pub const fn as_str(self) -> &'static str {
        match self {
            Verb::Create => "create",
            Verb::Delete => "delete",
            Verb::DeleteCollection => "deletecollection",
            Verb::Get => "get",
            Verb::List => "list",
            Verb::Patch => "patch",
            Verb::Update => "update",
            Verb::Watch => "watch",
        }
    }

    /// Parses the name of a discovery verb.
    pub fn parse(name: &str) -> Option<Verb> {
        Verb::ALL.into_iter().find(|verb| verb.as_str() == name)
    }
}

/// A set of verbs in one byte.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct VerbSet(u8);

impl VerbSet {
    /// All verbs, as served by a stored resource.
    pub const ALL: VerbSet = VerbSet(0xff);
    /// The verbs of a `status` or `scale` subresource.
    pub const GET_PATCH_UPDATE: VerbSet =
        VerbSet(1 << Verb::Get as u8 | 1 << Verb::Patch as u8 | 1 << Verb::Update as u8);

    /// Returns whether the set contains a verb.
    pub const fn contains(self, verb: Verb) -> bool {
        self.0 & (1 << verb as u8) != 0
    }

    /// Returns whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Iterates over the verbs alphabetically.
    pub fn iter(self) -> impl Iterator<Item = Verb> {
        Verb::ALL.into_iter().filter(move |verb| self.contains(*verb))
    }
}

impl FromIterator<Verb> for VerbSet {
    fn from_iter<I: IntoIterator<Item = Verb>>(verbs: I) -> Self {
        VerbSet(verbs.into_iter().fold(0, |set, verb| set | 1 << verb as u8))
    }
}

impl fmt::Debug for VerbSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(Verb::as_str)).finish()
    }
}

/// Group, version and kind of an object. The core group is the empty string.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupVersionKind {
    pub group: Str,
    pub version: Str,
    pub kind: Str,
}

/// A subresource such as `status`, `scale` or `exec`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subresource {
    /// The last path segment.
    pub name: Str,
    /// Kind of the body; an empty group *and* version mean those of the parent resource.
    pub kind: GroupVersionKind,
    pub verbs: VerbSet,
    /// True if requests are proxied to a node, pod or Service, with arbitrary bodies and possibly a connection upgrade.
    pub connect: bool,
    /// True if GET returns plain text instead of an object.
    pub plain_text: bool,
    /// Subresource-specific query parameters, sorted by name.
    pub parameters: Vec<(Str, SchemaType)>,
}

impl Subresource {
    /// Creates a subresource that serves an object and has no specific query parameters.
    pub fn new(name: Str, kind: GroupVersionKind, verbs: VerbSet) -> Subresource {
        Subresource {
            name,
            kind,
            verbs,
            connect: false,
            plain_text: false,
            parameters: Vec::new(),
        }
    }

    /// Returns whether the subresource also serves all paths below its own, as `proxy` does.
    pub fn serves_paths_below(&self) -> bool {
        self.connect && self.parameters.iter().any(|(name, _)| name == "path")
    }
}

/// Source of a resource's schema.
#[derive(Clone, Debug)]
pub enum SchemaSource {
    /// A definition in a built-in table, by index. The index also identifies the Kubernetes version.
    Builtin(u16),
    /// Built at run time from a CRD.
    Owned(Arc<CustomSchema>),
    /// No schema: every field is accepted and preserved.
    None,
}

/// The schema of a custom resource's kind.
#[derive(Debug)]
pub struct CustomSchema {
    /// Structural schema of the objects.
    pub node: Node,
    /// Kind of lists.
    pub list_kind: Str,
    /// Schema for the OpenAPI documents.
    pub published: Box<dyn Published>,
}

/// Renderer of a custom resource's schema for the OpenAPI documents, including descriptions and validations.
pub trait Published: fmt::Debug + Send + Sync {
    /// Renders the schema. The result is not cached.
    fn render(&self, dialect: Dialect) -> serde_json::Value;
}

/// One resource of one group and version.
#[derive(Clone, Debug)]
pub struct Resource {
    /// Empty for the core group.
    pub group: Str,
    pub version: Str,
    /// Name in URL paths, such as `deployments`.
    pub plural: Str,
    pub singular: Str,
    pub kind: Str,
    pub namespaced: bool,
    pub short_names: Vec<Str>,
    pub categories: Vec<Str>,
    pub verbs: VerbSet,
    pub subresources: Vec<Subresource>,
    /// True if DELETE returns the deleted object instead of a Status.
    pub returns_deleted: bool,
    /// Base64 of the hash of the storage version; absent for resources that are not stored (reviews, bindings).
    pub storage_version_hash: Option<Str>,
    /// Storage group and version, if different from this resource's. Objects are then converted on read and write
    /// (`autoscaling/v1` is stored as `autoscaling/v2`, `events.k8s.io/v1` as core `v1`).
    pub storage_version: Option<(Str, Str)>,
    pub schema: SchemaSource,
}

impl Resource {
    /// Returns the `apiVersion`, such as `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        api_version(&self.group, &self.version)
    }

    /// Returns the group and version in which objects are stored.
    pub fn storage_group_version(&self) -> (&str, &str) {
        match &self.storage_version {
            Some((group, version)) => (group, version),
            None => (&self.group, &self.version),
        }
    }

    /// Returns whether the resource is defined by a CRD.
    pub fn is_custom(&self) -> bool {
        !matches!(self.schema, SchemaSource::Builtin(_))
    }

    /// Returns whether objects of this resource are persisted.
    pub fn is_stored(&self) -> bool {
        self.storage_version_hash.is_some()
    }

    /// Returns the key prefix of all objects: `/registry/<group, or "core">/<plural>/`. Resources that share a storage
    /// version share the prefix.
    pub fn storage_prefix(&self) -> String {
        self.key_of(None, "")
    }

    fn key_of(&self, namespace: Option<&str>, name: &str) -> String {
        let (group, _) = self.storage_group_version();
        storage_key::object(group, &self.plural, namespace, name)
    }

    /// Returns the storage key of an object. `namespace` is ignored for cluster-scoped resources.
    pub fn storage_key(&self, namespace: &str, name: &str) -> String {
        self.key_of(self.namespaced.then_some(namespace), name)
    }

    /// Returns the key prefix of the objects in a namespace, or of all objects if the resource is cluster-scoped.
    pub fn storage_namespace_prefix(&self, namespace: &str) -> String {
        self.storage_key(namespace, "")
    }

    /// Returns `/api/v1` or `/apis/<group>/<version>`.
    pub fn api_path(&self) -> String {
        if self.group.is_empty() {
            format!("/api/{}", self.version)
        } else {
            format!("/apis/{}/{}", self.group, self.version)
        }
    }

    /// Returns a subresource by name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|sub| sub.name == name)
    }

    /// Returns the schema of this resource's kind, if that is built in.
    pub fn builtin_schema(&self) -> Option<Schema<'static>> {
        match self.schema {
            SchemaSource::Builtin(index) => definitions::containing(index)?.at(index),
            SchemaSource::Owned(_) | SchemaSource::None => None,
        }
    }

    /// Returns the schema of this resource's kind.
    pub fn schema(&self) -> Option<Schema<'_>> {
        match &self.schema {
            SchemaSource::Builtin(_) => self.builtin_schema(),
            SchemaSource::Owned(of) => Some(Schema::new(&of.node)),
            SchemaSource::None => None,
        }
    }
}

/// Formats an `apiVersion`, such as `v1` or `apps/v1`.
pub fn api_version(group: &str, version: &str) -> String {
    if group.is_empty() {
        version.to_owned()
    } else {
        [group, "/", version].concat()
    }
}
