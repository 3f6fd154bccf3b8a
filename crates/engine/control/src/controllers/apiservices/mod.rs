//! APIService controllers: auto-registration for each served CRD version, and the `Available` condition.

mod plan;

use engenho_apimachinery::storage_key;
use engenho_apiserver::ApiServer;
use engenho_controller_runtime::{
    Client, ControlDeps, ControlError, Followed, Key, Reconciler, Requeue, Watches, segment, times,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_catalog::Catalog;
use engenho_store::KeyRange;
use parking_lot::Mutex;
use revoada_core::env::Clock;
use serde_json::Value;

use self::plan::{Availability, Write};

const PATH: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Interval between discovery checks of aggregated API servers.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Retry interval after a failed discovery check.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Registers APIServices and maintains their `Available` condition.
pub(crate) struct ApiServices {
    client: Client,
    clock: Arc<dyn Clock>,
    /// Key ranges of the Services and EndpointSlices behind aggregated APIs.
    followed: Followed,
    /// The [outline](plan::outline) of each CRD, by storage key and revision.
    outlines: Mutex<BTreeMap<(Vec<u8>, u64), Value>>,
}

impl ApiServices {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::control(deps.api.clone(), deps.term, "kube-apiserver"),
            clock: deps.clock.clone(),
            followed: Followed::default(),
            outlines: Mutex::default(),
        }
    }

    /// Returns the outlines of all readable CRDs, and decodes only those that have changed.
    fn definitions(&self, errors: &mut Vec<ControlError>) -> Result<Vec<Value>, ControlError> {
        let mut outlines = self.outlines.lock();
        let mut before = std::mem::take(&mut *outlines);
        for kv in self.client.api().storage().list(storage_key::CRDS)?.kvs {
            let id = (kv.key.to_vec(), kv.mod_revision);
            let outline = before.remove(&id).or_else(|| {
                let stored = self.client.stored_at(&kv.key).map_err(|error| errors.push(error));
                stored.ok()?.map(|(_, definition)| plan::outline(&definition))
            });
            outlines.extend(outline.map(|outline| (id, outline)));
        }
        Ok(outlines.values().cloned().collect())
    }

    /// Registers the served versions of CRDs. Returns the failures.
    async fn register(&self, services: &[Value]) -> Result<Vec<ControlError>, ControlError> {
        let mut errors = Vec::new();
        let definitions = self.definitions(&mut errors)?;
        let is_incomplete = !errors.is_empty();
        let builtin = Catalog::for_features(self.client.features());
        for write in plan::registrations(builtin, &definitions, services) {
            let written = match write {
                Write::Create(object) => self.client.create(PATH, &object).await.map(drop),
                Write::Replace(object) => {
                    let path = format!("{PATH}/{}", segment(name(&object)));
                    self.client.replace(&path, &object).await.map(drop)
                }
                // It may belong to a CRD that could not be read.
                Write::Delete { .. } if is_incomplete => continue,
                Write::Delete { name, uid } => self.client.delete(&format!("{PATH}/{}", segment(&name)), &uid).await,
            };
            match written {
                // A concurrent write won. The watch triggers another reconcile.
                Err(error) if !error.is_conflict() && !error.is_not_found() => errors.push(error),
                _ => {}
            }
        }
        Ok(errors)
    }

    async fn check_availability(
        &self,
        api_service: &Value,
        followed: &mut Vec<KeyRange>,
    ) -> Result<Availability, ControlError> {
        let reference = &api_service["spec"]["service"];
        if !reference.is_object() {
            return Ok(Availability::local());
        }
        let field = |key: &str| reference[key].as_str().unwrap_or_default();
        let (namespace, service) = (field("namespace"), field("name"));
        let key = storage_key::namespaced(storage_key::SERVICES, namespace, service);
        let slices_prefix = storage_key::in_namespace(storage_key::ENDPOINT_SLICES, namespace);
        let found = self.client.stored_at(key.as_bytes())?.map(|(_, service)| service);
        let slices = self.client.stored(&slices_prefix)?;
        followed.push(KeyRange::key(key));
        followed.push(KeyRange::prefix(slices_prefix));
        let slices = slices
            .iter()
            .filter(|slice| slice["metadata"]["labels"][SERVICE_NAME] == service);
        let slices: Vec<&Value> = slices.collect();
        if let Some(availability) = plan::unreachable(api_service, found.as_ref(), &slices) {
            return Ok(availability);
        }
        Ok(Availability::probed(
            ApiServer::of(self.client.api()).probe(api_service).await,
        ))
    }
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

impl Reconciler for ApiServices {
    const NAME: &'static str = "apiservice-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton()
            .prefix(storage_key::API_SERVICES)
            .prefix(storage_key::CRDS)
            .follows(&self.followed);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let services = self.client.listing(storage_key::API_SERVICES, |_| true)?;
        let mut errors = services.errors;
        let of = services.objects.len() + errors.len();
        errors.extend(self.register(&services.objects).await?);
        let mut followed = Vec::new();
        let mut retry = false;
        for service in &services.objects {
            let availability = match self.check_availability(service, &mut followed).await {
                Ok(availability) => availability,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            retry |= availability.reason == "FailedDiscoveryCheck";
            let now = times::text(self.clock.unix_ms());
            let Some(updated) = plan::with_condition(service, &availability, &now) else {
                continue;
            };
            let path = format!("{PATH}/{}/status", segment(name(service)));
            match self.client.replace(&path, &updated).await {
                Err(error) if !error.is_conflict() && !error.is_not_found() => errors.push(error),
                _ => {}
            }
        }
        let has_aggregated = !followed.is_empty();
        self.followed.set(followed);
        match ControlError::partial("APIServices", of, errors) {
            Some(error) => Err(error),
            None if retry => Ok(Requeue::After(RETRY_INTERVAL)),
            None if has_aggregated => Ok(Requeue::After(PROBE_INTERVAL)),
            None => Ok(Requeue::OnChange),
        }
    }
}
