//! Constrained impersonation (KEP-5284): the modes, and the authorization checks that each requires.

use engenho_apimachinery::quote::go_quoted;
use engenho_authz::GROUP_MASTERS;
use engenho_validation::scalars::formats::domain_prefixed_path;

use crate::authorizer::{Attributes, Identity, users};
use crate::protocol::forbidden::refusal;
use crate::protocol::identity::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED};
use crate::protocol::status::Status;

const GROUP: &str = "authentication.k8s.io";
/// Replaces the requester's extra attributes, so that a decision holds for every node.
const ASSOCIATED_NODE_KEYS: &str = "authentication.kubernetes.io/associated-node-keys";
/// Number of groups or extra values from which one wildcard check is tried first.
const WILDCARD_CHECKS_MIN: usize = 4;

/// A way to be granted an impersonation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    UserInfo,
    /// The unconstrained verb `impersonate`.
    Legacy,
}

/// One requirement of a mode.
pub(super) enum Step {
    /// The authorizer must allow these attributes.
    Check(Attributes),
    /// It must allow them with each pair of subresource and name, or else with the wildcard pair.
    Each {
        attributes: Attributes,
        wildcard: Option<(&'static str, &'static str)>,
        pairs: Vec<(String, String)>,
    },
    /// No permission grants this impersonation.
    Refuse(Status),
}

impl Mode {
    /// All modes, in the order in which they are tried.
    pub(crate) const ALL: [Self; 5] = [
        Self::AssociatedNode,
        Self::ArbitraryNode,
        Self::ServiceAccount,
        Self::UserInfo,
        Self::Legacy,
    ];

    /// Returns the name in verbs and metric labels.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::AssociatedNode => "associated-node",
            Self::ArbitraryNode => "arbitrary-node",
            Self::ServiceAccount => "serviceaccount",
            Self::UserInfo => "user-info",
            Self::Legacy => "legacy",
        }
    }

    /// Returns the verb that grants the identity, unless the mode is unconstrained.
    pub(crate) fn constraint(self) -> Option<String> {
        (self != Self::Legacy).then(|| format!("impersonate:{}", self.name()))
    }

    /// Returns whether the mode covers this requester and target.
    pub(crate) fn applies(self, requester: &Identity, target: &Identity) -> bool {
        let is_name_only = target.uid.is_empty() && target.groups.is_empty() && target.extra.is_empty();
        let (node, account) = (users::node(&target.user), users::service_account(&target.user));
        match self {
            Self::AssociatedNode => is_name_only && node.is_some_and(|node| users::is_associated(requester, node)),
            Self::ArbitraryNode => is_name_only && node.is_some(),
            Self::ServiceAccount => is_name_only && account.is_some(),
            Self::UserInfo => node.is_none() && account.is_none(),
            Self::Legacy => true,
        }
    }

    /// Returns the requirements for sending `request` as `target`. The first that fails decides the error.
    pub(crate) fn steps(self, request: &Attributes, target: &Identity) -> Vec<Step> {
        let is_constrained = self != Self::Legacy;
        let mut requester = request.identity.clone();
        if self == Self::AssociatedNode {
            let keys: Vec<String> = requester.extra.keys().cloned().collect();
            requester.extra = [(ASSOCIATED_NODE_KEYS.to_owned(), keys)].into();
        }
        let about = |group: &str, resource: &str, name: &str| Attributes {
            identity: requester.clone(),
            verb: self.constraint().unwrap_or_else(|| "impersonate".into()),
            resource_request: true,
            group: group.into(),
            version: "v1".into(),
            resource: resource.into(),
            name: name.into(),
            ..Attributes::default()
        };
        let mut steps = Vec::new();
        if is_constrained {
            steps.push(Step::Check(Attributes {
                identity: requester.clone(),
                verb: format!("impersonate-on:{}:{}", self.name(), request.verb),
                ..request.clone()
            }));
        }
        let group = if is_constrained { GROUP } else { "" };
        let user = match (self, users::node(&target.user), users::service_account(&target.user)) {
            (Self::AssociatedNode, _, _) => about(group, "nodes", "*"),
            (Self::ArbitraryNode, Some(node), _) => about(group, "nodes", node),
            (_, _, Some((namespace, name))) => Attributes {
                namespace: namespace.into(),
                ..about(group, "serviceaccounts", name)
            },
            _ => about(group, "users", &target.user),
        };
        steps.push(Step::Check(user));
        if !target.uid.is_empty() {
            steps.push(Step::Check(about(GROUP, "uids", &target.uid)));
        }
        let each = |attributes: Attributes, subresource: &'static str, pairs: Vec<(String, String)>| Step::Each {
            attributes,
            wildcard: (is_constrained && pairs.len() >= WILDCARD_CHECKS_MIN).then_some((subresource, "*")),
            pairs,
        };
        for (name, shown) in [("", "empty string"), (GROUP_MASTERS, GROUP_MASTERS)] {
            if is_constrained && target.in_group(name) {
                let reason = format!("impersonating the {shown} group is not allowed");
                steps.push(Step::Refuse(refusal(&about(group, "groups", name), &reason)));
            }
        }
        let groups = target.groups.iter().map(|name| (String::new(), name.clone()));
        steps.push(each(about(group, "groups", ""), "", groups.collect()));
        let extras = about(GROUP, "userextras", "");
        if is_constrained && let Some(reason) = target.extra.iter().find_map(|(key, values)| extra_error(key, values)) {
            steps.push(Step::Refuse(refusal(&extras, &reason)));
        }
        let mut pairs = Vec::new();
        for (key, values) in &target.extra {
            pairs.extend(values.iter().map(|value| (key.clone(), value.clone())));
        }
        steps.push(each(extras, "*", pairs));
        steps
    }

    /// Adds the groups that the impersonated user has implicitly.
    pub(crate) fn complete(self, target: &mut Identity) {
        if matches!(self, Self::AssociatedNode | Self::ArbitraryNode) {
            target.groups = vec!["system:nodes".into()];
        }
        let namespace = users::service_account(&target.user).map(|(namespace, _)| namespace.to_owned());
        add_implied_groups(target, namespace);
    }
}

