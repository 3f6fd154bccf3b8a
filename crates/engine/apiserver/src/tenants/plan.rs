//! The ways in which an object leads out of its namespace, and the refusals that name their grants.

use engenho_apimachinery::json::{fields, items, text};
use engenho_apimachinery::token_secret;
use engenho_authz::{Identity, Policy};
use engenho_features::KubernetesVersion;
use engenho_podsecurity::{Config, Level, LevelVersion, evaluate};
use serde_json::Value;

use crate::base::object;

/// The label of a Namespace that lifts all limits with the value `privileged`.
pub(crate) const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
/// The annotation of a Namespace that lists the privileged ServiceAccounts that its tenants may use.
pub(crate) const ACCOUNTS: &str = "engenho.io/tenant-service-accounts";
/// The annotation of a Namespace that had tenants. They may still hold tokens of its ServiceAccounts.
pub(crate) const HAD_TENANTS: &str = "engenho.io/had-tenants";
/// The labels and annotations of a Namespace that its tenants must not change, by a part of their keys.
const GRANTS: [&str; 3] = [ENFORCE, "engenho.io/", "resource.kubernetes.io/admin-access"];
/// The annotation of a pod template that `kubectl rollout restart` sets.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

/// The built-in kinds that are or become pods: the group, the plural, and the JSON pointer of the pod or its template.
pub(crate) const POD_KINDS: [(&str, &str, &str); 10] = [
    ("", "pods", ""),
    ("", "podtemplates", "/template"),
    ("", "replicationcontrollers", "/spec/template"),
    ("apps", "controllerrevisions", "/data/spec/template"),
    ("apps", "daemonsets", "/spec/template"),
    ("apps", "deployments", "/spec/template"),
    ("apps", "replicasets", "/spec/template"),
    ("apps", "statefulsets", "/spec/template"),
    ("batch", "cronjobs", "/spec/jobTemplate/spec/template"),
    ("batch", "jobs", "/spec/template"),
];

/// A way out of a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reach {
    /// A pod that exceeds this level, with its violations.
    Host(LevelVersion, String),
    /// A ServiceAccount, with a binding that gives it more than the user has outside the namespace.
    Account(String, String),
    /// A request that names any pod, ServiceAccount and node, and that a signer takes at its word.
    ClaimedIdentity,
    /// Another object's way out, after the words that say how the user would get at it.
    Through(String, Box<Reach>),
}

impl Reach {
    pub(crate) fn through(self, link: String) -> Self {
        Self::Through(link, Box::new(self))
    }
}

/// The limits on one user in one namespace.
pub(crate) struct Limits<'a> {
    pub version: KubernetesVersion,
    pub config: &'a Config,
    pub rbac: &'a Policy,
    pub namespace: &'a Value,
    pub user: &'a Identity,
}

impl Limits<'_> {
    /// Returns whether an administrator has lifted the limits.
    pub(crate) fn are_lifted(&self) -> bool {
        let exemptions = &self.config.exemptions;
        object::label(self.namespace, ENFORCE) == Some("privileged")
            || exemptions
                .namespaces
                .iter()
                .any(|it| it == object::name(self.namespace))
            || exemptions.usernames.contains(&self.user.user)
    }

    /// Returns the level that Pod Security enforces on all users.
    pub(crate) fn enforced(&self) -> LevelVersion {
        let labels = &self.namespace["metadata"]["labels"];
        let (policy, _) = engenho_podsecurity::Policy::from_labels(labels, &self.config.defaults);
        policy.enforce
    }

    pub(crate) fn of_host(&self, pod: &Value) -> Option<Reach> {
        // `baseline` admits these. But the node logs in as itself, whatever the runtime, and reaches every namespace's LUNs.
        let volumes = items(&pod["spec"]["volumes"]);
        if let Some(volume) = volumes.iter().find(|volume| !volume["iscsi"].is_null()) {
            let restricted = LevelVersion {
                level: Level::Restricted,
                ..self.enforced()
            };
            let name = text(&volume["name"]);
            let violation = format!("volume {name:?} has the type \"iscsi\" (use a PersistentVolumeClaim)");
            return Some(Reach::Host(restricted, violation));
        }
        let class = text(&pod["spec"]["runtimeClassName"]);
        if self.config.exemptions.runtime_classes.iter().any(|it| it == class) {
            return None;
        }
        let baseline = LevelVersion {
            level: Level::Baseline,
            ..self.enforced()
        };
        let violations = evaluate(self.version, baseline, &pod["metadata"], &pod["spec"]);
        (!violations.is_empty()).then(|| Reach::Host(baseline, violations.details()))
    }

    pub(crate) fn of_account(&self, account: &str) -> Option<Reach> {
        if granted_accounts(self.namespace).any(|granted| granted == account) {
            return None;
        }
        let binding = self
            .rbac
            .right_beyond(object::name(self.namespace), account, self.user)?;
        Some(Reach::Account(account.to_owned(), binding))
    }

    /// Returns the text that follows `is forbidden: `.
    pub(crate) fn refusal(&self, reach: &Reach) -> String {
        let namespace = object::name(self.namespace);
        let limit = format!("the rights of {} end at the namespace {namespace}", self.user.user);
        let label = format!("`kubectl label --overwrite namespace {namespace} {ENFORCE}=privileged`");
        match reach {
            Reach::Through(link, reach) => format!("{link}: {}", self.refusal(reach)),
            Reach::ClaimedIdentity => format!(
                "signers trust the pod, ServiceAccount and node that a request names; {limit}; mount a podCertificate \
                 projection, for which the kubelet makes the request, or ask an administrator to allow more with {label}"
            ),
            Reach::Host(level, violations) => format!(
                "violates PodSecurity \"{level}\": {violations}; {limit}; ask an administrator to allow more with {label}"
            ),
            Reach::Account(account, binding) => {
                let list = Vec::from_iter(granted_accounts(self.namespace).chain([account.as_str()])).join(",");
                format!(
                    "the ServiceAccount {account} has rights in other namespaces through {binding}; {limit}; ask an \
                     administrator to allow it with `kubectl annotate --overwrite namespace {namespace} {ACCOUNTS}={list}`, \
                     or everything with {label}"
                )
            }
        }
    }
}

