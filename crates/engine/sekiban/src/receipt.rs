//! The receipt that is committed with an admitted workload.

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apimachinery::time;
use engenho_apiserver::extension::{Loopback, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Status, object};
use engenho_tameshi::retention::RECEIPT_BYTES_MAX;
use engenho_tameshi::tree::Hash;
use engenho_tameshi::{GROUP, PREFIX, Receipt, Verdict, Workload};
use serde_json::{Value, json};

use crate::admission::IMAGES_MAX;
use crate::workload::{controller, images};

/// Returns the write of a receipt. The pods of one controller share the receipt of the first with the same verdicts.
pub(crate) fn write(
    write: &Write<'_>,
    object: &Value,
    spec: &Value,
    verdicts: Vec<Verdict>,
) -> Result<TxnExtras, Status> {
    let server = write.server();
    let receipt = Receipt {
        workload: Workload {
            kind: write.resource().kind.to_string(),
            namespace: object::namespace(object).to_owned(),
            name: object::name(object).to_owned(),
            uid: object::uid(object).to_owned(),
        },
        admitted_at: time::seconds(server.now_unix_ms()),
        user: write.user().user.clone(),
        images: images(spec).into_iter().map(|(_, image)| image).collect(),
        pod_spec_hash: Hash::of_json(spec),
        verdicts,
    };
    if json!(receipt).to_string().len() > RECEIPT_BYTES_MAX {
        return Err(write.forbidden(object, &too_large()));
    }
    let identity = match owner_uid(&server, object)? {
        Some(owner) => Hash::of_json(&(
            owner,
            &receipt.workload.namespace,
            &receipt.user,
            &receipt.images,
            &receipt.verdicts,
        )),
        None => receipt.root(),
    };
    let name = &identity.hex()[..32];
    match server.storage().revision_of(&format!("{PREFIX}{name}")) {
        Some(_) => Ok(TxnExtras::default()),
        None => server.put(GROUP, "receipts", json!({"metadata": {"name": name}, "spec": receipt})),
    }
}

/// Returns the reason for refusing a workload whose receipt would be too large.
pub(crate) fn too_large() -> String {
    format!(
        "under an ImagePolicy, a workload can have {IMAGES_MAX} images and a receipt of {} KiB; use fewer containers or \
         shorter image names",
        RECEIPT_BYTES_MAX >> 10
    )
}

/// Returns the UID of a pod's controller. The Jobs of a CronJob count as one.
fn owner_uid(server: &Loopback, pod: &Value) -> Result<Option<String>, Status> {
    let Some(owner) = controller(pod) else { return Ok(None) };
    let job = match text(&owner["kind"]) {
        "Job" => server.get(&storage_key::namespaced(
            storage_key::JOBS,
            object::namespace(pod),
            text(&owner["name"]),
        ))?,
        _ => None,
    };
    Ok(Some(
        text(&job.as_ref().and_then(controller).unwrap_or(owner)["uid"]).to_owned(),
    ))
}
