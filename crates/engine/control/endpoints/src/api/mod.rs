//! Endpoints of the Service `kubernetes`, through which Pods reach the API. Upstream's API servers write them.

mod plan;

use std::sync::Arc;

use engenho_controller_runtime::{Cache, ControlError, Controller, Frame, Key, Members, Next, Objects};
use engenho_store::KeyRange;
use k8s_openapi::api::core::v1::{Endpoints, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio::sync::watch;

use self::plan::{NAME, NAMESPACE};

/// Keeps the endpoints of the API.
pub(crate) struct Api {
    cache: Arc<Cache>,
    objects: Objects,
    members: Arc<dyn Members>,
    is_v6: bool,
}

impl Api {
    pub fn new(frame: &Frame) -> Self {
        frame.cache.keep::<Endpoints>();
        frame.cache.keep::<EndpointSlice>();
        frame.cache.keep::<Service>();
        let options = frame.deps.api.options();
        Self {
            cache: frame.cache.clone(),
            objects: frame.all_rights("kube-apiserver"),
            members: frame.deps.members.clone(),
            is_v6: options
                .service_cidr
                .split(',')
                .next()
                .is_some_and(|cidr| cidr.contains(':')),
        }
    }
}

impl Controller for Api {
    const NAME: &'static str = "kubernetes-endpoints";

    fn ranges(&self) -> Vec<KeyRange> {
        let key = |plural: &str| KeyRange::key(format!("/registry/{plural}/{NAMESPACE}/{NAME}"));
        vec![
            key("core/services"),
            key("core/endpoints"),
            key("discovery.k8s.io/endpointslices"),
        ]
    }

    fn signal(&self) -> Option<watch::Receiver<u64>> {
        Some(self.members.watch())
    }

    async fn reconcile(&mut self) -> Result<Next, ControlError> {
        let Some((port, addresses)) = plan::addresses(&self.members.nodes(), self.is_v6) else {
            // Old addresses are better than none.
            return Ok(Next::OnChange);
        };
        self.cache.current().await?;
        let key = Key::new(NAMESPACE, NAME);
        if self.cache.get::<Service>(&key).is_none() {
            // A new cluster does not have it yet.
            return Ok(Next::OnChange);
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
        Ok(Next::OnChange)
    }
}
