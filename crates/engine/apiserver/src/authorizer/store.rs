//! [`StoreAuthorizer`]: runs the authorizer chain against the RBAC objects and the node graph of the local replica.

use std::sync::Arc;

use async_trait::async_trait;
use engenho_apimachinery::storage_key;
use engenho_authz::union::RulesUnion;
use engenho_authz::{
    Attributes, Decision, EscalationError, GROUP_MASTERS, Identity, NODE_RULES_UNKNOWN, NonResourceRule, Policy,
    RbacWrite, ResourceRule, RuleReview, Union, Verdict, aggregate, authorize_node, node_name, rbac_escalation_allowed,
    rbac_escalation_question,
};
use engenho_features::Features;
use engenho_store::{KeyRange, RangeRequest, Store};
use parking_lot::Mutex;
use prometheus::proto::MetricFamily;
use serde_json::Value;

use super::Authorizer;
use super::chain::{AuthorizerChain, Kind, Link};
use super::node_graph::NodeGraphCache;
use super::webhook::{Lookup, NO_RULES, PendingReview};
use crate::storage::change_detector::ChangeDetector;

/// The authorizer chain over a store. The RBAC policy is compiled on first use, and again before the next decision
/// after a role or binding changes, so a grant takes effect immediately.
pub struct StoreAuthorizer {
    store: Arc<Store>,
    state: Mutex<State>,
    nodes: NodeGraphCache,
    chain: Arc<AuthorizerChain>,
    features: Features,
    aggregates: bool,
}

#[derive(Default)]
struct State {
    policy: Arc<Policy>,
    change_detector: ChangeDetector,
}

/// Position of a request in the authorizer chain.
struct Walk {
    links: Arc<[Link]>,
    at: usize,
    union: Union,
}

/// A final decision, or the webhook call that is needed next.
enum Step {
    Decided(Decision),
    Pending(PendingReview),
}

impl StoreAuthorizer {
    /// Creates an authorizer. The default chain is Node, RBAC, and `features` selects the Node authorizer's rules.
    pub fn new(store: Arc<Store>, chain: Arc<AuthorizerChain>, features: Features) -> Self {
        Self {
            store,
            state: Mutex::default(),
            nodes: NodeGraphCache::default(),
            chain,
            features,
            aggregates: true,
        }
    }

    /// Uses only the stored rules of an aggregated ClusterRole, as kube-apiserver does without its controller manager.
    #[must_use]
    pub fn without_aggregation(self) -> Self {
        Self {
            aggregates: false,
            ..self
        }
    }

    /// Returns the RBAC policy as of the local replica's latest revision.
    pub fn policy(&self) -> Arc<Policy> {
        let mut state = self.state.lock();
        let unchanged = state.change_detector.is_unchanged();
        if !unchanged {
            self.compile(&mut state);
        }
        state.policy.clone()
    }

    fn compile(&self, state: &mut State) {
        let read = match self
            .store
            .range(&RangeRequest::new(KeyRange::prefix(storage_key::RBAC_GROUP)))
        {
            Ok(read) => read,
            Err(error) => {
                return tracing::error!(%error, "failed to list RBAC objects; keeping the previous policy");
            }
        };
        let mut kinds: [Vec<Value>; 4] = Default::default();
        for kv in &read.kvs {
            let key = String::from_utf8_lossy(&kv.key[storage_key::RBAC_GROUP.len().min(kv.key.len())..]).into_owned();
            let slot = match key.split('/').next() {
                Some("roles") => 0,
                Some("clusterroles") => 1,
                Some("rolebindings") => 2,
                Some("clusterrolebindings") => 3,
                _ => continue,
            };
            match serde_json::from_slice(&crate::base::object::without_managed_fields(&kv.value)) {
                Ok(value) => kinds[slot].push(value),
                Err(error) => tracing::warn!(key, %error, "failed to decode RBAC object; ignoring it"),
            }
        }
        // Aggregate ClusterRoles here, so that their rules apply before the controller has written them.
        let aggregated: &[Value] = if self.aggregates { &kinds[1] } else { &[] };
        match aggregate(aggregated) {
            Ok(changes) => {
                for change in changes {
                    let role = kinds[1]
                        .iter_mut()
                        .find(|r| r["metadata"]["name"] == change.name.as_str());
                    if let Some(role) = role {
                        role["rules"] = change.rules_value();
                    }
                }
            }
            Err(error) => tracing::warn!(%error, "failed to aggregate ClusterRoles"),
        }
        let [roles, cluster_roles, bindings, cluster_bindings] = &kinds;
        let policy = Policy::compile(roles, cluster_roles, bindings, cluster_bindings);
        for skipped in policy.skipped() {
            tracing::warn!(%skipped, "ignoring invalid RBAC object");
        }
        state.policy = Arc::new(policy);
        state
            .change_detector
            .follow(&self.store, storage_key::RBAC_GROUP, read.revision);
    }

