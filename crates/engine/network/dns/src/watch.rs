//! Watches that feed the DNS zone: Namespaces, Services, EndpointSlices and the `kube-dns` ConfigMap.

use std::collections::HashSet;
use std::fmt::Debug;
use std::pin::pin;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::Api;
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Client, Resource};
use serde::de::DeserializeOwned;

use crate::Shared;
use crate::custom::Custom;
use crate::zone::{ResourceKind, Zone, key};

pub(crate) async fn namespaces(client: Client, shared: &Shared) {
    follow(
        Api::<Namespace>::all(client),
        ResourceKind::Namespaces,
        shared,
        Zone::apply_namespace,
    )
    .await;
}

pub(crate) async fn services(client: Client, shared: &Shared) {
    follow(
        Api::<Service>::all(client),
        ResourceKind::Services,
        shared,
        Zone::apply_service,
    )
    .await;
}

pub(crate) async fn slices(client: Client, shared: &Shared) {
    follow(
        Api::<EndpointSlice>::all(client),
        ResourceKind::EndpointSlices,
        shared,
        Zone::apply_slice,
    )
    .await;
}

/// Watches the ConfigMap `kube-system/kube-dns`. Never returns.
pub(crate) async fn custom(client: Client, shared: &Shared, memory: Option<&std::path::Path>) {
    let api = Api::<ConfigMap>::namespaced(client, "kube-system");
    let mut events = pin!(watcher(api, watcher::Config::default().fields("metadata.name=kube-dns")).default_backoff());
    let (mut listed, mut applied) = (None, None);
    while let Some(event) = events.next().await {
        let map = match event {
            Ok(Event::InitApply(map)) => {
                listed = Some(map);
                continue;
            }
            Ok(Event::InitDone) => listed.take(),
            Ok(Event::Apply(map)) => Some(map),
            Ok(Event::Delete(_)) => None,
            Ok(Event::Init) | Err(_) => {
                listed = None;
                continue;
            }
        };
        let data = map.and_then(|map| map.data).unwrap_or_default();
        if applied.as_ref() == Some(&data) {
            continue;
        }
        applied = Some(data.clone());
        let (custom, errors) = Custom::parse(&data);
        if !errors.is_empty() {
            let errors = errors.join("; ");
            tracing::error!(
                errors,
                "ConfigMap kube-system/kube-dns is invalid; the last valid one stays in force"
            );
            continue;
        }
        shared.upstream.customise(&custom);
        if let Some(path) = memory {
            crate::snapshot::save_custom(path, data).await;
        }
    }
}

/// Applies a resource's watch events to the zone. Never returns. The zone is unchanged while the API server is
/// unavailable.
async fn follow<K>(api: Api<K>, table: ResourceKind, shared: &Shared, apply: fn(&mut Zone, &K))
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let mut events = pin!(watcher(api, watcher::Config::default().streaming_lists()).default_backoff());
    let mut read = HashSet::new();
    let mut trouble = false;
    while let Some(event) = events.next().await {
        let event = match event {
            Ok(event) => event,
            Err(error) => {
                // Log only the first of consecutive errors.
                if !std::mem::replace(&mut trouble, true) {
                    tracing::warn!(resource = ?table, %error, "failed to watch resource; serving the last known DNS records");
                }
                continue;
            }
        };
        trouble = false;
        let mut zone = shared.zone.write();
        match event {
            Event::Init => read.clear(),
            Event::InitApply(object) => {
                read.insert(key(object.meta()));
                apply(&mut zone, &object);
            }
            Event::InitDone => zone.keep(table, &std::mem::take(&mut read)),
            Event::Apply(object) => apply(&mut zone, &object),
            Event::Delete(object) => zone.remove(table, &key(object.meta())),
        }
        shared.changed.notify_one();
    }
}
