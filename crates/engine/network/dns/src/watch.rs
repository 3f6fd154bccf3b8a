//! Watches that feed the DNS zone: Namespaces, Services and EndpointSlices.

use std::collections::HashSet;

use engenho_client::{Client, Key, Kind, Subscription, Watch, WatchEvent, skip_on_panic};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use tokio::sync::watch::Receiver;

use crate::zone::{ResourceKind, Zone, key};
use crate::{Shared, SliceAmendment};

/// Keeps the zone up to date. Never returns.
pub(crate) async fn records(client: &Client, shared: &Shared, amendments: Receiver<SliceAmendment>) {
    let services = client.all().watch(Watch::all());
    let namespaces = client.all().watch(Watch::all());
    tokio::join!(
        follow(services, ResourceKind::Services, shared, Zone::apply_service),
        slices(client, shared, amendments),
        follow(namespaces, ResourceKind::Namespaces, shared, Zone::apply_namespace),
    );
}

/// Watches the EndpointSlices, and lists them again whenever their correction changes. Never returns.
async fn slices(client: &Client, shared: &Shared, mut amendments: Receiver<SliceAmendment>) {
    let mut watch = Watch::all().uncached();
    loop {
        let amendment = amendments.borrow_and_update().clone();
        let apply = |zone: &mut Zone, slice: &EndpointSlice| {
            let Some(amend) = &amendment else {
                return zone.apply_slice(slice);
            };
            let mut slice = slice.clone();
            amend(&mut slice);
            zone.apply_slice(&slice);
        };
        tokio::select! {
            () = follow(client.all().watch(watch.clone()), ResourceKind::EndpointSlices, shared, apply) => {}
            // A streaming list could be older than the last event.
            Ok(()) = amendments.changed() => watch = watch.paged(),
        }
    }
}

/// Applies a resource's watch events to the zone. Never returns. The zone is unchanged while the API server is
/// unavailable.
async fn follow<K: Kind>(
    mut events: Subscription<K>,
    table: ResourceKind,
    shared: &Shared,
    apply: impl Fn(&mut Zone, &K),
) {
    let apply = |object: &K| {
        let name = Key::of_metadata(object.metadata());
        skip_on_panic(K::KIND, &name, || apply(&mut shared.zone.write(), object));
    };
    let mut trouble = false;
    loop {
        match events.next().await {
            WatchEvent::Listed(list) => {
                let mut present: HashSet<_> = list.skipped().iter().map(key).collect();
                for object in list.objects() {
                    present.insert(key(object.metadata()));
                    apply(&object);
                }
                shared.zone.write().keep(table, &present);
            }
            WatchEvent::Applied(object) => apply(&object),
            WatchEvent::Deleted(object) => shared.zone.write().remove(table, &key(object.metadata())),
            WatchEvent::Failed(error) => {
                // Log only the first of consecutive errors.
                if !std::mem::replace(&mut trouble, true) {
                    tracing::warn!(resource = ?table, %error, "failed to watch resource; serving the last known DNS records");
                }
                continue;
            }
        }
        trouble = false;
        shared.changed.notify_one();
    }
}
