//! The objects of a namespace in a recovery point, as far as the user may read them today.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use engenho_apimachinery::json::uid;
use engenho_apimachinery::storage_key::{self, Segments};
use engenho_apiserver::extension::RequestInfo;
use engenho_apiserver::{Body, BoxError, Status};
use engenho_points::{Destination, Kit};
use foundation::sync::FairSlots;
use http_body::Frame;
use http_body_util::StreamBody;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{Asker, KitSource};
use crate::kinds::{CRDS, NAMESPACES, qualified};
use crate::plan::manifest::is_token;
use crate::source::too_large;
use crate::wire::{Item, OBJECT_BYTES_MAX, POINT_PATH, PointReply};

type Reply = PointReply<Box<RawValue>>;

pub(super) struct Points {
    kit: KitSource,
    /// The directory for the snapshots. It has one subdirectory for each slot.
    scratch: PathBuf,
    /// One administrator and one tenant at a time read a point.
    slots: Arc<FairSlots>,
}

/// The scope in which a user may read a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    Nowhere,
    Namespace,
    Everywhere,
}

/// The objects that a request selects, and that its user may read.
#[derive(Debug, Default)]
struct Filter {
    namespace: String,
    /// The resource and name of one object, or empty.
    resource: String,
    name: String,
    /// The served resources.
    reach: BTreeMap<String, Reach>,
    /// An administrator also reads the objects of deleted CRDs.
    is_administrator: bool,
    /// The uid of the present namespace.
    namespace_uid: String,
}

impl Filter {
    fn reach(&self, resource: &str) -> Reach {
        let unserved = match self.is_administrator {
            true => Reach::Everywhere,
            false => Reach::Nowhere,
        };
        self.reach.get(resource).copied().unwrap_or(unserved)
    }

    fn is_own_namespace(&self, key: Segments<'_>) -> bool {
        (key.group, key.plural, key.name) == ("core", NAMESPACES, &*self.namespace)
    }

    fn selects(&self, key: Segments<'_>) -> bool {
        let is_here = key.namespace.unwrap_or_default() == self.namespace;
        let resource = || qualified(key.plural, key.group);
        let is_selected = match self.resource.is_empty() {
            true if key.namespace.is_none() => {
                self.is_own_namespace(key) || resource() == CRDS && !self.reach.contains_key(key.name)
            }
            true => is_here && key.plural != "events",
            false => is_here && key.name == self.name && resource() == self.resource,
        };
        is_selected && self.reach(&resource()) != Reach::Nowhere
    }

    /// Returns whether the user may read a selected object. A right in a namespace covers neither an earlier namespace
    /// of that name, nor tokens, which may have more rights than the user.
    fn shows(&self, item: &Item<Box<RawValue>>, earlier_uid: &str) -> bool {
        let is_token = || serde_json::from_str(item.object.get()).map_or(true, |secret: Value| is_token(&secret));
        let is_same = !earlier_uid.is_empty() && earlier_uid == self.namespace_uid;
        self.reach(&item.resource) == Reach::Everywhere || is_same && !(item.resource == "secrets" && is_token())
    }
}

impl Points {
    pub(super) fn new(kit: KitSource, scratch: PathBuf) -> Self {
        // A crash may have left a snapshot.
        let _ = std::fs::remove_dir_all(&scratch);
        let slots = Arc::new(FairSlots::new(1));
        Self { kit, scratch, slots }
    }

    /// Returns the body at once, because the download may take longer than the timeout of a request.
    pub(super) async fn serve(&self, asker: &Asker<'_>, info: &RequestInfo) -> Result<Body, Status> {
        let query = &info.query;
        let at_ms = query.find("atMs").map(str::parse::<u64>).transpose();
        let at_ms = at_ms.map_err(|_| Status::bad_request("atMs must be a time in Unix milliseconds"))?;
        let filter = filter(asker, query.get("resource")).await?;
        let tenant = asker.server.tenant_of(asker.user).await.map(str::to_owned);
        let scratch = self
            .scratch
            .join(if tenant.is_some() { "tenant" } else { "administrator" });
        let kit = Arc::clone(&self.kit);
        let slots = Arc::clone(&self.slots);
        let reply = async move {
            let slot = slots.acquire(tenant.as_deref()).await;
            let kit = kit().await;
            let reading = tokio::task::spawn_blocking(move || {
                let reply = kit.and_then(|kit| read(kit, &scratch, &filter, at_ms));
                let reply = reply.unwrap_or_else(|error| {
                    tracing::warn!(error = %format_args!("{error:#}"), "failed to read a recovery point");
                    Reply::Failed(match filter.is_administrator {
                        true => format!("{error:#}"),
                        false => {
                            "failed to read the recovery point: ask an administrator to check the member's log".into()
                        }
                    })
                });
                let _ = std::fs::remove_dir_all(&scratch);
                // The work outlives a request that is cancelled, and keeps its slot meanwhile.
                drop(slot);
                serde_json::to_vec(&reply)
            });
            Ok::<_, BoxError>(Frame::data(Bytes::from(reading.await??)))
        };
        Ok(Body::new(StreamBody::new(futures_util::stream::once(reply))))
    }
}

