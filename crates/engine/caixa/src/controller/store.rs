//! Reads the input of the plans from the local replica, one object at a time.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Status, object};
use serde_json::Value;

use crate::GROUP;
use crate::plan::limits::Usage;
use crate::plan::spec::{Caixa, Kind};
use crate::plan::summary::summarize;
use crate::plan::{Namespace, OwnedKind, is_deleting, owner_uid};

/// A namespace that is too large to be planned.
pub(crate) struct Excess {
    /// The object at which reading stopped.
    pub caixa: Caixa,
    pub message: String,
}

/// Returns whether an object's JSON may have a label or an owner of caixa. Other objects are never decoded.
pub(crate) fn is_marked(json: &[u8]) -> bool {
    memchr::memmem::find(json, GROUP.as_bytes()).is_some()
}

/// Returns a namespace's caixa objects, except those that are being deleted, and the stored version of `except`.
pub(crate) fn caixas(
    server: &Loopback,
    namespace: &str,
    except: Option<&Caixa>,
) -> Result<Result<(Vec<Caixa>, Usage), Excess>, Status> {
    let (mut caixas, mut usage) = (Vec::new(), Usage::default());
    for kind in Kind::ALL {
        for object in server.list(&storage_key::object(GROUP, kind.plural(), Some(namespace), ""))? {
            match Caixa::new(kind, object?) {
                Ok(caixa) if is_deleting(&caixa.object) || except.is_some_and(|other| other.is(&caixa)) => {}
                Ok(caixa) => {
                    usage.add(&caixa);
                    if let Some(message) = usage.excess() {
                        return Ok(Err(Excess { caixa, message }));
                    }
                    caixas.push(caixa);
                }
                Err(error) => tracing::warn!(?kind, namespace, %error, "failed to decode a caixa object; ignoring it"),
            }
        }
    }
    Ok(Ok((caixas, usage)))
}

/// Reads the objects that were made from a namespace's caixa objects.
pub(crate) async fn namespace(server: &Loopback, name: &str, caixas: Vec<Caixa>) -> Result<Namespace, Status> {
    if caixas.is_empty() {
        return Ok(Namespace::default());
    }
    let (storage, mut objects) = (server.storage(), BTreeMap::new());
    let owners: BTreeSet<&str> = caixas.iter().map(Caixa::uid).collect();
    // All lists are taken before the first yield, so that they show nearly the same revision as the caixa objects.
    let mut lists = Vec::new();
    for (kind, _, resource) in OwnedKind::ALL {
        lists.push((
            kind,
            storage
                .list(&storage_key::below_root(&format!("{resource}/{name}/")))?
                .kvs,
        ));
    }
    for (kind, kvs) in lists {
        for kv in kvs {
            let json = storage.open(&kv)?.bytes;
            if is_marked(&json) {
                let found: Value =
                    serde_json::from_slice(&object::without_managed_fields(&json)).map_err(Status::internal)?;
                if kind == OwnedKind::Pod || owner_uid(&found).is_some_and(|uid| owners.contains(uid)) {
                    objects.insert((kind, object::name(&found).to_owned()), summarize(kind, &found));
                }
            }
            tokio::task::consume_budget().await;
        }
    }
    Ok(Namespace::new(caixas, objects))
}
