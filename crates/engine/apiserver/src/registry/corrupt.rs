//! Stored objects that cannot be decrypted or decoded: their errors, and their unsafe deletion (KEP-3926).

use engenho_features::{Feature, KubernetesVersion};
use engenho_store::KeyValue;

use crate::context::Context;
use crate::protocol::status::{Cause, Details, FieldError, Status};
use crate::storage::encryption::{self, EncryptionError};
use crate::storage::{TxnExtras, WriteFailure, parse_stored};

/// The field of DeleteOptions that asks for an unsafe deletion.
pub(crate) const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
/// The permission for it, in addition to `delete`.
const VERB: &str = "unsafe-delete-ignore-read-errors";
const AUDIT_KEY: &str = "apiserver.k8s.io/unsafe-delete-ignore-read-error";
/// Maximum number of corrupt objects that the error of a list names.
const LISTED_MAX: usize = 100;

/// Returns upstream's error for a stored value, if it is corrupt. One is not while this member has no keys at all.
fn damage(context: &Context, kv: &KeyValue) -> Option<String> {
    let storage = context.storage();
    let reason = match storage.open(kv).map(|stored| parse_stored(&stored.bytes)) {
        Ok(Ok(object)) if object.is_object() => return None,
        Ok(_) => format!("object not decodable revision={}", kv.mod_revision),
        Err(_) => match encryption::open(&*storage.encryption().encryptor, &kv.key, &kv.value).err()? {
            EncryptionError::NoKey { .. } => return None,
            error @ EncryptionError::Damaged { .. } => {
                format!("data from the storage is not transformable revision=0: {error}")
            }
        },
    };
    let key = String::from_utf8_lossy(&kv.key);
    Some(format!(
        "StorageError: corrupt object, Code: 7, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: {reason}"
    ))
}

fn may_explain(context: &Context, status: &Status) -> bool {
    status.code == 500 && context.features().enabled(Feature::AllowUnsafeMalformedObjectDeletion)
}

/// Replaces the internal error of a request for one object, if that object is corrupt.
pub(crate) fn explain(context: &Context, status: Status) -> Status {
    let name = &context.info.path_name;
    if name.is_empty() || !may_explain(context, &status) {
        return status;
    }
    let stored = context.storage().client().store.get(context.key(name).as_bytes());
    let damage = stored.and_then(|kv| damage(context, &kv));
    damage.map_or(status, Status::internal)
}

/// Replaces the internal error of a list with one that names the corrupt objects among `kvs`, if there are any.
pub(crate) fn explain_list(context: &Context, kvs: &[KeyValue], status: Status) -> Status {
    if !may_explain(context, &status) {
        return status;
    }
    let cause = |kv: &KeyValue| {
        Some(Cause {
            reason: "UnexpectedServerResponse".to_owned(),
            message: damage(context, kv)?,
            field: String::from_utf8_lossy(&kv.key).into_owned(),
        })
    };
    let mut causes = Vec::from_iter(kvs.iter().filter_map(cause).take(LISTED_MAX));
    let Some((first, others)) = causes.split_first() else {
        return status;
    };
    let mut message = format!("failed to read one or more {} from the storage", context.gr());
    if context.features().version() >= KubernetesVersion::V1_37 {
        message = match others.len() {
            0 => format!("{message}: {}", first.message),
            more => format!("{message}: {} (and {more} more)", first.message),
        };
    }
    if causes.len() == LISTED_MAX {
        causes.push(Cause {
            reason: "FieldValueTooMany".to_owned(),
            message: "too many errors, the list is truncated".to_owned(),
            field: String::new(),
        });
    }
    let details = Details {
        name: "list".to_owned(),
        group: context.resource.group.to_string(),
        kind: context.resource.plural.to_string(),
        causes,
        ..Details::default()
    };
    Status {
        reason: "StorageReadError".to_owned(),
        message,
        details: Some(Box::new(details)),
        ..status
    }
}

/// Deletes a corrupt object, without admission, finalizers or the release of its allocations. Refuses any other object.
pub(crate) async fn delete(context: &Context, name: &str, dry_run: bool) -> Result<(), Status> {
    context.annotate(AUDIT_KEY.to_owned(), String::new());
    let mut attributes = context.info.attributes(&context.identity);
    VERB.clone_into(&mut attributes.verb);
    let decision = context.server.deps.authorizer.authorize(&attributes).await;
    if !decision.allowed() {
        let text = format!("not permitted to do {VERB:?}, reason: {}", decision.reason);
        return Err(Status::forbidden(context.gr(), name, &text));
    }
    let storage = context.storage();
    if storage.is_replaying() {
        return Ok(());
    }
    context.linearize().await?;
    let key = context.key(name);
    let stored = storage.client().store.get(key.as_bytes());
    let stored = stored.ok_or_else(|| context.not_found(name))?;
    if damage(context, &stored).is_none() {
        return Err(not_corrupt(context, name, &key));
    }
    if dry_run {
        return Ok(());
    }
    match storage.delete(&key, stored.mod_revision, TxnExtras::default()).await {
        Ok(_) => Ok(()),
        Err(WriteFailure::Conflict(None)) => Err(context.not_found(name)),
        Err(WriteFailure::Conflict(Some(_)) | WriteFailure::Guarded) => Err(Status::modified(context.gr(), name)),
        Err(WriteFailure::Status(status)) => Err(status),
    }
}

fn not_corrupt(context: &Context, name: &str, key: &str) -> Status {
    if context.features().version() < KubernetesVersion::V1_37 {
        let detail = "is exclusively used to delete corrupt object(s), try again by removing this option";
        let error = FieldError::invalid(OPTION, true, detail);
        return Status::invalid(&context.resource.group, &context.resource.plural, name, &[error]);
    }
    let text = format!(
        "StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: unsafe deletion is not \
         allowed because the object is decodable from storage"
    );
    Status::conflict(context.gr(), name, &text)
}