    fn walk(&self) -> Walk {
        Walk {
            links: self.chain.links(),
            at: 0,
            union: Union::default(),
        }
    }

    /// Runs authorizers until one allows or denies the request, or a webhook has to be called.
    fn step(&self, walk: &mut Walk, attributes: &Attributes) -> Step {
        if attributes.identity.in_group(GROUP_MASTERS) {
            return Step::Decided(Decision::allow(""));
        }
        while let Some(link) = walk.links.get(walk.at) {
            let current = match &link.kind {
                Kind::Node => {
                    let node = node_name(&attributes.identity).unwrap_or_default();
                    authorize_node(self.features, attributes, &|from, namespace, name| {
                        self.nodes.leads(&self.store, node, from, namespace, name)
                    })
                }
                Kind::Rbac => self.policy().authorize(attributes),
                Kind::AlwaysAllow => Decision::allow(""),
                Kind::AlwaysDeny => Decision::no_opinion("Everything is forbidden."),
                Kind::Webhook(webhook) => match webhook.lookup(attributes) {
                    Lookup::Decided(decision) => decision,
                    Lookup::Pending(question) => return Step::Pending(question),
                },
            };
            if let Some(decision) = self.record(walk, current) {
                return Step::Decided(decision);
            }
        }
        Step::Decided(std::mem::take(&mut walk.union).finish())
    }

    /// Records the current authorizer's decision and advances. Returns the decision if it is final.
    fn record(&self, walk: &mut Walk, current: Decision) -> Option<Decision> {
        let link = walk.links.get(walk.at)?;
        let decision = match current.verdict {
            Verdict::Allow => Some("allowed"),
            Verdict::Deny => Some("denied"),
            Verdict::NoOpinion => None,
        };
        if let Some(decision) = decision {
            self.chain.metrics.decided(link.kind.name(), &link.name, decision);
        }
        walk.at += 1;
        walk.union.add(current)
    }
}

#[async_trait]
impl Authorizer for StoreAuthorizer {
    fn decide(&self, attributes: &Attributes) -> Option<Decision> {
        match self.step(&mut self.walk(), attributes) {
            Step::Decided(decision) => Some(decision),
            Step::Pending(_) => None,
        }
    }

    async fn authorize(&self, attributes: &Attributes) -> Decision {
        let mut walk = self.walk();
        loop {
            let question = match self.step(&mut walk, attributes) {
                Step::Decided(decision) => return decision,
                Step::Pending(question) => question,
            };
            let links = walk.links.clone();
            let current = match links.get(walk.at).map(|link| &link.kind) {
                Some(Kind::Webhook(webhook)) => webhook.send_review(question).await,
                _ => Decision::no_opinion(""),
            };
            if let Some(decision) = self.record(&mut walk, current) {
                return decision;
            }
        }
    }

    fn rules(&self, identity: &Identity, namespace: &str) -> RuleReview {
        let mut union = RulesUnion::default();
        for link in &*self.chain.links() {
            match &link.kind {
                Kind::Node if node_name(identity).is_some() => union.unknown(NODE_RULES_UNKNOWN),
                Kind::Node | Kind::AlwaysDeny => {}
                Kind::Rbac => {
                    let (review, errors) = self.policy().rules_for(identity, namespace);
                    union.add(review, errors);
                }
                Kind::AlwaysAllow => union.add(everything(), []),
                Kind::Webhook(_) => union.unknown(NO_RULES),
            }
        }
        union.finish()
    }

    fn rbac(&self) -> Arc<Policy> {
        self.policy()
    }

    async fn check_escalation(&self, write: &RbacWrite<'_>) -> Result<(), EscalationError> {
        let Some(question) = rbac_escalation_question(write)? else {
            return Ok(());
        };
        if self.authorize(&question).await.allowed() {
            return Ok(());
        }
        rbac_escalation_allowed(&self.policy(), write)
    }

    fn metrics(&self) -> Vec<MetricFamily> {
        self.chain.metrics.gather()
    }
}

fn everything() -> RuleReview {
    let star = || vec!["*".to_owned()];
    RuleReview {
        resource_rules: vec![ResourceRule {
            verbs: star(),
            api_groups: star(),
            resources: star(),
            resource_names: Vec::new(),
        }],
        non_resource_rules: vec![NonResourceRule {
            verbs: star(),
            non_resource_urls: star(),
        }],
        ..RuleReview::default()
    }
}
