//! Endpoint reconciler of the Service `kubernetes`, through which Pods reach the API server. Upstream runs it in
//! kube-apiserver.

mod plan;

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Key, Members, Reconciler, Requeue, TypedClient, Watches,
};
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use self::plan::{NAME, NAMESPACE};

/// Maintains the Endpoints and the EndpointSlice of the Service `kubernetes`.
pub(crate) struct KubernetesService {
    cache: Arc<Cache>,
    objects: TypedClient,
    members: Arc<dyn Members>,
    is_v6: bool,
}

impl KubernetesService {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        let service_cidr = context.deps.api.service_cidr();
        Self {
            cache: context.cache.clone(),
            objects: context.privileged_client("kube-apiserver"),
            members: context.deps.members.clone(),
            is_v6: service_cidr.split(',').next().is_some_and(|cidr| cidr.contains(':')),
        }
    }
}

impl Reconciler for KubernetesService {
    const NAME: &'static str = "kubernetes-endpoints";

    fn watch(self: Arc<Self>, on: &Watches) {
        let key = |resource| storage_key::namespaced(resource, NAMESPACE, NAME);
        on.reads::<Service>().reads::<Endpoints>().reads::<EndpointSlice>();
        on.singleton()
            .key(key(storage_key::SERVICES))
            .key(key(storage_key::ENDPOINTS))
            .key(key(storage_key::ENDPOINT_SLICES))
            .signal(self.members.watch());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let (members, health) = (self.members.nodes(), self.members.health());
        let Some((port, addresses)) = plan::best_addresses(&members, &health.verdicts, self.is_v6) else {
            // Stale addresses are better than none.
            return Ok(Requeue::OnChange);
        };
        let key = Key::new(NAMESPACE, NAME);
        if self.cache.get::<Service>(&key).is_none() {
            // The Service does not exist yet in a new cluster.
            return Ok(Requeue::OnChange);
        }
        let slice = self.cache.get::<EndpointSlice>(&key);
        if let Some(new) = plan::slice(&addresses, port, slice.as_deref()) {
            match slice {
                Some(_) => self.objects.replace(&new).await?,
                None => self.objects.create(&new).await?,
            };
        }
        let endpoints = self.cache.get::<Endpoints>(&key);
        if let Some(new) = plan::endpoints(&addresses, port, endpoints.as_deref()) {
            match endpoints {
                Some(_) => self.objects.replace(&new).await?,
                None => self.objects.create(&new).await?,
            };
        }
        Ok(Requeue::OnChange)
    }
}
