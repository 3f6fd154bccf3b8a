//! The first step of the restored member: it adapts the objects, and records the parts.
//!
//! It writes to the store directly, because the pods of admission webhooks cannot run before it. No controller runs
//! meanwhile, so an interrupted step is simply repeated.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::object;
use engenho_import_plan::hold_job;
use engenho_store::{KeyRange, Op, Txn};
use engenho_volume_api::{GROUP, TOPOLOGY_KEY};
use engenho_volume_backup::Epoch;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

use crate::pending::Pending;
use crate::plan::{self, Change};
use crate::record::{self, Amount, Part, Record, TakeOver};

/// Number of writes in flight.
const WRITES_MAX: usize = 64;
/// Maximum number of suspended Jobs and CronJobs that `engenho status` follows.
const HELD_MAX: usize = 1_000;

/// A key, the revision at which it must still be, and the operation on it.
type Write = (String, u64, Op);

pub(super) async fn prepare(server: &Loopback, pending: &Pending, node: &str, epoch: Epoch) -> Result<()> {
    let storage = server.storage();
    let earlier = record::read::<Record>(&storage.client().store, &record::record_key()).unwrap_or(None);
    if earlier.is_some_and(|earlier| earlier.value.started_ms == pending.started_ms) {
        return Ok(());
    }
    let parts = plan::parts(&pending.point);
    let mut held = Vec::new();
    for plural in ["cronjobs", "jobs"] {
        let adapt = |key: &str, job: &mut Value| {
            let change = Change::update_if(hold_job(job));
            held.extend((plan::is_held(job) && held.len() < HELD_MAX).then(|| key.to_owned()));
            change
        };
        commit(server, changes(server, ("batch", plural), None, adapt)?).await?;
    }
    let own = server.get(&storage_key::cluster_scoped(storage_key::NODES, node))?;
    let host = own
        .as_ref()
        .map_or(node, |own| text(&own["metadata"]["labels"][TOPOLOGY_KEY]));
    let is_here = |name: &str, directory: &str| name == host && Path::new(directory).exists();
    let adapt = |_: &str, volume: &mut Value| plan::adapt_volume(volume, &pending.point, is_here);
    commit(server, changes(server, ("", "persistentvolumes"), None, adapt)?).await?;
    forget_kept_volumes(server).await?;
    let claims = BTreeSet::from_iter(parts.iter().filter(|part| !part.is_image()).map(|part| part.title().1));
    let adapt = |_: &str, pod: &mut Value| plan::adapt_pod(pod, node, &claims);
    commit(server, changes(server, ("", "pods"), None, adapt)?).await?;
    // A volume counts as lost only once the Nodes of its replicas are gone.
    let adapt = |_: &str, other: &mut Value| match object::name(other) == node {
        true => Change::Keep,
        false => Change::Remove,
    };
    commit(server, changes(server, ("", "nodes"), None, adapt)?).await?;

    let record = Record {
        started_ms: pending.started_ms,
        finished_ms: None,
        point_ms: pending.point.time_ms(),
        total: Amount::of(&parts),
        held,
        epoch,
        repository_id: pending.repository_id.clone(),
        last_write_ms: pending.last_write_ms,
        take_over: if pending.is_drill {
            TakeOver::Settled
        } else {
            TakeOver::Waiting
        },
    };
    store(server, &record, &parts).await
}

/// Removes the Volumes of deleted claims, whose data is in no point. A replica that has survived becomes an orphan.
async fn forget_kept_volumes(server: &Loopback) -> Result<()> {
    let read = |prefix: &str| server.list(prefix)?.collect::<Result<Vec<Value>, _>>();
    let deleted = read(&storage_key::resource(GROUP, "deletedclaims"))?;
    let kept = plan::kept_volumes(&deleted, &read(storage_key::PERSISTENT_VOLUMES)?);
    // The DeletedClaims go last, because they tell a repeated step which Volumes are meant.
    for plural in ["volumes", "deletedclaims"] {
        let adapt = |_: &str, found: &mut Value| match kept.contains(object::name(found)) {
            true => Change::Remove,
            false => Change::Keep,
        };
        commit(server, changes(server, (GROUP, plural), None, adapt)?).await?;
    }
    Ok(())
}

/// Replaces the state of any earlier restore. The record comes last, because it marks the step as done.
async fn store(server: &Loopback, record: &Record, parts: &[Part]) -> Result<()> {
    let storage = server.storage();
    let earlier = Op::DeleteRange {
        range: KeyRange::prefix(engenho_backup::pending::key_prefix()),
        prev_kv: false,
    };
    let txn = Txn {
        success: vec![earlier],
        ..Txn::default()
    };
    storage.txn(txn, None).await?;
    let mut writes = Vec::new();
    for part in parts {
        writes.push((part.key(), 0, record::put(part.key(), part)?));
    }
    commit(server, writes).await?;
    let key = record::record_key();
    record::require_change(storage, &key, 0, record::put(key.clone(), record)?).await
}

/// Returns the writes that change the objects of a resource, in one namespace or in all. `adapt` gets each with its key.
pub(super) fn changes(
    server: &Loopback,
    (group, plural): (&str, &str),
    namespace: Option<&str>,
    mut adapt: impl FnMut(&str, &mut Value) -> Change,
) -> Result<Vec<Write>> {
    let catalog = server.catalog();
    let resource = catalog.preferred(group, plural);
    let resource = resource.with_context(|| format!("the API server does not serve {plural}"))?;
    let mut writes = Vec::new();
    for stored in server.list(&storage_key::object(group, plural, namespace, ""))? {
        let mut stored = stored?;
        let key = resource.storage_key(object::namespace(&stored), object::name(&stored));
        let revision = object::resource_version(&stored).parse()?;
        let op = match adapt(&key, &mut stored) {
            Change::Keep => continue,
            Change::Remove => Op::delete(key.clone()),
            Change::Update => {
                let encoded = object::encode(&stored, &resource.kind, &resource.api_version());
                server.storage().put(resource, &key, &encoded)?
            }
        };
        writes.push((key, revision, op));
    }
    Ok(writes)
}

pub(super) fn commit(server: &Loopback, writes: Vec<Write>) -> BoxFuture<'_, Result<()>> {
    let write = move |(key, revision, op): Write| async move {
        record::require_change(server.storage(), &key, revision, op).await
    };
    Box::pin(
        stream::iter(writes)
            .map(write)
            .buffer_unordered(WRITES_MAX)
            .try_collect(),
    )
}
