//! Grants controller: after an upgrade and at the end of an import, allows what is in use and would now be refused.

mod nodes;

use std::sync::{Arc, Once};
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::grants::{self, Grant};
use engenho_apiserver::{ApiServer, Status};
use engenho_controller_runtime::{ControlDeps, ControlError, Key, Members, Reconciler, Requeue, Watches};
use revoada_core::format::{CUSTODY, has_custody};

/// Interval between checks of the members' releases, while the format level admits one without grants.
const RELEASE_CHECK: Duration = Duration::from_secs(1);

/// A change of the state of the grants.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Record,
    Reopen,
}

/// A control member of an earlier release admits objects without grants, so they are written after the last such member
/// is upgraded, and again after a rollback. `are_current` is `None` while a member's release is unknown. An import cannot
/// wait for an upgrade.
fn next_step(is_recorded: bool, are_current: Option<bool>, is_import: bool) -> Option<Step> {
    match is_recorded {
        false => (is_import || are_current == Some(true)).then_some(Step::Record),
        true => (!is_import && are_current == Some(false)).then_some(Step::Reopen),
    }
}

/// Returns the missing grants of controllers in other crates, given the pod CIDRs and whether an import is ending.
pub type FindGrants = fn(&ApiServer, &str, bool) -> Result<Vec<Grant>, Status>;

/// Writes the grants, unless kube-system says that they are written.
pub(crate) struct Grants {
    server: Loopback,
    api: ApiServer,
    members: Arc<dyn Members>,
    further: Option<FindGrants>,
    is_import: bool,
    warned: Once,
    pod_cidr: String,
    term: u64,
}

impl Grants {
    pub(crate) fn new(deps: &ControlDeps, further: Option<FindGrants>) -> Self {
        Self {
            server: ApiServer::of(&deps.api).loopback(),
            api: ApiServer::of(&deps.api).clone(),
            members: Arc::clone(&deps.members),
            further,
            is_import: false,
            warned: Once::new(),
            pod_cidr: deps.pod_cidr.to_string(),
            term: deps.term,
        }
    }

    /// Returns the controller that runs during an import's hold.
    pub(crate) fn of_import(deps: &ControlDeps, further: Option<FindGrants>) -> Self {
        Self {
            is_import: true,
            ..Self::new(deps, further)
        }
    }

    /// Returns the missing grants of every kind.
    fn missing(&self) -> Result<Vec<Grant>, Status> {
        let server = &self.server;
        let mut missing = Vec::new();
        missing.extend(engenho_apiserver::tenants::missing_grants(server)?);
        missing.extend(nodes::missing(server)?);
        if let Some(find) = self.further {
            missing.extend(find(&self.api, &self.pod_cidr, self.is_import)?);
        }
        Ok(missing)
    }

    async fn record(&self) -> Result<(), Status> {
        let Some(kube_system) = self.server.get(storage_key::KUBE_SYSTEM)? else {
            return Ok(());
        };
        let are_current = self.members.control_members_support(CUSTODY);
        let is_recorded = grants::is_recorded_in(&kube_system);
        match next_step(is_recorded, are_current, self.is_import) {
            Some(Step::Record) => grants::record(&self.server, &self.missing()?, self.term).await,
            Some(Step::Reopen) => {
                tracing::warn!("a control member runs an earlier release; nothing needs a grant until it is upgraded");
                grants::reopen(&self.server, self.term).await
            }
            None if is_recorded => Ok(()),
            None => {
                self.warned.call_once(|| {
                    tracing::warn!(
                        "nothing needs a grant while a control member runs an earlier release, or is down; upgrade or \
                         expel each one that `engenho status` shows as such"
                    );
                });
                Ok(())
            }
        }
    }
}

impl Reconciler for Grants {
    const NAME: &'static str = "grants";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().key(storage_key::KUBE_SYSTEM);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let what = "grant what is in use";
        let admits_earlier_releases = !has_custody(self.members.format_level());
        let recorded = Box::pin(self.record()).await;
        recorded.map_err(|source| ControlError::Storage { what, source })?;
        Ok(match admits_earlier_releases {
            true => Requeue::After(RELEASE_CHECK),
            false => Requeue::OnChange,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_are_pending_while_an_earlier_release_can_lead() {
        for (is_recorded, are_current, is_import, expected) in [
            (false, Some(true), false, Some(Step::Record)),
            (false, Some(false), false, None),
            (false, None, false, None),
            (false, Some(false), true, Some(Step::Record)),
            (true, Some(false), false, Some(Step::Reopen)),
            (true, None, false, None),
            (true, Some(true), false, None),
            (true, Some(false), true, None),
        ] {
            assert_eq!(next_step(is_recorded, are_current, is_import), expected);
        }
    }
}
