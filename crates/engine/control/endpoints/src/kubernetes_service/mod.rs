//! Endpoint reconciler of the Service `kubernetes`, through which Pods reach the API server. Upstream runs it in
//! kube-apiserver.

mod plan;

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{
    Cache, ControlError, Controller, ControllerContext, Key, Members, Requeue, TypedClient,
};
use engenho_store::KeyRange;
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio::sync::watch;

use self::plan::{NAME, NAMESPACE};

/// Maintains the Endpoints and the EndpointSlice of the Service `kubernetes`.
pub(crate) struct KubernetesService {
    cache: Arc<Cache>,
    objects: TypedClient,
    members: Arc<dyn Members>,
    is_v6: bool,
}

impl KubernetesService {
    pub fn new(context: &ControllerContext) -> Self {
        context.cache.register::<Endpoints>();
        context.cache.register::<EndpointSlice>();
        context.cache.register::<Service>();
        let options = context.deps.api.options();
        Self {
            cache: context.cache.clone(),
            objects: context.privileged_client("kube-apiserver"),
            members: context.deps.members.clone(),
            is_v6: options
                .service_cidr
                .split(',')
                .next()
                .is_some_and(|cidr| cidr.contains(':')),
        }
    }
}

impl Controller for KubernetesService {
    const NAME: &'static str = "kubernetes-endpoints";

    fn ranges(&self) -> Vec<KeyRange> {
        let key = |resource| KeyRange::key(storage_key::namespaced(resource, NAMESPACE, NAME));
        vec![
            key(storage_key::SERVICES),
            key(storage_key::ENDPOINTS),
            key(storage_key::ENDPOINT_SLICES),
        ]
    }

    fn signal(&self) -> Option<watch::Receiver<u64>> {
        Some(self.members.watch())
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        let Some((port, addresses)) = plan::addresses(&self.members.nodes(), self.is_v6) else {
            // Stale addresses are better than none.
            return Ok(Requeue::OnChange);
        };
        self.cache.wait_for_sync().await?;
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
