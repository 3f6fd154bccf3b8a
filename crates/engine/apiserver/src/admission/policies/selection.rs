//! Selection of the policies, bindings and parameter objects that apply to a request.

use std::sync::OnceLock;

use engenho_admission::Lookup;
use serde_json::Value;

use super::attributes::Attributes;
use super::matching::{Matched, matches};
use super::params;
use crate::admission::lookup::StoreLookup;
use crate::admission_config::policies::PolicyHook;
use crate::admission_config::policy::Binding;
use crate::protocol::status::{GroupResource, Status};

/// The match of one policy.
pub(super) struct Selection<'a> {
    pub matched: Matched<'a>,
    /// The matching bindings, each with its parameter objects or its configuration error.
    pub bindings: Vec<(&'a Binding, Result<Vec<Value>, String>)>,
}

/// Matches policies against one request, and reads its Namespace at most once.
pub(super) struct Selector<'a> {
    attributes: Attributes<'a>,
    namespace: OnceLock<Result<Value, Status>>,
}

impl<'a> Selector<'a> {
    pub(crate) fn new(attributes: Attributes<'a>) -> Self {
        Self {
            attributes,
            namespace: OnceLock::new(),
        }
    }

    /// Returns the stored Namespace of the request.
    fn namespace(&self) -> &Result<Value, Status> {
        self.namespace.get_or_init(|| {
            let name = self.attributes.namespace();
            let found = StoreLookup(self.attributes.context).get("", "namespaces", "", name)?;
            found.ok_or_else(|| {
                let namespaces = GroupResource {
                    group: "",
                    resource: "namespaces",
                };
                Status::not_found(namespaces, name)
            })
        })
    }

    /// Returns the CEL variable `namespaceObject`.
    pub(crate) fn namespace_object(&self) -> Result<&Value, Status> {
        if self.attributes.is_namespace() || self.attributes.namespace().is_empty() {
            return Ok(&Value::Null);
        }
        self.namespace().as_ref().map_err(Status::clone)
    }

    /// Matches a policy and its bindings.
    ///
    /// # Errors
    /// The policy is misconfigured. Its failure policy applies.
    pub(crate) fn select(&self, hook: &'a PolicyHook) -> Result<Option<Selection<'a>>, String> {
        let attributes = &self.attributes;
        let misconfigured = |error: String| format!("failed to configure policy: {error}");
        let namespace = || self.namespace().clone().map_err(|status| status.message);
        let Some(matched) = matches(&hook.policy.constraints, attributes, &namespace).map_err(misconfigured)? else {
            return Ok(None);
        };
        let kind = hook.policy.param_kind.as_ref();
        let params_of = kind.and_then(|of| attributes.context.catalog.kind(&of.group, &of.version, &of.kind));
        if let (Some(of), None) = (kind, params_of) {
            return Err(misconfigured(format!(
                "failed to find resource referenced by paramKind: '{}/{}, Kind={}'",
                of.group, of.version, of.kind
            )));
        }
        let mut bindings = Vec::new();
        for binding in hook.bindings.iter() {
            let bound = match &binding.resources {
                Some(resources) => matches(resources, attributes, &namespace).map(|matched| matched.is_some()),
                None => Ok(true),
            };
            let params = match bound {
                Ok(true) => params::collect(params_of.map(|of| &**of), binding, attributes),
                Ok(false) => continue,
                Err(error) => Err(error),
            };
            let params = params.map_err(|error| format!("failed to configure binding: {error}"));
            bindings.push((binding, params));
        }
        Ok(Some(Selection { matched, bindings }))
    }
}
