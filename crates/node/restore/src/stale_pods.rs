//! The removal of pods that would start a newer program on restored data.
//!
//! While a claim's data is replaced, controllers create its pods again from their present templates, and those wait. A
//! rolling update to the restored template would let them start.

use std::time::Duration;

use engenho_apimachinery::claims::named_in;
use engenho_apimachinery::json::{at, int, uid};
use engenho_client::Error;
use foundation::Wait;
use serde_json::{Value, json};

use crate::api::POLL;
use crate::kinds::{self, Kind};
use crate::plan::manifest::{name, owners};
use crate::plan::{Action, Step};
use crate::writer::Writer;

const REVISION: &str = "deployment.kubernetes.io/revision";
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(30);

fn is_owned(object: &Value, uids: &[String]) -> bool {
    owners(object)
        .iter()
        .any(|owner| uids.iter().any(|uid| owner["uid"] == **uid))
}

/// Deletes the pods of `claims` whose workloads `steps` have changed, and scales their other ReplicaSets to zero.
pub(crate) async fn retire(writer: &Writer<'_>, kinds: &[Kind], steps: &[Step], claims: &[&str]) -> Result<(), Error> {
    let (cluster, namespace) = (writer.cluster, writer.namespace);
    let (Some(pods), Some(sets)) = (kinds::find(kinds, "pods"), kinds::find(kinds, "replicasets.apps")) else {
        return Ok(());
    };
    let all_sets = cluster.list(sets, namespace).await?;
    let has_claim = |pod_spec: &Value| named_in(pod_spec).any(|claim| claims.contains(&claim));
    let mut stale = Vec::new();
    // An interrupted restore may have replaced the workload, so those that are kept count too.
    for step in steps
        .iter()
        .filter(|it| it.kind.group == "apps" && !it.desired.is_null())
    {
        if step.action == Action::Skip {
            continue;
        }
        let path = step.kind.path(namespace, &step.name);
        let observed = Wait::new(&step.object, OBSERVE_TIMEOUT).every(POLL).until(async || {
            let workload = cluster
                .get(&path)
                .await
                .map_err(|error| error.to_string())?
                .unwrap_or_default();
            let is_observed =
                int(at(&workload, "status.observedGeneration")) >= int(at(&workload, "metadata.generation"));
            is_observed.then_some(workload).ok_or_else(String::new)
        });
        let workload = observed.await.map_err(|error| Error::Transport(error.into()))?;
        let own = [uid(&workload).to_owned()];
        for set in all_sets.iter().filter(|set| is_owned(set, &own)) {
            let path = sets.path(namespace, name(set));
            let Some(set) = cluster.get(&path).await? else { continue };
            let is_current = set["metadata"]["annotations"][REVISION] == workload["metadata"]["annotations"][REVISION];
            if !is_current && has_claim(at(&set, "spec.template.spec")) {
                if int(at(&set, "spec.replicas")) > 0 {
                    cluster.patch(&path, &json!({"spec": {"replicas": 0}})).await?;
                }
                stale.push(uid(&set).to_owned());
            }
        }
        stale.extend(own);
    }
    for pod in cluster.list(pods, namespace).await? {
        if is_owned(&pod, &stale) && has_claim(&pod["spec"]) {
            cluster.delete(&pods.path(namespace, name(&pod)), uid(&pod)).await?;
        }
    }
    Ok(())
}