pub(crate) fn granted_accounts(namespace: &Value) -> impl Iterator<Item = &str> {
    let list = object::annotation(namespace, ACCOUNTS).unwrap_or_default();
    list.split(',').map(str::trim).filter(|name| !name.is_empty())
}

/// Returns the kinds that run pods, or that a tenant can make run them. That includes an old ReplicaSet, which she can
/// scale up, but not a ControllerRevision, which returns only through a write of its workload's template.
pub fn runnable_kinds() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    POD_KINDS
        .into_iter()
        .filter(|(_, plural, _)| *plural != "controllerrevisions")
}

/// Returns whether an object is a pod or a Job that starts no more containers.
pub fn has_ended(object: &Value) -> bool {
    let status = &object["status"];
    let is_final = |one: &Value| matches!(text(&one["type"]), "Complete" | "Failed") && one["status"] == "True";
    match text(&object["kind"]) {
        "Pod" => matches!(text(&status["phase"]), "Succeeded" | "Failed"),
        "Job" => items(&status["conditions"]).iter().any(is_final),
        _ => false,
    }
}

/// Returns the ServiceAccount of a pod or pod template.
pub(crate) fn account_of(pod: &Value) -> &str {
    let names = ["serviceAccountName", "serviceAccount"].map(|field| text(&pod["spec"][field]));
    names.into_iter().find(|name| !name.is_empty()).unwrap_or("default")
}

/// Returns the ServiceAccount whose token the token controller puts into this Secret.
pub(crate) fn token_account(secret: &Value) -> Option<&str> {
    object::annotation(secret, token_secret::ACCOUNT_NAME).filter(|_| secret["type"] == token_secret::TYPE)
}

/// Returns whether two pods or pod templates run the same. Annotations count, because a backup hook is one.
pub(crate) fn runs_the_same(new: &Value, old: &Value) -> bool {
    let is_in = |one: &Value, other: &Value| {
        fields(&one["metadata"]["annotations"])
            .all(|(key, value)| key == RESTARTED_AT || other["metadata"]["annotations"][key] == *value)
    };
    new["spec"] == old["spec"] && is_in(new, old) && is_in(old, new)
}

/// Returns a label or annotation of a Namespace that is a grant, and differs.
pub(crate) fn changed_grant<'a>(new: &'a Value, old: &'a Value) -> Option<&'a str> {
    ["labels", "annotations"].into_iter().find_map(|field| {
        let new = &new["metadata"][field];
        let old = &old["metadata"][field];
        let mut keys = fields(new).chain(fields(old)).map(|(key, _)| key.as_str());
        keys.find(|&key| new[key] != old[key] && GRANTS.iter().any(|grant| key.contains(grant)))
    })
}

/// Returns whether a RoleBinding may name a ServiceAccount of another namespace.
pub(crate) fn names_other_accounts(binding: &Value, namespace: &str) -> bool {
    items(&binding["subjects"])
        .iter()
        .any(|subject| match text(&subject["kind"]) {
            "ServiceAccount" => !["", namespace].contains(&text(&subject["namespace"])),
            _ => text(&subject["name"]).starts_with("system:serviceaccount"),
        })
}
