//! The input of the plans: a namespace's caixa objects, and the objects that were made from them.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{items, text};
use engenho_controller_runtime::Readiness;
use serde_json::Value;

use super::holds::{self, Holds};
use super::spec::{Caixa, ChildSpec, Kind};
use super::{NAME_LABEL, is_finished, not_ready};

/// A kind that caixa objects become. Each variant has the kind's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OwnedKind {
    Pod,
    Service,
    Deployment,
    Job,
    CronJob,
    HorizontalPodAutoscaler,
    PodDisruptionBudget,
    NetworkPolicy,
    Gateway,
    HTTPRoute,
}

impl OwnedKind {
    /// Each kind with its API version and its place in the store, in the order of the variants.
    pub(crate) const ALL: [(Self, &'static str, &'static str); 10] = [
        (Self::Pod, "v1", "core/pods"),
        (Self::Service, "v1", "core/services"),
        (Self::Deployment, "apps/v1", "apps/deployments"),
        (Self::Job, "batch/v1", "batch/jobs"),
        (Self::CronJob, "batch/v1", "batch/cronjobs"),
        (
            Self::HorizontalPodAutoscaler,
            "autoscaling/v2",
            "autoscaling/horizontalpodautoscalers",
        ),
        (Self::PodDisruptionBudget, "policy/v1", "policy/poddisruptionbudgets"),
        (
            Self::NetworkPolicy,
            "networking.k8s.io/v1",
            "networking.k8s.io/networkpolicies",
        ),
        (
            Self::Gateway,
            "gateway.networking.k8s.io/v1",
            "gateway.networking.k8s.io/gateways",
        ),
        (
            Self::HTTPRoute,
            "gateway.networking.k8s.io/v1",
            "gateway.networking.k8s.io/httproutes",
        ),
    ];

    pub(crate) fn api_version(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Returns the URL path of the collection.
    pub(crate) fn path(self, namespace: &str) -> String {
        let (_, version, stored) = Self::ALL[self as usize];
        let (root, plural) = (
            if version == "v1" { "api" } else { "apis" },
            stored.rsplit('/').next().unwrap_or_default(),
        );
        format!("/{root}/{version}/namespaces/{namespace}/{plural}")
    }
}

/// Returns the UID of an object's controller.
pub(crate) fn owner_uid(object: &Value) -> Option<&str> {
    items(&object["metadata"]["ownerReferences"])
        .iter()
        .find(|owner| owner["controller"] == true)?["uid"]
        .as_str()
}

/// The unfinished pods of a Servico or Binario.
#[derive(Default)]
pub(crate) struct Pods {
    names: Vec<String>,
    pub nodes: BTreeSet<String>,
    pub uses_host_network: bool,
}

#[derive(Default)]
pub(crate) struct Namespace {
    /// In the order of [`Kind::ALL`].
    pub caixas: Vec<Caixa>,
    /// [Summaries](super::summary) by kind and name. It includes the pods of Deployments and Jobs.
    pub objects: BTreeMap<(OwnedKind, String), Value>,
    /// The keys of the objects by the UID of their controller.
    by_owner: BTreeMap<String, Vec<(OwnedKind, String)>>,
    /// The indexes of all but the applications, by `nome`.
    by_name: BTreeMap<String, Vec<usize>>,
    /// The index of each child's supervisor, and of its entry there.
    parents: BTreeMap<String, (usize, usize)>,
    pods: BTreeMap<String, Pods>,
    holds: Holds,
}

impl Namespace {
    pub(crate) fn new(caixas: Vec<Caixa>, objects: BTreeMap<(OwnedKind, String), Value>) -> Self {
        let mut indexed = Self {
            holds: holds::find(&caixas),
            ..Self::default()
        };
        for (key, object) in &objects {
            if let Some(owner) = owner_uid(object) {
                indexed.by_owner.entry(owner.to_owned()).or_default().push(key.clone());
            }
            if key.0 == OwnedKind::Pod && !is_finished(object) {
                let pods = indexed
                    .pods
                    .entry(text(&object["metadata"]["labels"][NAME_LABEL]).to_owned())
                    .or_default();
                pods.names.push(key.1.clone());
                pods.nodes
                    .extend(object["spec"]["nodeName"].as_str().map(str::to_owned));
                pods.uses_host_network |= object["spec"]["hostNetwork"] == true;
            }
        }
        for (at, caixa) in caixas
            .iter()
            .enumerate()
            .filter(|(_, caixa)| caixa.kind != Kind::Aplicacao)
        {
            indexed.by_name.entry(caixa.nome().to_owned()).or_default().push(at);
            for (entry, child) in caixa.spec.supervision.children.iter().enumerate() {
                indexed.parents.entry(child.target.caixa.clone()).or_insert((at, entry));
            }
        }
        Self {
            caixas,
            objects,
            ..indexed
        }
    }

    /// Returns the objects with this `nome`, except applications.
    pub(crate) fn all_named(&self, name: &str) -> impl Iterator<Item = &Caixa> + use<'_> {
        self.by_name.get(name).into_iter().flatten().map(|at| &self.caixas[*at])
    }

    /// Returns the object that a member or child refers to.
    pub(crate) fn named(&self, name: &str) -> Option<&Caixa> {
        self.all_named(name).next()
    }

    /// Returns an object's supervisor, and its entry there.
    pub(crate) fn parent(&self, child: &Caixa) -> Option<(&Caixa, &ChildSpec)> {
        let &(at, entry) = self.parents.get(child.name())?;
        Some((&self.caixas[at], &self.caixas[at].spec.supervision.children[entry]))
    }

    /// Returns all of an object's own objects.
    pub(crate) fn all_owned(&self, owner: &Caixa) -> impl Iterator<Item = (&(OwnedKind, String), &Value)> + use<'_> {
        self.by_owner
            .get(owner.uid())
            .into_iter()
            .flatten()
            .map(|key| (key, &self.objects[key]))
    }

    /// Returns the placement of the unfinished pods of a Servico or Binario.
    pub(crate) fn placement(&self, of: &str) -> Option<&Pods> {
        self.pods.get(of)
    }

    /// Returns the reason that nothing may be created or updated for an object.
    pub(crate) fn hold(&self, caixa: &Caixa) -> Option<Readiness> {
        self.holds
            .get(&caixa.to_string())
            .map(|(reason, message)| not_ready(reason, message))
    }

    /// Returns one of an object's own objects, or null.
    pub(crate) fn owned(&self, owner: &Caixa, kind: OwnedKind, name: &str) -> &Value {
        let found = self.objects.get(&(kind, name.to_owned()));
        found
            .filter(|object| owner_uid(object) == Some(owner.uid()))
            .unwrap_or(&Value::Null)
    }

    /// Returns the unfinished pods of a Servico or Binario.
    pub(crate) fn pods<'a>(&'a self, of: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.pods
            .get(of)
            .into_iter()
            .flat_map(|pods| &pods.names)
            .map(|name| &self.objects[&(OwnedKind::Pod, name.clone())])
    }
}