async fn filter(asker: &Asker<'_>, resource: &str) -> Result<Filter, Status> {
    if resource.is_empty() != asker.name.is_empty() || resource.is_empty() && asker.namespace.is_empty() {
        return Err(Status::bad_request("pass a namespace, or a resource and a name"));
    }
    let key = storage_key::cluster_scoped(storage_key::NAMESPACES, asker.namespace);
    let mut filter = Filter {
        namespace: asker.namespace.to_owned(),
        resource: resource.to_owned(),
        name: asker.name.to_owned(),
        is_administrator: asker.server.is_administrator(asker.user).await,
        namespace_uid: uid(&asker.server.get(&key)?.unwrap_or_default()).to_owned(),
        ..Filter::default()
    };
    let everywhere = Asker {
        namespace: "",
        ..*asker
    };
    let catalog = asker.server.catalog();
    let mut may_read = filter.is_administrator;
    for served in catalog.resources() {
        let name = qualified(&served.plural, &served.group);
        if filter.reach.contains_key(&name) || !resource.is_empty() && name != resource {
            continue;
        }
        let reach = if everywhere.may("read", served).await {
            Reach::Everywhere
        } else if asker.may("read", served).await {
            Reach::Namespace
        } else {
            Reach::Nowhere
        };
        may_read |= reach != Reach::Nowhere && (served.namespaced || !resource.is_empty());
        filter.reach.insert(name, reach);
    }
    let reason = "the user may not read these objects";
    may_read
        .then_some(filter)
        .ok_or_else(|| Status::forbidden_path(&asker.user.user, "get", POINT_PATH, reason))
}

/// Downloads a point's snapshot, and keeps only the selected objects in memory. Blocks.
fn read(kit: Option<Kit>, scratch: &Path, filter: &Filter, at_ms: Option<u64>) -> Result<Reply> {
    let Some(kit) = kit else {
        return Ok(Reply::Missing("the setting `backup` is not set".to_owned()));
    };
    let passphrases = kit.passphrases();
    let destination = Destination::open_read_only(kit)?;
    let catalog = destination.catalog()?;
    if !catalog
        .points
        .iter()
        .any(|it| at_ms.is_none_or(|at_ms| it.time_ms / 1000 <= at_ms / 1000))
        && catalog.unidentified.is_empty()
    {
        return Ok(Reply::Missing(match catalog.points.is_empty() {
            true => "the backup destination has no recovery point".to_owned(),
            false => "all recovery points are newer".to_owned(),
        }));
    }
    let point = destination.point_at(at_ms)?;
    std::fs::create_dir_all(scratch).with_context(|| format!("failed to create {}", scratch.display()))?;
    let path = destination.fetch_state(&point, scratch)?;
    let (mut items, mut bytes, mut earlier_uid) = (Vec::new(), 0, String::new());
    let is_wanted = |key: Segments<'_>| filter.is_own_namespace(key) || filter.selects(key);
    engenho_backup::read_objects(&path, &passphrases, &is_wanted, &mut |key, json| {
        // serde's message can quote a value.
        let object: Box<RawValue> = serde_json::from_slice(&json).ok().context("an object is not JSON")?;
        if filter.is_own_namespace(key) {
            earlier_uid = uid(&serde_json::from_str(object.get())?).to_owned();
        }
        if filter.selects(key) {
            bytes += json.len();
            ensure!(bytes <= OBJECT_BYTES_MAX, too_large());
            let resource = qualified(key.plural, key.group);
            items.push(Item { resource, object });
        }
        Ok(())
    })?;
    // Objects that are left out would count as newer, and be removed.
    let is_foreign = |item: &Item<_>| filter.reach(&item.resource) != Reach::Everywhere;
    if earlier_uid != filter.namespace_uid && items.iter().any(is_foreign) {
        items.clear();
    }
    items.retain(|item| filter.shows(item, &earlier_uid));
    let time_ms = point.time_ms();
    Ok(Reply::Found { time_ms, items })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(secrets: Reach) -> Filter {
        let reach = [("secrets", secrets), ("configmaps", Reach::Nowhere)];
        Filter {
            namespace: "shop".to_owned(),
            reach: reach.map(|(name, reach)| (name.to_owned(), reach)).into(),
            namespace_uid: "now".to_owned(),
            ..Filter::default()
        }
    }

    #[test]
    fn only_readable_resources_of_the_namespace_are_selected() {
        let selects = |path: &str| {
            let key = storage_key::below_root(path);
            filter(Reach::Namespace).selects(storage_key::parse(&key).unwrap())
        };
        assert!(selects("core/secrets/shop/a"));
        for path in [
            "core/secrets/shop2/a",
            "core/configmaps/shop/a",
            "example.org/gone/shop/a",
            "core/nodes/shop",
        ] {
            assert!(!selects(path), "{path}");
        }
    }

    #[test]
    fn tenant_sees_no_token_and_no_earlier_namespace() {
        let shows = |reach, kind: &str, earlier_uid| {
            let item = Item {
                resource: "secrets".to_owned(),
                object: RawValue::from_string(format!(r#"{{"type":"{kind}"}}"#)).unwrap(),
            };
            filter(reach).shows(&item, earlier_uid)
        };
        let token = "kubernetes.io/service-account-token";
        assert!(shows(Reach::Namespace, "Opaque", "now") && shows(Reach::Everywhere, token, "then"));
        assert!(!shows(Reach::Namespace, "Opaque", "then") && !shows(Reach::Namespace, token, "now"));
    }
}
