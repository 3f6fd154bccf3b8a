//! Generates a pod's ResourceClaims from templates, and reserves claims for pods that were bound without the scheduler.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::{
    Change, ControlError, ControllerContext, EventRecorder, Key, Reconciler, Requeue, TypedClient, Watches,
};
use engenho_scheduler::resource_claims::{self, ClaimName};
use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::ACCOUNT;
use super::plan::{self, Need};

/// Reconciles the pods that have `spec.resourceClaims`.
pub(super) struct PodClaims {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    /// Pod keys by the claims and templates that they name. A claim and a template of one name share an entry.
    users: Mutex<BTreeMap<Key, BTreeSet<Key>>>,
}

/// Returns the keys of the claims and templates that a pod names.
fn references(pod: &Pod) -> impl Iterator<Item = Key> {
    let templates = resource_claims::entries(pod)
        .iter()
        .filter_map(|entry| entry.resource_claim_template_name.as_deref());
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    resource_claims::names(pod)
        .chain(templates)
        .map(move |name| Key::new(namespace, name))
}

impl PodClaims {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(ACCOUNT),
            recorder: context.recorder_as("resource_claim", ACCOUNT),
            users: Mutex::default(),
        }
    }

    /// Updates the index, and returns the pod's key if it needs a reconcile.
    fn pod_changed(&self, change: &Change<Pod>) -> Vec<Key> {
        for reference in change.before.iter().flat_map(|pod| references(pod)) {
            let mut users = self.users.lock();
            if let Some(pods) = users.get_mut(&reference) {
                pods.remove(&change.key);
                if pods.is_empty() {
                    users.remove(&reference);
                }
            }
        }
        let Some(pod) = change.after.as_deref().filter(|pod| plan::wants_claims(pod)) else {
            return Vec::new();
        };
        for reference in references(pod) {
            self.users
                .lock()
                .entry(reference)
                .or_default()
                .insert(change.key.clone());
        }
        vec![change.key.clone()]
    }

    fn users_of(&self, key: &Key) -> Vec<Key> {
        self.users.lock().get(key).into_iter().flatten().cloned().collect()
    }

    /// Creates the missing claims of a pod. Returns the entries to merge into `status.resourceClaimStatuses`.
    async fn generate(&self, key: &Key, pod: &Pod) -> Result<Vec<Value>, ControlError> {
        let cache = &self.context.cache;
        let mut owned = cache.owned::<ResourceClaim>(pod.metadata.uid.as_deref().unwrap_or_default());
        owned.retain(|claim| claim.metadata.namespace == pod.metadata.namespace);
        let warn = |entry: &PodResourceClaim, what: String| {
            let message = format!("PodResourceClaim {}: {what}", entry.name);
            self.recorder.warning(pod, "FailedResourceClaimCreation", message);
        };
        let mut statuses = Vec::new();
        for entry in resource_claims::entries(pod) {
            let name = match plan::need(pod, entry, &owned) {
                Need::Nothing => continue,
                Need::Record(name) => Some(name.to_owned()),
                Need::Generate(name) => {
                    // The creation of the template requeues the pod.
                    let Some(template) = cache.get::<ResourceClaimTemplate>(&Key::new(&key.namespace, name)) else {
                        let missing = format!("resourceclaimtemplate.resource.k8s.io \"{name}\" not found");
                        warn(entry, format!("resource claim template \"{name}\": {missing}"));
                        continue;
                    };
                    let wanted = plan::generate(pod, &entry.name, &template, self.objects.features().version());
                    match self.objects.create(&wanted).await {
                        Ok(claim) => claim.metadata.name,
                        Err(error) if error.is_namespace_terminating() => break,
                        Err(error) => {
                            warn(entry, format!("create ResourceClaim: {error}"));
                            return Err(error);
                        }
                    }
                }
            };
            statuses.push(json!({"name": entry.name, "resourceClaimName": name}));
        }
        Ok(statuses)
    }

    async fn reserve(&self, key: &Key, pod: &Pod) -> Result<(), ControlError> {
        let mut seen = BTreeSet::new();
        for entry in resource_claims::entries(pod) {
            let name = ClaimName::of(pod, entry);
            let found = name.name().filter(|name| seen.insert(*name));
            let found = found.and_then(|name| self.context.cache.get::<ResourceClaim>(&Key::new(&key.namespace, name)));
            if let Some(claim) = found.filter(|claim| plan::needs_reservation(pod, name, claim)) {
                let mut claim = ResourceClaim::clone(&claim);
                resource_claims::reserve(&mut claim, pod);
                self.objects.set_status(&claim).await?;
            }
        }
        Ok(())
    }
}

impl Reconciler for PodClaims {
    const NAME: &'static str = ACCOUNT;

    fn watch(self: Arc<Self>, on: &Watches) {
        let (for_pods, for_claims) = (Arc::clone(&self), Arc::clone(&self));
        on.subject::<Pod>()
            .watches::<Pod>(move |change, _| for_pods.pod_changed(change));
        on.watches::<ResourceClaim>(move |change, _| for_claims.users_of(&change.key));
        on.watches::<ResourceClaimTemplate>(move |change, _| self.users_of(&change.key));
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(pod) = self.context.cache.get::<Pod>(key).filter(|pod| plan::wants_claims(pod)) else {
            return Ok(Requeue::OnChange);
        };
        let statuses = self.generate(key, &pod).await?;
        if !statuses.is_empty() {
            let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"resourceClaimStatuses": statuses}});
            self.objects.strategic::<Pod>(key, "status", &patch).await?;
        }
        self.reserve(key, &pod).await?;
        Ok(Requeue::OnChange)
    }
}
