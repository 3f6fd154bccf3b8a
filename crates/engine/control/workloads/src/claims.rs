//! Which objects a workload owns: it adopts what it selects and nobody owns, and releases what it selects no longer.

use std::sync::Arc;

use engenho_controller_runtime::{
    Cache, Change, ControlError, Delete, Key, Kind, Objects, controller_of, controller_reference,
};
use serde_json::json;

/// What `owner` has and should have, of the objects that `counts`: it adopts what it `takes` and nobody owns, and releases
/// what it takes no longer.
pub(crate) fn of<T: Kind, O: Kind>(
    cache: &Cache,
    owner: &O,
    counts: impl Fn(&T) -> bool,
    takes: impl Fn(&T) -> bool,
) -> Claims<T> {
    let metadata = owner.metadata();
    let mut owned = cache.owned::<T>(metadata.uid.as_deref().unwrap_or_default());
    let mut strays = cache.strays::<T>(metadata.namespace.as_deref().unwrap_or_default());
    owned.retain(|object| counts(object));
    strays.retain(|object| counts(object));
    sort(metadata.deletion_timestamp.is_some(), owned, strays, takes)
}

/// What a workload has, and what should change about that.
pub(crate) struct Claims<T> {
    /// What it owns and keeps.
    mine: Vec<Arc<T>>,
    /// What it should own.
    adopt: Vec<Arc<T>>,
    /// What it should own no longer.
    release: Vec<Arc<T>>,
}

/// Sorts what a workload owns and what nobody owns by whether it `takes` it. A workload that is being deleted neither
/// adopts nor releases.
fn sort<T: Kind>(
    owner_is_ending: bool,
    owned: Vec<Arc<T>>,
    strays: Vec<Arc<T>>,
    takes: impl Fn(&T) -> bool,
) -> Claims<T> {
    let (mine, release): (Vec<_>, Vec<_>) = owned.into_iter().partition(|object| takes(object));
    if owner_is_ending {
        return Claims {
            mine,
            adopt: Vec::new(),
            release: Vec::new(),
        };
    }
    let is_free = |object: &Arc<T>| object.metadata().deletion_timestamp.is_none() && takes(object);
    Claims {
        mine,
        adopt: strays.into_iter().filter(is_free).collect(),
        release,
    }
}

impl<T: Kind> Claims<T> {
    /// Writes the changes, and gives what the workload owns then.
    pub async fn settle<O: Kind>(self, objects: &Objects, owner: &O) -> Result<Vec<Arc<T>>, ControlError> {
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
        // What a deleted owner adopts is garbage at once: the API knows best whether it is still there.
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
            owners.push(controller_reference(owner));
            if let Some(adopted) = set_owners(objects, &**object, json!(owners)).await? {
                mine.push(Arc::new(adopted));
            }
        }
        Ok(mine)
    }
}

async fn disown<T: Kind, O: Kind>(objects: &Objects, owner: &O, object: &T) -> Result<(), ControlError> {
    let uid = owner.metadata().uid.as_deref();
    let mut owners = object.metadata().owner_references.clone().unwrap_or_default();
    owners.retain(|reference| Some(reference.uid.as_str()) != uid);
    let owners = if owners.is_empty() { json!(null) } else { json!(owners) };
    set_owners(objects, object, owners).await.map(drop)
}

/// Gives `None` if the object is gone.
async fn set_owners<T: Kind>(
    objects: &Objects,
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

/// Deletes the object that was seen, not another one that has its name since.
pub(crate) async fn delete<T: Kind>(objects: &Objects, object: &T) -> Result<(), ControlError> {
    let how = Delete {
        uid: object.metadata().uid.as_deref(),
        ..Delete::default()
    };
    objects.delete::<T>(&Key::of(object), &how).await
}

/// The keys of the objects of kind `O` that may adopt a stray, or that lost it: for [`Watching::keys`].
///
/// [`Watching::keys`]: engenho_controller_runtime::Watching::keys
pub(crate) fn takers<T: Kind, O: Kind>(change: &Change<T>, cache: &Cache, takes: impl Fn(&O, &T) -> bool) -> Vec<Key> {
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
    let owners = cache.within::<O>(&change.key.namespace);
    let takers = owners.iter().filter(|owner| takes(owner, stray));
    takers.map(|owner| Key::of(&**owner)).collect()
}
