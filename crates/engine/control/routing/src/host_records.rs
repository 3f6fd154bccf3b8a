//! The controller that stores the owners of host names, so that the next leader knows who had a name first.
//!
//! Each namespace's names are in a ConfigMap in kube-system, where its users cannot write. An administrator releases
//! a name by removing it from there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Delete, Key, Reconciler, Requeue, TypedClient, Watches,
};
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::names::SYSTEM;
use crate::translate::records::{Records, Stored};
use crate::trigger::Trigger;

/// The start of a ConfigMap's name. The namespace follows.
const PREFIX: &str = "engenho-hosts.";
/// The keys of the fields of [`Stored`].
const HOSTS: &str = "hosts";
const SHARES: &str = "shares";
/// Pause after a write for each 100 kB of it, so that a burst of changes becomes few writes.
const PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct Recorder {
    cache: Arc<Cache>,
    objects: TypedClient,
    wanted: watch::Receiver<Option<Arc<Records>>>,
    trigger: Trigger,
}

fn namespace_of(map: &ConfigMap) -> Option<&str> {
    let name = map.metadata.name.as_deref()?;
    name.strip_prefix(PREFIX)
        .filter(|_| map.metadata.namespace.as_deref() == Some(SYSTEM))
}

fn stored_in(map: &ConfigMap) -> Stored {
    let field = |key: &str| map.data.as_ref().and_then(|data| data.get(key)).cloned();
    Stored {
        hosts: field(HOSTS).unwrap_or_default(),
        shares: field(SHARES).unwrap_or_default(),
    }
}

fn records_in(map: &ConfigMap) -> Records {
    let records = namespace_of(map).map(|namespace| stored_in(map).records(namespace));
    records.unwrap_or_default()
}

/// Returns the owners that a change of a ConfigMap has removed.
pub(crate) fn removed(before: Option<&ConfigMap>, after: Option<&ConfigMap>) -> Records {
    let mut records = before.map(records_in).unwrap_or_default();
    let kept = after.map(records_in).unwrap_or_default();
    records.retain(|host, _| !kept.contains_key(host));
    records
}

/// Returns the stored owners.
pub(crate) fn read(cache: &Cache) -> Records {
    parse(cache.in_namespace::<ConfigMap>(SYSTEM))
}

/// Returns the owners that the ConfigMaps of kube-system record.
pub(crate) fn parse(maps: Vec<Arc<ConfigMap>>) -> Records {
    maps.iter().flat_map(|map| records_in(map)).collect()
}

impl Recorder {
    pub(crate) fn new(context: &ControllerContext, wanted: watch::Receiver<Option<Arc<Records>>>) -> Self {
        let trigger = Trigger::default();
        trigger.on::<ConfigMap>(&context.cache, |map, _| namespace_of(map).is_some());
        Self {
            cache: Arc::clone(&context.cache),
            objects: context.privileged_client(Self::NAME),
            wanted,
            trigger,
        }
    }

    /// Returns the task that wakes this controller when the owners change.
    pub(crate) fn triggers(&self, stop: CancellationToken) -> impl Future<Output = ()> + use<> {
        self.trigger
            .clone()
            .follow(self.wanted.clone(), self.wanted.clone(), stop)
    }

    async fn store(&self, namespace: &str, stored: Stored, before: Option<&ConfigMap>) -> Result<(), ControlError> {
        let name = format!("{PREFIX}{namespace}");
        if stored.hosts.is_empty() {
            return self
                .objects
                .delete::<ConfigMap>(&Key::new(SYSTEM, &name), &Delete::default())
                .await;
        }
        let mut map = before.cloned().unwrap_or_default();
        (map.metadata.namespace, map.metadata.name) = (Some(SYSTEM.to_owned()), Some(name));
        let fields = [(HOSTS.to_owned(), stored.hosts), (SHARES.to_owned(), stored.shares)];
        map.data = Some(fields.into_iter().filter(|(_, text)| !text.is_empty()).collect());
        match before {
            Some(_) => self.objects.replace(&map).await.map(drop),
            None => self.objects.create(&map).await.map(drop),
        }
    }
}

impl Reconciler for Recorder {
    const NAME: &'static str = "gateway-hosts";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().signal(self.trigger.0.subscribe());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        self.cache.wait_for_sync().await?;
        let Some(records) = self.wanted.borrow().clone() else {
            return Ok(Requeue::OnChange);
        };
        let maps = self.cache.in_namespace::<ConfigMap>(SYSTEM);
        let stored: BTreeMap<&str, &ConfigMap> = maps
            .iter()
            .filter_map(|map| Some((namespace_of(map)?, &**map)))
            .collect();
        let mut wanted: BTreeMap<&str, Stored> =
            stored.keys().map(|namespace| (*namespace, Stored::default())).collect();
        for (host, record) in records.iter() {
            wanted.entry(&record.namespace).or_default().add(host, record);
        }
        let (mut result, mut written) = (Ok(Requeue::OnChange), 0);
        for (namespace, names) in wanted {
            let before = stored.get(namespace).copied();
            if before.is_none_or(|before| stored_in(before) != names) {
                written += names.hosts.len() + names.shares.len();
                result = self.store(namespace, names, before).await.and(result);
            }
        }
        tokio::time::sleep(PAUSE.mul_f64(written as f64 / 1e5)).await;
        result
    }
}
