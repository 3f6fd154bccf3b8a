//! Reads the input of the plans from the local replica.

use std::collections::BTreeMap;

use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Status, object};
use serde_json::Value;

use crate::GROUP;
use crate::plan::spec::{Caixa, Kind};
use crate::plan::{Namespace, OwnedKind, is_deleting};

/// Returns whether an object's JSON may have a label or an owner of caixa. Other objects are never decoded.
pub fn is_marked(json: &[u8]) -> bool {
    memchr::memmem::find(json, GROUP.as_bytes()).is_some()
}

/// Returns a namespace's caixa objects, except those that are being deleted.
pub fn caixas(server: &Loopback, namespace: &str) -> Result<Vec<Caixa>, Status> {
    let mut caixas = Vec::new();
    for kind in Kind::ALL {
        for object in server.list(&format!("/registry/{GROUP}/{}/{namespace}/", kind.plural()))? {
            match Caixa::new(kind, object?) {
                Ok(caixa) => caixas.extend(Some(caixa).filter(|caixa| !is_deleting(&caixa.object))),
                Err(error) => tracing::warn!(?kind, namespace, %error, "failed to decode a caixa object; ignoring it"),
            }
        }
    }
    Ok(caixas)
}

pub fn namespace(server: &Loopback, name: &str) -> Result<Namespace, Status> {
    let (caixas, storage, mut objects) = (caixas(server, name)?, server.storage(), BTreeMap::new());
    for (kind, _, resource) in OwnedKind::ALL {
        for kv in storage.list(&format!("/registry/{resource}/{name}/"))?.kvs {
            let json = storage.open(&kv)?.bytes;
            if is_marked(&json) {
                let found: Value =
                    serde_json::from_slice(&object::without_managed_fields(&json)).map_err(Status::internal)?;
                objects.insert((kind, object::name(&found).to_owned()), found);
            }
        }
    }
    Ok(Namespace::new(caixas, objects))
}
