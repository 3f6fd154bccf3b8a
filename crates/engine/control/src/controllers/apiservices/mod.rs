//! APIService controllers: auto-registration for each served CRD version, and the `Available` condition.

mod plan;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{Client, ControlDeps, ControlError, Controller, Requeue, segment, times};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_catalog::Catalog;
use engenho_store::KeyRange;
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
    followed: Vec<KeyRange>,
    /// The [outline](plan::outline) of each CRD, by storage key and revision.
    outlines: BTreeMap<(Vec<u8>, u64), Value>,
}

impl ApiServices {
    pub fn new(deps: &ControlDeps) -> Self {
        Self {
            client: Client::control(deps.api.clone(), deps.term, "kube-apiserver"),
            clock: deps.clock.clone(),
            followed: Vec::new(),
            outlines: BTreeMap::new(),
        }
    }

    /// Returns the outlines of all CRDs, and decodes only those that have changed.
    fn definitions(&mut self) -> Result<Vec<Value>, ControlError> {
        let (mut current, mut changed) = (BTreeMap::new(), Vec::new());
        let decoded = self.client.stored_where(storage_key::CRDS, |kv| {
            let id = (kv.key.to_vec(), kv.mod_revision);
            let Some(outline) = self.outlines.remove(&id) else {
                changed.push(id);
                return true;
            };
            current.insert(id, outline);
            false
        })?;
        current.extend(changed.into_iter().zip(decoded.iter().map(plan::outline)));
        self.outlines = current;
        Ok(self.outlines.values().cloned().collect())
    }

    async fn register(&mut self, services: &[Value]) -> Result<(), ControlError> {
        let definitions = self.definitions()?;
        let builtin = Catalog::for_version(self.client.features().version());
        for write in plan::registrations(builtin, &definitions, services) {
            let written = match write {
                Write::Create(object) => self.client.create(PATH, &object).await.map(drop),
                Write::Replace(object) => {
                    let path = format!("{PATH}/{}", segment(name(&object)));
                    self.client.replace(&path, &object).await.map(drop)
                }
                Write::Delete { name, uid } => self.client.delete(&format!("{PATH}/{}", segment(&name)), &uid).await,
            };
            match written {
                // A concurrent write won. The watch triggers another reconcile.
                Err(error) if !error.is_conflict() && !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    async fn check_availability(&mut self, api_service: &Value) -> Result<Availability, ControlError> {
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
        self.followed.push(KeyRange::key(key));
        self.followed.push(KeyRange::prefix(slices_prefix));
        let slices = slices
            .iter()
            .filter(|slice| slice["metadata"]["labels"][SERVICE_NAME] == service);
        let slices: Vec<&Value> = slices.collect();
        if let Some(availability) = plan::unreachable(api_service, found.as_ref(), &slices) {
            return Ok(availability);
        }
        Ok(Availability::probed(self.client.api().probe(api_service).await))
    }
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

impl Controller for ApiServices {
    const NAME: &'static str = "apiservice-controller";

    fn ranges(&self) -> Vec<KeyRange> {
        let own = [
            KeyRange::prefix(storage_key::API_SERVICES),
            KeyRange::prefix(storage_key::CRDS),
        ];
        own.into_iter().chain(self.followed.iter().cloned()).collect()
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        self.followed.clear();
        let services = self.client.stored(storage_key::API_SERVICES)?;
        self.register(&services).await?;
        let (of, mut errors, mut retry) = (services.len(), Vec::new(), false);
        for service in &services {
            let availability = self.check_availability(service).await?;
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
        match ControlError::partial("APIServices", of, errors) {
            Some(error) => Err(error),
            None if retry => Ok(Requeue::After(RETRY_INTERVAL)),
            None if !self.followed.is_empty() => Ok(Requeue::After(PROBE_INTERVAL)),
            None => Ok(Requeue::OnChange),
        }
    }
}
