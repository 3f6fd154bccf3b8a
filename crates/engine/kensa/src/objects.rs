//! Evidence from the cluster's objects, collected one object at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_apimachinery::json::{items, text, texts};
use engenho_apimachinery::storage_key;
use engenho_features::KubernetesVersion;
use engenho_podsecurity::{Level, LevelVersion, Version, evaluate};
use serde::Deserialize;
use serde_json::Value;

/// The namespace of system add-ons, which need privileges. Checks of pods leave it out.
pub(crate) const SYSTEM: &str = "kube-system";

/// The store prefixes of the objects that [`Findings::observe`] takes, in the order in which it needs them.
pub const PREFIXES: [&str; 9] = [
    storage_key::NAMESPACES,
    storage_key::PODS,
    storage_key::SERVICE_ACCOUNTS,
    storage_key::NETWORK_POLICIES,
    storage_key::IMAGE_POLICIES,
    storage_key::CLUSTER_ROLES,
    storage_key::ROLES,
    storage_key::CLUSTER_ROLE_BINDINGS,
    storage_key::ROLE_BINDINGS,
];

/// A list of objects that a control is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) enum Topic {
    BelowBaseline,
    BelowRestricted,
    MountedTokens,
    SecretsInEnvironment,
    DefaultNamespace,
    DefaultAccounts,
    WithoutNetworkPolicy,
    ImagePolicies,
    ClusterAdmins,
    Wildcards,
}

/// A right, as lists of which any combination counts.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Right {
    verbs: Vec<String>,
    groups: Vec<String>,
    resources: Vec<String>,
}

/// The breadth of a binding's subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Audience {
    /// Anyone who can reach the API.
    Anonymous,
    /// Every user, or every ServiceAccount.
    Everyone,
    Named,
}

impl Audience {
    fn of(subject: &Value) -> Self {
        match (text(&subject["kind"]), text(&subject["name"])) {
            ("User", "system:anonymous") | ("Group", "system:unauthenticated") => Self::Anonymous,
            ("Group", "system:authenticated" | "system:serviceaccounts") => Self::Everyone,
            _ => Self::Named,
        }
    }
}

/// The evidence so far.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    pub(crate) topics: BTreeMap<Topic, BTreeSet<String>>,
    /// The lines of `topics` that fail their control without a review.
    pub(crate) violations: BTreeMap<Topic, BTreeSet<String>>,
    /// Namespaces with the value of their `enforce` label.
    pub(crate) namespaces: BTreeMap<String, Option<String>>,
    pub(crate) pods: usize,
    /// Rules by namespace and role.
    roles: BTreeMap<(String, String), Value>,
    /// Descriptions of bindings, with their roles.
    bindings: Vec<(String, Arc<(String, String)>, Audience)>,
}

impl Findings {
    /// Takes note of an object. Pods are judged by the Pod Security Standards of the cluster's version.
    pub fn observe(&mut self, cluster: KubernetesVersion, object: &Value) {
        let metadata = &object["metadata"];
        let (namespace, name) = (text(&metadata["namespace"]), text(&metadata["name"]));
        match text(&object["kind"]) {
            "Namespace" if name != SYSTEM => {
                let level = metadata["labels"]["pod-security.kubernetes.io/enforce"].as_str();
                self.namespaces.insert(name.to_owned(), level.map(str::to_owned));
                self.note(Topic::WithoutNetworkPolicy, name.to_owned());
            }
            "NetworkPolicy" => {
                _ = self
                    .topics
                    .entry(Topic::WithoutNetworkPolicy)
                    .or_default()
                    .remove(namespace)
            }
            "Pod" if namespace != SYSTEM && !matches!(text(&object["status"]["phase"]), "Succeeded" | "Failed") => {
                self.add_pod(cluster, &format!("pod {namespace}/{name}"), metadata, &object["spec"]);
            }
            "ServiceAccount" if name == "default" && object["automountServiceAccountToken"] != false => {
                self.note(Topic::DefaultAccounts, format!("{namespace}/default mounts its token"));
            }
            "ImagePolicy" => self.note(
                Topic::ImagePolicies,
                format!("ImagePolicy {name} has mode {}", text(&object["spec"]["mode"])),
            ),
            "Role" | "ClusterRole" => {
                _ = self
                    .roles
                    .insert((namespace.to_owned(), name.to_owned()), object["rules"].clone())
            }
            "RoleBinding" | "ClusterRoleBinding" => self.add_binding(object),
            _ => {}
        }
    }

    fn note(&mut self, topic: Topic, line: String) {
        self.topics.entry(topic).or_default().insert(line);
    }

