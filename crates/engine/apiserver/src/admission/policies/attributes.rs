//! Admission attributes of a request, and the CEL variable `request`.

use engenho_apimachinery::json::text;
use engenho_catalog::Resource;
use engenho_cel::ResourceCheck;
use serde_json::{Map, Value, json};

use crate::context::Context;

/// Admission operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Creation of an object, or a POST to a subresource.
    Create,
    /// Update or patch.
    Update,
    /// Deletion.
    Delete,
    /// Exec, attach, port-forward or proxy.
    Connect,
}

impl Operation {
    /// Returns the operation's name in rules and CEL expressions.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// A GroupVersionKind or a GroupVersionResource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::admission) struct GroupVersionName {
    pub group: String,
    pub version: String,
    pub name: String,
}

impl GroupVersionName {
    fn new(group: &str, version: &str, name: &str) -> Self {
        Self {
            group: group.to_owned(),
            version: version.to_owned(),
            name: name.to_owned(),
        }
    }

    /// Returns the GroupVersionResource.
    pub(crate) fn resource(of: &Resource) -> Self {
        Self::new(&of.group, &of.version, &of.plural)
    }

    /// Returns the GroupVersionKind of a resource or one of its subresources.
    pub(crate) fn kind(of: &Resource, subresource: &str) -> Self {
        let part = Some(subresource).filter(|name| !name.is_empty());
        match part.and_then(|name| of.subresource(name)).map(|part| &part.kind) {
            Some(kind) if !(kind.group.is_empty() && kind.version.is_empty()) => {
                Self::new(&kind.group, &kind.version, &kind.kind)
            }
            Some(kind) => Self::new(&of.group, &of.version, &kind.kind),
            None => Self::new(&of.group, &of.version, &of.kind),
        }
    }

    fn json(&self, last: &str) -> Value {
        json!({"group": self.group, "version": self.version, last: self.name})
    }
}

/// Admission attributes of a request.
#[derive(Clone, Copy)]
pub(crate) struct Attributes<'a> {
    /// The request context.
    pub context: &'a Context,
    /// The operation.
    pub operation: Operation,
    /// The subresource, or empty.
    pub subresource: &'a str,
    /// The name of the object.
    pub name: &'a str,
    /// The new object; null for a deletion.
    pub object: &'a Value,
    /// The old object; null for a creation.
    pub old: &'a Value,
    /// True for a dry run.
    pub dry_run: bool,
    /// The CreateOptions, UpdateOptions or DeleteOptions.
    pub options: &'a Value,
}

impl<'a> Attributes<'a> {
    /// Returns whether the resource is `namespaces`.
    pub(crate) fn is_namespace(&self) -> bool {
        self.context.resource.group.is_empty() && self.context.resource.plural == "namespaces"
    }

    /// Returns the object's namespace. For a Namespace, that is its own name.
    pub(crate) fn namespace(&self) -> &'a str {
        if self.is_namespace() {
            self.name
        } else if self.context.resource.namespaced {
            &self.context.info.namespace
        } else {
            ""
        }
    }

    /// Returns the object name for error messages.
    pub(crate) fn shown_name(&self) -> &'a str {
        let metadata = &self.object["metadata"];
        let names = [self.name, text(&metadata["name"]), text(&metadata["generateName"])];
        names.into_iter().find(|name| !name.is_empty()).unwrap_or("Unknown")
    }

    /// Returns the kind of the submitted object.
    pub(in crate::admission) fn kind(&self) -> GroupVersionName {
        GroupVersionName::kind(&self.context.resource, self.subresource)
    }

    /// Returns the requested resource.
    pub(in crate::admission) fn requested(&self) -> GroupVersionName {
        GroupVersionName::resource(&self.context.resource)
    }

    /// Returns the CEL variable `authorizer.requestResource`.
    pub(crate) fn check(&self) -> ResourceCheck {
        let mut check = ResourceCheck::new(&self.context.resource.group, &self.context.resource.plural);
        check.subresource = self.subresource.to_owned();
        check.namespace = self.namespace().to_owned();
        check.name = self.name.to_owned();
        check
    }

    /// Builds the AdmissionRequest (the CEL variable `request`) for the matched resource and kind.
    pub(in crate::admission) fn request(&self, resource: &GroupVersionName, kind: &GroupVersionName) -> Value {
        let identity = &self.context.identity;
        let mut user = Map::new();
        let mut put = |key: &str, value: Value| {
            user.insert(key.to_owned(), value);
        };
        put("username", identity.user.as_str().into());
        if !identity.uid.is_empty() {
            put("uid", identity.uid.as_str().into());
        }
        if !identity.groups.is_empty() {
            put("groups", identity.groups.clone().into());
        }
        if !identity.extra.is_empty() {
            put("extra", json!(identity.extra));
        }
        let requested = GroupVersionName::resource(&self.context.resource);
        let mut request = json!({
            "uid": "",
            "kind": kind.json("kind"),
            "resource": resource.json("resource"),
            "requestKind": self.kind().json("kind"),
            "requestResource": requested.json("resource"),
            "operation": self.operation.word(),
            "userInfo": user,
            "dryRun": self.dry_run,
            "options": self.options,
        });
        for (key, text) in [
            ("subResource", self.subresource),
            ("requestSubResource", self.subresource),
            ("name", self.name),
            ("namespace", self.namespace()),
        ] {
            if !text.is_empty() {
                request[key] = text.into();
            }
        }
        request
    }
}

/// Builds the options object of an operation from the request's query.
pub(crate) fn options(context: &Context, operation: Operation) -> Value {
    let kind = match operation {
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
        Operation::Delete => "DeleteOptions",
        Operation::Connect => return Value::Null,
    };
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    let query = &context.info.query;
    let dry_run: Vec<&str> = query.all("dryRun").filter(|value| !value.is_empty()).collect();
    if !dry_run.is_empty() {
        options["dryRun"] = json!(dry_run);
    }
    for key in ["fieldManager", "fieldValidation"] {
        if let Some(value) = query.find(key).filter(|value| !value.is_empty()) {
            options[key] = value.into();
        }
    }
    options
}
