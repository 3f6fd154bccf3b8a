//! The end of a pass: counts its objects, and removes the imported ones that it did not send.

use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::Loopback;

use crate::id::{Id, SYSTEM_NAMESPACES};
use crate::marks::{self, Mark};
use crate::orphans;
use crate::state::State;
use crate::transaction::Transaction;
use crate::wire::{EndPass, Phase};

/// Examines the next page of marks, and commits its removals together with the counts.
pub(crate) async fn step(server: &Loopback, state: &mut State, request: &EndPass) -> Result<(), Status> {
    let (sweep, mut txn) = (Sweep { server, request }, Transaction::new(server, state, None));
    let page = Mark::page(server, &state.swept)?;
    if page.is_empty() {
        state.progress.phase = Phase::Copied;
    }
    for (key, mark) in page {
        let id = Id::of(&key);
        if sweep.is_vanished(&key, &mark)? {
            txn.delete(&marks::key_of(&key), mark.revision);
            if mark.is_stored() && sweep.remove(&mut txn, state, &key).await? {
                state.progress.removed.add(id);
            }
        } else {
            state.progress.objects += u64::from(mark.is_stored());
            if mark.is_rejected {
                state.progress.rejected.add(id);
            }
            if mark.is_dependent
                && let Some(mut stored) = server.get(&key)?
                && orphans::protect(server, &key, &mut stored, &|key| sweep.remains(key))?
            {
                state.progress.orphans.add(id);
            }
        }
        state.swept = key;
        if txn.is_full() {
            break;
        }
        tokio::task::consume_budget().await;
    }
    txn.commit_with(state).await
}

struct Sweep<'a> {
    server: &'a Loopback,
    request: &'a EndPass,
}

impl Sweep<'_> {
    /// Returns whether the source no longer has an object, and nothing here needs it.
    fn is_vanished(&self, key: &str, mark: &Mark) -> Result<bool, Status> {
        let id = Id::of(key);
        let is_unread = |name: &String| name == id.group || *name == id.resource();
        Ok(mark.pass != self.request.pass && !self.request.unread.iter().any(is_unread) && !self.is_needed(id)?)
    }

    /// Returns whether a stored object outlasts this pass.
    fn remains(&self, key: &str) -> Result<bool, Status> {
        let mark = Mark::read(self.server, key)?;
        Ok(!mark.is_stored() || !self.is_vanished(key, &mark)?)
    }

    /// Returns true for a system namespace, and for a namespace or CRD with objects that remain.
    fn is_needed(&self, id: Id<'_>) -> Result<bool, Status> {
        let prefixes = match (id.group, id.plural) {
            ("core", "namespaces") if SYSTEM_NAMESPACES.contains(&id.name) => return Ok(true),
            ("core", "namespaces") => {
                let catalog = self.server.catalog();
                let contents = catalog
                    .resources()
                    .filter(|resource| resource.namespaced && resource.plural != "events");
                contents
                    .map(|resource| resource.storage_namespace_prefix(id.name))
                    .collect()
            }
            ("apiextensions.k8s.io", _) => {
                let defined = id
                    .name
                    .split_once('.')
                    .filter(|(_, group)| group.contains('.') && *group != id.group);
                Vec::from_iter(defined.map(|(plural, group)| storage_key::resource(group, plural)))
            }
            _ => Vec::new(),
        };
        for prefix in prefixes {
            for kv in self.server.storage().list(&prefix)?.kvs {
                if self.remains(&String::from_utf8_lossy(&kv.key))? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Removes an object. Returns whether it existed.
    async fn remove(&self, txn: &mut Transaction<'_>, state: &State, key: &str) -> Result<bool, Status> {
        // A node deletes a volume's data when it sees a released PV with the policy `Delete` go.
        if Id::of(key).is_core("persistentvolumes")
            && let Some(mut volume) = self.server.get(key)?
            && orphans::retain(&mut volume)
        {
            let mut first = Transaction::new(self.server, state, None);
            first.update(key, &volume)?;
            first.commit().await?;
        }
        let stored = self.server.get(key)?;
        stored.map_or(Ok(false), |stored| txn.remove(key, &stored).map(|()| true))
    }
}
