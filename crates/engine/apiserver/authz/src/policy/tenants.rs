//! Queries about rights that end at a namespace, and ServiceAccounts whose rights do not.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use super::{Binding, Caller, Policy, Rule, Subject, SubjectKind, Visit};
use crate::RBAC_GROUP;
use crate::attributes::{Attributes, Identity};
use crate::authn::{SERVICE_ACCOUNTS, service_account_of, service_account_user};
use crate::privilege::{atoms, covers};
use crate::rule::PolicyRule;
use crate::symbols::{EMPTY, STAR, Symbol};

/// The annotation of a RoleBinding with which a tenant shares her namespace with another one's ServiceAccounts. It makes
/// none of them privileged, because any tenant could then lock others out of their own ServiceAccounts.
pub const SHARED_BY: &str = "engenho.io/shared-by";

/// The common prefix of the users and groups of ServiceAccounts.
const ACCOUNTS: &str = "system:serviceaccount";
/// Prefixes of the users and groups of the cluster's own components.
const COMPONENTS: [&str; 4] = ["system:kube-", "system:engenho:", "system:node", "system:masters"];
const READ_VERBS: [&str; 3] = ["get", "list", "watch"];
/// Resources that give credentials to a user who may only read them.
const CREDENTIALS: [&str; 3] = ["secrets", "pods/exec", "pods/attach"];

/// Returns the request that makes its user a cluster administrator in effect: to create pods in kube-system.
pub fn administration(identity: Identity) -> Attributes {
    Attributes {
        identity,
        resource_request: true,
        verb: "create".to_owned(),
        version: "v1".to_owned(),
        resource: "pods".to_owned(),
        namespace: "kube-system".to_owned(),
        ..Attributes::default()
    }
}

impl Policy {
    /// Returns whether a user is a cluster administrator in effect: she may make the request of [`administration`], or
    /// give herself any ClusterRole, as Longhorn's manager may.
    pub fn is_administrator(&self, user: &Identity) -> bool {
        let may = |verb: &str, resource: &str| {
            let request = Attributes {
                identity: user.clone(),
                resource_request: true,
                verb: verb.to_owned(),
                group: RBAC_GROUP.to_owned(),
                resource: resource.to_owned(),
                ..Attributes::default()
            };
            self.authorize(&request).allowed()
        };
        self.authorize(&administration(user.clone())).allowed()
            || may("bind", "clusterroles") && may("create", "clusterrolebindings")
    }

    /// Returns whether a RoleBinding of the namespace has a tenant: a user or group with more than read access, or a
    /// ServiceAccount with the rights of `edit`. Administrators are no tenants.
    pub fn has_tenants(&self, namespace: &str) -> bool {
        let Some((scope, set)) = self
            .symbols
            .find(namespace)
            .and_then(|it| self.bindings.get_key_value(&it))
        else {
            return false;
        };
        // Of the usual roles, only `edit` and those above it have this right.
        let impersonation = Attributes {
            resource_request: true,
            verb: "impersonate".to_owned(),
            resource: "serviceaccounts".to_owned(),
            ..Attributes::default()
        };
        let impersonation = self.query(&impersonation);
        set.bindings.iter().any(|binding| {
            let rules = self.bound_rules(binding, *scope).unwrap_or_default();
            let is_editor = rules.iter().any(|rule| self.allows(rule, &impersonation));
            let is_writer = rules.iter().any(|rule| self.exceeds_reading(rule));
            binding.subjects.iter().any(|subject| {
                let name = self.symbols.text(subject.matches);
                let has_rights = if name.starts_with(ACCOUNTS) {
                    is_editor
                } else {
                    is_writer
                };
                has_rights
                    && !COMPONENTS.iter().any(|prefix| name.starts_with(prefix))
                    && !self.is_administrator(&self.identity_of(subject))
            })
        })
    }

    /// Returns whether a RoleBinding of the namespace names a ServiceAccount of one of `homes` that may create pods there,
    /// and is no administrator.
    pub fn has_pod_creator_from(&self, namespace: &str, homes: &BTreeSet<&str>) -> bool {
        let set = self.symbols.find(namespace).and_then(|scope| self.bindings.get(&scope));
        let bindings = set.into_iter().flat_map(|set| set.bindings.iter());
        bindings.flat_map(|binding| binding.subjects.iter()).any(|subject| {
            let mut creation = administration(self.identity_of(subject));
            let home = service_account_of(&creation.identity.user);
            if !home.is_some_and(|(home, _)| homes.contains(home)) || self.is_administrator(&creation.identity) {
                return false;
            }
            namespace.clone_into(&mut creation.namespace);
            self.authorize(&creation).allowed()
        })
    }

    /// Returns a binding that gives a ServiceAccount a right outside its namespace that `user` lacks. Rights that every
    /// ServiceAccount has do not count.
    pub fn right_beyond(&self, namespace: &str, account: &str, user: &Identity) -> Option<String> {
        let caller = Caller {
            user: self.symbols.find(&service_account_user(namespace, account)),
            groups: Vec::from_iter(self.symbols.find(&format!("{SERVICE_ACCOUNTS}:{namespace}"))),
        };
        if caller.user.is_none() && caller.groups.is_empty() {
            return None;
        }
        let mut holder = user.clone();
        holder
            .groups
            .extend([SERVICE_ACCOUNTS, "system:authenticated"].map(str::to_owned));
        let home = self.symbols.find(namespace);
        let others = self.bindings.iter().filter(|(scope, _)| Some(**scope) != home);
        for (&scope, set) in [(&EMPTY, &self.cluster_bindings)].into_iter().chain(others) {
            let mut held = None;
            let mut found = None;
            let _ = self.visit_set(set, scope, &caller, &mut |visit| {
                let Visit::Rule(source, rule) = visit else {
                    return ControlFlow::Continue(());
                };
                let held = held.get_or_insert_with(|| self.policy_rules(&holder, self.symbols.text(scope)).0);
                let is_held = |atom: &PolicyRule| held.iter().any(|rule| covers(rule, atom));
                if source.binding.is_shared || atoms(&self.written(rule)).iter().all(is_held) {
                    return ControlFlow::Continue(());
                }
                found = Some(source.describe());
                ControlFlow::Break(())
            });
            if found.is_some() {
                return found;
            }
        }
        None
    }

    /// Returns the rules of a binding's role. `namespace` is empty for a ClusterRoleBinding.
    pub(super) fn bound_rules(&self, binding: &Binding, namespace: Symbol) -> Option<&[Rule]> {
        let rules = match self.symbols.text(binding.role_kind) {
            "ClusterRole" => self.cluster_roles.get(&binding.role),
            // A ClusterRoleBinding cannot refer to a Role.
            "Role" if namespace != EMPTY => self.roles.get(&(namespace, binding.role)),
            _ => None,
        };
        rules.map(|rules| &rules[..])
    }

    fn exceeds_reading(&self, rule: &Rule) -> bool {
        let is_in = |list: &[&str], symbol: &Symbol| list.contains(&self.symbols.text(*symbol));
        rule.verbs.iter().any(|verb| !is_in(&READ_VERBS, verb))
            || rule.resources.iter().any(|it| *it == STAR || is_in(&CREDENTIALS, it))
    }

    fn identity_of(&self, subject: &Subject) -> Identity {
        let name = self.symbols.text(subject.matches).to_owned();
        let mut identity = Identity::default();
        match subject.kind {
            SubjectKind::Group => identity.groups.push(name),
            SubjectKind::User | SubjectKind::ServiceAccount => identity.user = name,
        }
        identity
    }
}
