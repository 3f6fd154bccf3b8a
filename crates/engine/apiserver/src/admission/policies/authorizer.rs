//! The CEL variable `authorizer`, backed by the server's authorizer chain.
//!
//! CEL evaluation is synchronous, so only local decisions are returned directly. If a check needs an authorization
//! webhook, the result of the evaluation is discarded, the webhook is called, and the evaluation is repeated with the
//! cached decision. Checks have a high CEL cost, so the cost budget limits the number of rounds.

use engenho_cel::{Authorizer, Decision, Target};
use parking_lot::Mutex;

use crate::authorizer::{Attributes, Identity};
use crate::context::Context;

/// Authorizer that caches its decisions for the duration of one request.
pub(in crate::admission) struct CachingAuthorizer<'a> {
    context: &'a Context,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    decisions: Vec<(Attributes, Decision)>,
    /// A check that needs a webhook call.
    open: Option<Attributes>,
}

impl<'a> CachingAuthorizer<'a> {
    pub(crate) fn new(context: &'a Context) -> Self {
        Self {
            context,
            state: Mutex::default(),
        }
    }

    /// Repeats an evaluation until all its checks are decided.
    pub(crate) async fn settle<T>(&self, evaluate: impl Fn() -> T) -> T {
        loop {
            let result = evaluate();
            if !self.resolve_pending().await {
                return result;
            }
        }
    }

    /// Runs the pending check. Returns true if there was one; the caller must then evaluate again.
    async fn resolve_pending(&self) -> bool {
        let Some(open) = self.state.lock().open.take() else {
            return false;
        };
        let decision = self.context.server.deps.authorizer.authorize(&open).await;
        self.state.lock().decisions.push((open, to_cel(decision)));
        true
    }
}

fn to_cel(decision: crate::authorizer::Decision) -> Decision {
    Decision {
        allowed: decision.allowed(),
        reason: decision.reason,
        error: decision.error,
    }
}
impl Authorizer for CachingAuthorizer<'_> {
    fn authorize(&self, question: &engenho_cel::Attributes<'_>) -> Decision {
        let identity = match question.identity {
            engenho_cel::Identity::Requester => self.context.identity.clone(),
            engenho_cel::Identity::ServiceAccount { namespace, name } => Identity {
                user: format!("system:serviceaccount:{namespace}:{name}"),
                groups: vec![
                    "system:serviceaccounts".to_owned(),
                    format!("system:serviceaccounts:{namespace}"),
                ],
                ..Identity::default()
            },
        };
        let base = Attributes {
            identity,
            verb: question.verb.to_owned(),
            ..Attributes::default()
        };
        let attributes = match question.target {
            Target::Path(path) => Attributes {
                path: path.to_owned(),
                ..base
            },
            Target::Resource(check) => Attributes {
                resource_request: true,
                group: check.group.clone(),
                version: "*".to_owned(),
                resource: check.resource.clone(),
                subresource: check.subresource.clone(),
                namespace: check.namespace.clone(),
                name: check.name.clone(),
                field_selector: check.field_selector.clone(),
                label_selector: check.label_selector.clone(),
                ..base
            },
        };
        let mut state = self.state.lock();
        if let Some((_, result)) = state.decisions.iter().find(|(cached, _)| *cached == attributes) {
            return result.clone();
        }
        if state.open.is_none() {
            match self.context.server.deps.authorizer.decide(&attributes) {
                Some(decision) => {
                    let result = to_cel(decision);
                    state.decisions.push((attributes, result.clone()));
                    return result;
                }
                None => state.open = Some(attributes),
            }
        }
        Decision {
            allowed: false,
            reason: String::new(),
            error: Some("authorization check is pending".to_owned()),
        }
    }
}