/// Adds the groups of a service account in `namespace`, unless others are given, and that of all (un)authenticated users.
pub(super) fn add_implied_groups(target: &mut Identity, namespace: Option<String>) {
    if target.groups.is_empty()
        && let Some(namespace) = namespace
    {
        target.groups = vec![
            "system:serviceaccounts".into(),
            format!("system:serviceaccounts:{namespace}"),
        ];
    }
    let implied = if target.user == ANONYMOUS {
        UNAUTHENTICATED
    } else {
        AUTHENTICATED
    };
    if !target.in_group(implied) && !target.in_group(UNAUTHENTICATED) {
        target.groups.push(implied.into());
    }
}

/// Returns the reason why an extra attribute cannot be impersonated.
fn extra_error(key: &str, values: &[String]) -> Option<String> {
    if key.is_empty() {
        return Some("impersonating the empty string key in extra is not allowed".into());
    }
    let errors: Vec<String> = domain_prefixed_path(key)
        .iter()
        .map(|(part, detail)| format!("extra.key: Invalid value: {}: {detail}", go_quoted(part)))
        .collect();
    let invalid = "impersonating an invalid key in extra is not allowed";
    match errors.as_slice() {
        [] if key != key.to_lowercase() => Some(format!(
            "impersonating a non-lowercase key in extra is not allowed: {}",
            go_quoted(key)
        )),
        [] if values.iter().any(String::is_empty) => {
            Some("impersonating the empty string value in extra is not allowed".into())
        }
        [] => None,
        [only] => Some(format!("{invalid}: {only}")),
        several => Some(format!("{invalid}: [{}]", several.join(", "))),
    }
}

/// Returns the 400 for headers without a user name. Upstream prints the user in Go syntax.
pub(super) fn missing_user(target: &Identity) -> Status {
    let literal = |kind: &str, items: Vec<String>| {
        if items.is_empty() {
            format!("{kind}(nil)")
        } else {
            format!("{kind}{{{}}}", items.join(", "))
        }
    };
    let list = |items: &[String]| literal("[]string", items.iter().map(|item| go_quoted(item)).collect());
    let extra = target
        .extra
        .iter()
        .map(|(key, values)| format!("{}:{}", go_quoted(key), list(values)));
    Status::bad_request(format!(
        "requested &user.DefaultInfo{{Name:\"\", UID:{}, Groups:{}, Extra:{}}} without impersonating a user name",
        go_quoted(&target.uid),
        list(&target.groups),
        literal("map[string][]string", extra.collect())
    ))
}
