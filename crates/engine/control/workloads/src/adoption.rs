//! Adoption and release (upstream's ControllerRefManager): a workload adopts matching orphans and releases objects that
//! no longer match its selector.

use std::sync::Arc;

use engenho_controller_runtime::{
    Cache, Change, ControlError, Delete, Key, Kind, TypedClient, controller_of, controller_reference,
};
use serde_json::json;

/// Plans adoption and release for `owner`, considering only the objects for which `counts` is true.
pub(crate) fn of<T: Kind, O: Kind>(
    cache: &Cache,
    owner: &O,
    counts: impl Fn(&T) -> bool,
    matches_selector: impl Fn(&T) -> bool,
) -> Claims<T> {
    let metadata = owner.metadata();
    let mut owned = cache.owned::<T>(metadata.uid.as_deref().unwrap_or_default());
    let mut orphans = cache.orphans::<T>(metadata.namespace.as_deref().unwrap_or_default());
    owned.retain(|object| counts(object));
    orphans.retain(|object| counts(object));
    sort(metadata.deletion_timestamp.is_some(), owned, orphans, matches_selector)
}

/// The objects that a workload keeps, adopts and releases.
pub(crate) struct Claims<T> {
    /// Owned objects that still match.
    mine: Vec<Arc<T>>,
    /// Matching orphans.
    adopt: Vec<Arc<T>>,
    /// Owned objects that no longer match.
    release: Vec<Arc<T>>,
}

/// Partitions owned objects and orphans by the selector. A terminating workload neither adopts nor releases.
fn sort<T: Kind>(
    owner_is_ending: bool,
    owned: Vec<Arc<T>>,
    orphans: Vec<Arc<T>>,
    matches_selector: impl Fn(&T) -> bool,
) -> Claims<T> {
    let (mine, release): (Vec<_>, Vec<_>) = owned.into_iter().partition(|object| matches_selector(object));
    if owner_is_ending {
        return Claims {
            mine,
            adopt: Vec::new(),
            release: Vec::new(),
        };
    }
    let is_free = |object: &Arc<T>| object.metadata().deletion_timestamp.is_none() && matches_selector(object);
    Claims {
        mine,
        adopt: orphans.into_iter().filter(is_free).collect(),
        release,
    }
}

impl<T: Kind> Claims<T> {
    /// Performs the adoptions and releases, and returns the objects that the workload then owns.
    pub(crate) async fn settle<O: Kind>(self, objects: &TypedClient, owner: &O) -> Result<Vec<Arc<T>>, ControlError> {
        let Self {
            mut mine,
            adopt,
            release,
        } = self;
        for object in &release {
            disown(objects, owner, &**object).await?;
        }
        if adopt.is_empty() {
            return Ok(mine);
        }
        // Recheck the owner with an uncached read. Objects adopted by a deleted owner would be garbage collected.
        let now = objects.get::<O>(&Key::of(owner)).await?;
        let is_there = |now: &O| {
            let metadata = now.metadata();
            metadata.uid == owner.metadata().uid && metadata.deletion_timestamp.is_none()
        };
        if !now.as_ref().is_some_and(is_there) {
            return Ok(mine);
        }
        for object in &adopt {
            let mut owners = object.metadata().owner_references.clone().unwrap_or_default();
            owners.retain(|reference| Some(&reference.uid) != owner.metadata().uid.as_ref());
            owners.push(controller_reference(owner));
            if let Some(adopted) = set_owners(objects, &**object, json!(owners)).await? {
                mine.push(Arc::new(adopted));
            }
        }
        Ok(mine)
    }
}

async fn disown<T: Kind, O: Kind>(objects: &TypedClient, owner: &O, object: &T) -> Result<(), ControlError> {
    let uid = owner.metadata().uid.as_deref();
    let mut owners = object.metadata().owner_references.clone().unwrap_or_default();
    owners.retain(|reference| Some(reference.uid.as_str()) != uid);
    let owners = if owners.is_empty() { json!(null) } else { json!(owners) };
    set_owners(objects, object, owners).await.map(drop)
}

/// Replaces an object's owner references. Returns `None` if the object no longer exists.
async fn set_owners<T: Kind>(
    objects: &TypedClient,
    object: &T,
    owners: serde_json::Value,
) -> Result<Option<T>, ControlError> {
    let version = &object.metadata().resource_version;
    let patch = json!({"metadata": {"ownerReferences": owners, "resourceVersion": version}});
    match objects.merge::<T>(&Key::of(object), "", &patch).await {
        Ok(changed) => Ok(Some(changed)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Deletes an object with a UID precondition.
pub(crate) async fn delete<T: Kind>(objects: &TypedClient, object: &T) -> Result<(), ControlError> {
    let how = Delete {
        uid: object.metadata().uid.as_deref(),
        ..Delete::default()
    };
    objects.delete::<T>(&Key::of(object), &how).await
}

/// Returns the keys of the `O` objects that may adopt a new or relabeled orphan. For use with [`Watches::watches`].
///
/// [`Watches::watches`]: engenho_controller_runtime::Watches::watches
pub(crate) fn adopters<T: Kind, O: Kind>(
    change: &Change<T>,
    cache: &Cache,
    matches_selector: impl Fn(&O, &T) -> bool,
) -> Vec<Key> {
    let Some(stray) = change
        .after
        .as_ref()
        .filter(|now| controller_of(now.metadata()).is_none())
    else {
        return Vec::new();
    };
    let was_the_same = change.before.as_ref().is_some_and(|before| {
        controller_of(before.metadata()).is_none() && before.metadata().labels == stray.metadata().labels
    });
    if was_the_same {
        return Vec::new();
    }
    let owners = cache.in_namespace::<O>(&change.key.namespace);
    let adopters = owners.iter().filter(|owner| matches_selector(owner, stray));
    adopters.map(|owner| Key::of(&**owner)).collect()
}
