//! Follows the objects of the cluster that names come from.

use std::collections::HashSet;
use std::fmt::Debug;
use std::pin::pin;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::Api;
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Client, Resource};
use serde::de::DeserializeOwned;

use crate::Shared;
use crate::zone::{Table, Zone, key};

pub(crate) async fn namespaces(client: Client, shared: &Shared) {
    follow(
        Api::<Namespace>::all(client),
        Table::Namespaces,
        shared,
        Zone::apply_namespace,
    )
    .await;
}

pub(crate) async fn services(client: Client, shared: &Shared) {
    follow(
        Api::<Service>::all(client),
        Table::Services,
        shared,
        Zone::apply_service,
    )
    .await;
}

pub(crate) async fn slices(client: Client, shared: &Shared) {
    follow(
        Api::<EndpointSlice>::all(client),
        Table::EndpointSlices,
        shared,
        Zone::apply_slice,
    )
    .await;
}

/// Never ends: while the API is away, the zone stays as it is.
async fn follow<K>(api: Api<K>, table: Table, shared: &Shared, apply: fn(&mut Zone, &K))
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
                // The first of a row says enough.
                if !std::mem::replace(&mut trouble, true) {
                    tracing::warn!(?table, %error, "the API does not answer: names stay as they are");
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
