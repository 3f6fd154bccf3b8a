//! Node selectors: which nodes a Pod may run on.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PodSpec};

use crate::Labels;
use crate::requirement::{Requirement, Wanted};

/// The one field that node selectors can ask for.
const NAME_FIELD: &str = "metadata.name";

/// One alternative of a node selector: all of its conditions must hold, and there must be one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeTerm {
    labels: Vec<Requirement>,
    names: Vec<Requirement>,
}

impl NodeTerm {
    /// A term as objects hold it; none if it can match no node.
    pub fn new(term: &NodeSelectorTerm) -> Option<Self> {
        let read =
            |asked: &NodeSelectorRequirement| Requirement::new(&asked.key, &asked.operator, asked.values.as_deref());
        let labels: Option<Vec<_>> = term.match_expressions.iter().flatten().map(read).collect();
        let names: Option<Vec<_>> = term.match_fields.iter().flatten().map(read).collect();
        let (labels, names) = (labels?, names?);
        let known = names.iter().all(|requirement| requirement.key == NAME_FIELD);
        (known && !(labels.is_empty() && names.is_empty())).then_some(Self { labels, names })
    }

    /// Whether a node of this name with these labels is meant.
    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        self.names.iter().all(|requirement| requirement.allows(Some(name)))
            && self
                .labels
                .iter()
                .all(|requirement| requirement.allows(labels.get(&requirement.key).map(String::as_str)))
    }

    /// The only nodes that the term can mean, if it names any.
    fn named(&self) -> Option<BTreeSet<String>> {
        let mut nodes: Option<BTreeSet<String>> = None;
        for requirement in &self.names {
            if let Wanted::In(values) = &requirement.wanted {
                nodes = Some(match nodes {
                    Some(nodes) => nodes.intersection(values).cloned().collect(),
                    None => values.clone(),
                });
            }
        }
        nodes
    }
}

/// The terms of a node selector, of which one must match.
pub fn node_terms(selector: &NodeSelector) -> Vec<NodeTerm> {
    selector.node_selector_terms.iter().filter_map(NodeTerm::new).collect()
}

/// The nodes that a pod may run on by `nodeSelector` and required node affinity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequiredNodes {
    labels: Labels,
    terms: Option<Vec<NodeTerm>>,
}

impl RequiredNodes {
    /// What a pod requires.
    pub fn new(spec: &PodSpec) -> Self {
        let affinity = spec
            .affinity
            .as_ref()
            .and_then(|affinity| affinity.node_affinity.as_ref());
        let required =
            affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
        Self {
            labels: spec.node_selector.clone().unwrap_or_default(),
            terms: required.map(node_terms),
        }
    }

    /// Takes the labels of `nodeSelector` out, for who has a faster way to look at them.
    pub fn take_labels(&mut self) -> Labels {
        std::mem::take(&mut self.labels)
    }

    /// Whether any node will do.
    pub fn is_any(&self) -> bool {
        self.labels.is_empty() && self.terms.is_none()
    }

    /// Whether a node of this name with these labels will do.
    pub fn matches(&self, name: &str, labels: &Labels) -> bool {
        self.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
            && self
                .terms
                .as_ref()
                .is_none_or(|terms| terms.iter().any(|term| term.matches(name, labels)))
    }

    /// The only nodes that can match, if every term names some. An empty set: the terms contradict themselves.
    pub fn named(&self) -> Option<BTreeSet<String>> {
        let terms = self.terms.as_ref().filter(|terms| !terms.is_empty())?;
        terms.iter().try_fold(BTreeSet::new(), |mut all, term| {
            all.extend(term.named()?);
            Some(all)
        })
    }
}
