//! CEL authorizer library (`authorizer.group('').resource('pods').check('create').allowed()`).

use std::fmt;
use std::sync::Arc;

use crate::error::EvalError;
use crate::formats::NamedFormat;
use crate::value::Value;

/// Authorizer behind the `authorizer` variable, implemented by the API server. It is called during evaluation and must
/// not block.
pub trait Authorizer {
    /// Decides whether an identity may perform a verb on a target.
    fn authorize(&self, attributes: &Attributes<'_>) -> Decision;
}

/// Subject of an authorization check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// The user who sent the request.
    Requester,
    /// A service account.
    ServiceAccount {
        /// Namespace of the service account.
        namespace: Arc<str>,
        /// Name of the service account.
        name: Arc<str>,
    },
}

/// Attributes of an authorization check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attributes<'q> {
    /// Subject of the check.
    pub identity: &'q Identity,
    /// Verb to authorize, such as `create`.
    pub verb: &'q str,
    /// Resource or path that the verb applies to.
    pub target: Target<'q>,
}

/// Target of an authorization check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target<'q> {
    /// A non-resource URL path.
    Path(&'q str),
    /// An API resource.
    Resource(&'q ResourceCheck),
}

/// Result of an authorization check.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Decision {
    /// True if the action is allowed.
    pub allowed: bool,
    /// The authorizer's reason for the decision.
    pub reason: String,
    /// Error that occurred during authorization, if any.
    pub error: Option<String>,
}

/// Authorization check of a non-resource path, before the verb is given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathCheck {
    identity: Identity,
    path: String,
}

/// Authorization check of an API group, before the resource is given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupCheck {
    identity: Identity,
    group: String,
}

/// Authorization check of a resource, before the verb is given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceCheck {
    /// Subject of the check.
    pub identity: Identity,
    /// The API group; empty for the core group.
    pub group: String,
    /// The resource, such as `pods`.
    pub resource: String,
    /// The subresource; empty for none.
    pub subresource: String,
    /// The namespace; empty for all.
    pub namespace: String,
    /// The name of the object; empty for all.
    pub name: String,
    /// Unparsed field selector.
    pub field_selector: String,
    /// Unparsed label selector.
    pub label_selector: String,
}

impl ResourceCheck {
    /// Creates a check of all objects of a resource, for the requesting user.
    pub fn new(group: &str, resource: &str) -> Self {
        Self {
            identity: Identity::Requester,
            group: group.to_owned(),
            resource: resource.to_owned(),
            subresource: String::new(),
            namespace: String::new(),
            name: String::new(),
            field_selector: String::new(),
            label_selector: String::new(),
        }
    }
}

impl fmt::Debug for dyn Authorizer + '_ {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authorizer")
    }
}

/// Calls a function of the authorizer library. Returns `None` if no overload matches the arguments.
pub(crate) fn call<'a>(
    authorizer: Option<&dyn Authorizer>,
    function: &str,
    arguments: &[Value<'a>],
) -> Option<Result<Value<'a>, EvalError>> {
    let (on, rest) = arguments.split_first()?;
    let first = rest.first().and_then(Value::as_str);
    let second = rest.get(1).and_then(Value::as_str);
    let given = |text: &str, what: &str| {
        if text.trim().is_empty() {
            return Err(EvalError::failed(format!("{what} must not be empty")));
        }
        Ok(text.to_owned())
    };
    let ask = |attributes: Attributes<'_>| match authorizer {
        Some(authorizer) => Ok(Value::Decision(Arc::new(authorizer.authorize(&attributes)))),
        None => Err(EvalError::failed("no such attribute(s): authorizer")),
    };
    Some(match (on, function, first, second) {
        (Value::Authorizer(identity), "path", Some(path), None) => given(path, "path").map(|path| {
            let identity = identity.clone();
            Value::PathCheck(Arc::new(PathCheck { identity, path }))
        }),
        (Value::Authorizer(identity), "group", Some(group), None) => Ok(Value::GroupCheck(Arc::new(GroupCheck {
            identity: identity.clone(),
            group: group.to_owned(),
        }))),
        (Value::Authorizer(_), "serviceAccount", Some(namespace), Some(name)) => service_account(namespace, name),
        (Value::GroupCheck(check), "resource", Some(resource), None) => given(resource, "resource").map(|resource| {
            let mut asked = ResourceCheck::new(&check.group, &resource);
            asked.identity = check.identity.clone();
            Value::ResourceCheck(Arc::new(asked))
        }),
        (Value::ResourceCheck(check), "check", Some(verb), None) => ask(Attributes {
            identity: &check.identity,
            verb,
            target: Target::Resource(check),
        }),
        (Value::PathCheck(check), "check", Some(verb), None) => ask(Attributes {
            identity: &check.identity,
            verb,
            target: Target::Path(&check.path),
        }),
        (Value::ResourceCheck(check), _, Some(text), None) => {
            let mut asked = (**check).clone();
            let part = match function {
                "subresource" => &mut asked.subresource,
                "namespace" => &mut asked.namespace,
                "name" => &mut asked.name,
                "fieldSelector" => &mut asked.field_selector,
                "labelSelector" => &mut asked.label_selector,
                _ => return None,
            };
            *part = text.to_owned();
            Ok(Value::ResourceCheck(Arc::new(asked)))
        }
        (Value::Decision(decision), _, None, None) => Ok(match function {
            "allowed" => Value::Bool(decision.allowed),
            "errored" => Value::Bool(decision.error.is_some()),
            "reason" => Value::text(decision.reason.as_str()),
            "error" => Value::text(decision.error.as_deref().unwrap_or_default()),
            _ => return None,
        }),
        _ => return None,
    })
}

fn service_account<'a>(namespace: &str, name: &str) -> Result<Value<'a>, EvalError> {
    let fits = |format: &str, text: &str| NamedFormat::named(format).is_some_and(|of| of.validate(text).is_empty());
    if !fits("dns1123Subdomain", name) {
        return Err(EvalError::failed("Invalid service account name"));
    }
    if !fits("dns1123Label", namespace) {
        return Err(EvalError::failed("Invalid service account namespace"));
    }
    Ok(Value::Authorizer(Identity::ServiceAccount {
        namespace: Arc::from(namespace),
        name: Arc::from(name),
    }))
}