    fn add_pod(&mut self, cluster: KubernetesVersion, pod: &str, metadata: &Value, spec: &Value) {
        self.pods += 1;
        for (topic, level) in [
            (Topic::BelowBaseline, Level::Baseline),
            (Topic::BelowRestricted, Level::Restricted),
        ] {
            let version = Version::Latest;
            let violations = evaluate(cluster, LevelVersion { level, version }, metadata, spec);
            if !violations.is_empty() {
                self.note(topic, format!("{pod}: {}", violations.reasons()));
            }
        }
        let has = |list: &Value, pointer: &str| items(list).iter().any(|item| item.pointer(pointer).is_some());
        let mut containers = items(&spec["initContainers"]).iter().chain(items(&spec["containers"]));
        for (topic, applies) in [
            (Topic::DefaultNamespace, metadata["namespace"] == "default"),
            (
                Topic::MountedTokens,
                items(&spec["volumes"])
                    .iter()
                    .any(|volume| has(&volume["projected"]["sources"], "/serviceAccountToken")),
            ),
            (
                Topic::SecretsInEnvironment,
                containers.any(|one| has(&one["env"], "/valueFrom/secretKeyRef") || has(&one["envFrom"], "/secretRef")),
            ),
        ] {
            if applies {
                self.note(topic, pod.to_owned());
            }
        }
    }

    fn add_binding(&mut self, binding: &Value) {
        let (metadata, role_ref) = (&binding["metadata"], &binding["roleRef"]);
        let namespace = if role_ref["kind"] == "Role" {
            text(&metadata["namespace"])
        } else {
            ""
        };
        let role = Arc::new((namespace.to_owned(), text(&role_ref["name"]).to_owned()));
        let through = named(binding, metadata);
        let is_default = metadata["labels"]["kubernetes.io/bootstrapping"] == "rbac-defaults";
        let is_component = |subject: &Value| {
            (subject["kind"] == "ServiceAccount" && subject["namespace"] == SYSTEM && subject["name"] != "default")
                || ["system:kube-", "system:engenho:", "system:masters"]
                    .iter()
                    .any(|name| text(&subject["name"]).starts_with(name))
        };
        let wildcards = |rule: &Value| {
            let lists = ["verbs", "apiGroups", "resources"].into_iter();
            lists.filter(|list| texts(&rule[*list]).any(|item| item == "*")).count()
        };
        let has_wildcard = self.rules(&role).iter().any(|rule| wildcards(rule) > 0);
        let allows_all = |rule: &Value| wildcards(rule) == 3 && covers_all_names(rule);
        let is_admin = namespace.is_empty() && (role.1 == "cluster-admin" || self.rules(&role).iter().any(allows_all));
        for subject in items(&binding["subjects"])
            .iter()
            .filter(|subject| !(is_default && is_component(subject)))
        {
            // Names in RBAC have no limit, and are repeated for each subject.
            let line = format!(
                "{:.600} has {:.253} through {:.600}",
                named(subject, subject),
                role.1,
                through
            );
            let (audience, name) = (Audience::of(subject), text(&subject["name"]));
            let is_default_account = match text(&subject["kind"]) {
                "ServiceAccount" => name == "default",
                "User" => name.starts_with("system:serviceaccount:") && name.ends_with(":default"),
                _ => name.starts_with("system:serviceaccounts:"),
            };
            for (topic, applies, fails) in [
                (Topic::ClusterAdmins, is_admin, audience != Audience::Named),
                (
                    Topic::Wildcards,
                    has_wildcard,
                    audience == Audience::Anonymous || (is_admin && audience == Audience::Everyone),
                ),
                (Topic::DefaultAccounts, is_default_account, is_admin),
            ] {
                if applies {
                    self.note(topic, line.clone());
                }
                if applies && fails {
                    self.violations.entry(topic).or_default().insert(line.clone());
                }
            }
            self.bindings.push((line, role.clone(), audience));
        }
    }

    fn rules(&self, role: &(String, String)) -> &[Value] {
        self.roles.get(role).map_or(&[], items)
    }

    /// Returns the subjects that have a right, without the control plane's own. Each comes with whether it fails the
    /// control without a review.
    pub(crate) fn holders(&self, right: &Right) -> Vec<(bool, String)> {
        let covers = |granted: &str, wanted: &String| {
            granted == wanted || granted.strip_prefix('*').is_some_and(|rest| wanted.ends_with(rest))
        };
        let any = |list: &Value, wanted: &[String]| {
            texts(list).any(|granted| wanted.iter().any(|wanted| covers(granted, wanted)))
        };
        let grants = |rule: &Value| {
            any(&rule["verbs"], &right.verbs)
                && any(&rule["apiGroups"], &right.groups)
                && any(&rule["resources"], &right.resources)
        };
        // By role, whether it grants the right on all objects. Sharing a named one with all users can be intended.
        let granting = self.roles.iter().filter_map(|(role, rules)| {
            let breadths = items(rules)
                .iter()
                .map(|rule| grants(rule).then(|| covers_all_names(rule)));
            Some((role, breadths.max()??))
        });
        let granting: BTreeMap<_, _> = granting.collect();
        let holders = self.bindings.iter().filter_map(|(line, role, audience)| {
            let is_broad = *granting.get(&**role)?;
            let fails = *audience == Audience::Anonymous || (is_broad && *audience == Audience::Everyone);
            Some((fails, line.clone()))
        });
        holders.collect()
    }
}

fn covers_all_names(rule: &Value) -> bool {
    items(&rule["resourceNames"]).is_empty()
}

fn named(object: &Value, metadata: &Value) -> String {
    let namespace = metadata["namespace"]
        .as_str()
        .map(|namespace| format!("{namespace}/"))
        .unwrap_or_default();
    format!("{} {namespace}{}", text(&object["kind"]), text(&metadata["name"]))
}
