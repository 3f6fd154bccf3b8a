//! The webhooks and policies that apply to the resource of a request: the static ones, and then the stored ones.
//!
//! None apply while the response of an earlier attempt is replayed.

use std::sync::Arc;

use engenho_features::Feature;

use crate::admission_config::manifests::Manifests;
use crate::admission_config::policies::PolicyHook;
use crate::admission_config::webhooks::WebhookList;
use crate::context::Context;
use crate::protocol::status::Status;

/// The group whose objects are exempt from stored webhooks, and whose policies and bindings are exempt from stored
/// policies. Otherwise one that denies everything could never be removed.
const CONFIGURATION_GROUP: &str = "admissionregistration.k8s.io";
/// The groups of TokenReviews and access reviews.
const REVIEW_GROUPS: [&str; 2] = ["authentication.k8s.io", "authorization.k8s.io"];

/// The hooks that see a request.
#[derive(Clone, Copy)]
enum Scope {
    Nothing,
    Static,
    All,
}

impl Scope {
    fn of_webhooks(context: &Context) -> Self {
        let group = &*context.resource.group;
        let skips_reviews = context
            .features()
            .enabled(Feature::ExcludeAdmissionWebhookVirtualResources);
        if context.storage().is_replaying() || skips_reviews && REVIEW_GROUPS.contains(&group) {
            Self::Nothing
        } else if group == CONFIGURATION_GROUP {
            Self::Static
        } else {
            Self::All
        }
    }

    fn of_policies(context: &Context) -> Self {
        let group = &*context.resource.group;
        if context.storage().is_replaying() || REVIEW_GROUPS.contains(&group) {
            Self::Nothing
        } else if group == CONFIGURATION_GROUP && !context.resource.plural.ends_with("webhookconfigurations") {
            Self::Static
        } else {
            Self::All
        }
    }

    fn hooks<T: Clone>(
        self,
        context: &Context,
        plugin: fn(&Manifests) -> &Arc<Vec<T>>,
        stored: impl FnOnce() -> Result<Arc<Vec<T>>, Status>,
    ) -> Result<Arc<Vec<T>>, Status> {
        let manifests = &context.server.deps.options.static_admission;
        Ok(match self {
            Self::Nothing => Arc::default(),
            Self::Static => manifests.before(plugin, None),
            Self::All => manifests.before(plugin, Some(stored()?)),
        })
    }
}

pub(super) fn mutating_webhooks(context: &Context) -> Result<WebhookList, Status> {
    let stored = || context.server.webhooks.mutating(&context.server.storage);
    Scope::of_webhooks(context).hooks(context, |manifests| &manifests.mutating_webhooks, stored)
}

pub(super) fn validating_webhooks(context: &Context) -> Result<WebhookList, Status> {
    let stored = || context.server.webhooks.validating(&context.server.storage);
    Scope::of_webhooks(context).hooks(context, |manifests| &manifests.validating_webhooks, stored)
}

/// Static policies also apply in a Kubernetes version that does not serve their kind.
pub(super) fn mutating_policies(context: &Context) -> Result<Arc<Vec<PolicyHook>>, Status> {
    let scope = match Scope::of_policies(context) {
        Scope::All if !context.features().enabled(Feature::MutatingAdmissionPolicy) => Scope::Static,
        scope => scope,
    };
    let stored = || context.server.policies.mutating(&context.server.storage);
    scope.hooks(context, |manifests| &manifests.mutating_policies, stored)
}

pub(super) fn validating_policies(context: &Context) -> Result<Arc<Vec<PolicyHook>>, Status> {
    let stored = || context.server.policies.current(&context.server.storage);
    Scope::of_policies(context).hooks(context, |manifests| &manifests.validating_policies, stored)
}
