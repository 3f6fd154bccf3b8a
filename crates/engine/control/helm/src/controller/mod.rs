//! The HelmChart reconciler. It decides whether a chart is ours, and leaves its release to `sync`.

mod objects;
mod sync;

use std::sync::Arc;

use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{ApiServer, object};
use engenho_controller_runtime::{
    Client, ControlError, ControllerContext, EventRecorder, Key, Reconciler, Requeue, Watches,
};
use k8s_openapi::api::core::v1::Pod;

use self::objects::Objects;
use crate::Options;
use crate::api::{self, ALL_FINALIZERS, CHARTS, CONFIGS, CRDS, Chart, FINALIZER, NAME_LABEL, NAMESPACE_LABEL};
use crate::approval::{self, Approval};
use crate::triggers::Triggers;

pub(crate) struct Charts {
    context: ControllerContext,
    client: Client,
    server: Loopback,
    recorder: EventRecorder,
    options: Options,
    proxy_env: Vec<(&'static str, String)>,
    triggers: Arc<Triggers>,
}

impl Charts {
    pub(crate) fn new(context: &ControllerContext, options: Options, proxy_env: Vec<(&'static str, String)>) -> Self {
        Self {
            context: context.clone(),
            client: context.privileged_client(Self::NAME).client().clone(),
            server: ApiServer::of(&context.deps.api).loopback(),
            recorder: context.privileged_recorder(Self::NAME),
            options,
            proxy_env,
            triggers: Arc::default(),
        }
    }
}

fn chart_of(pod: &Pod) -> Option<Key> {
    let labels = pod.metadata.labels.as_ref()?;
    Some(Key::new(labels.get(NAMESPACE_LABEL)?, labels.get(NAME_LABEL)?))
}

impl Reconciler for Charts {
    const NAME: &'static str = "helm-charts";
    /// One, so that two charts never claim a release at the same time.
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        let (triggers, queue) = (Arc::clone(&self.triggers), Arc::clone(on.queue()));
        on.cache().subscribe_raw(move |change, _| {
            for key in triggers.fire(change.key) {
                queue.add(key);
            }
        });
        on.watches::<Pod>(|change, _| change.states().filter_map(|pod| chart_of(pod)).collect());
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        self.triggers.clear(key);
        let objects = Objects { charts: self, key };
        let secret = objects.read(&approval::storage_key(key))?;
        let (stored, config) = (
            objects.read(&format!("{CHARTS}{key}"))?,
            objects.read(&format!("{CONFIGS}{key}"))?,
        );
        if stored.is_null() {
            let is_clean = objects.clean_up(api::SYSTEM).await? && objects.clean_up(&key.namespace).await?;
            if is_clean && config.is_null() && !secret.is_null() {
                objects.delete_approval(&secret).await?;
            }
            self.triggers.clear(key);
            return Ok(Requeue::OnChange);
        }
        CRDS.iter().for_each(|crd| self.triggers.add(key, crd));
        let (chart, has_crds) = (Chart(&stored), api::has_crds(&self.server));
        let namespace = objects.read(&format!("{}{}", api::NAMESPACES, key.namespace))?;
        if has_crds || !chart.is_managed() || object::is_terminating(&namespace) {
            // Without its CRDs, k3s's controller is not there to remove its finalizer.
            let finalizers: &[&str] = if has_crds { &[FINALIZER] } else { &ALL_FINALIZERS };
            objects.set_finalizers(chart, None, finalizers).await?;
            objects.clean_up(chart.job_namespace()).await?;
            return Ok(Requeue::OnChange);
        }
        sync::release(
            &objects,
            chart,
            api::unless_deleted(&config),
            &Approval::decode(&secret),
        )
        .await
    }
}
