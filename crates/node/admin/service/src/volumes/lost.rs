//! Findings about claims of which no member has any data, as after the restore of a snapshot on a new machine.

use std::collections::BTreeSet;

use engenho_apimachinery::json::text;
use engenho_survival::LocalVolume;
use engenho_volume_api::{Volume, local_path};
use foundation::finding::Finding;
use serde_json::Value;

const WARNINGS_MAX: usize = 10;

/// Returns the claim of a volume whose every copy is gone, or is on a machine that is no member.
pub(super) fn claim_of_volume(volume: &Volume, members: &BTreeSet<String>) -> Option<String> {
    let is_lost = volume.status.state == "Unavailable"
        && volume.is_populated()
        && !volume.possible_holders().iter().any(|node| members.contains(*node));
    let claim = volume.spec.claim.as_ref().filter(|_| is_lost && !volume.is_kept())?;
    Some(format!("{}/{}", claim.namespace, claim.name))
}

/// Returns the names of the Volumes that these PersistentVolumes refer to. Any other Volume only remembers its last
/// claim, as kept data does after a restore of the cluster, and a claim of that name has other data.
pub(super) fn handles(persistent_volumes: impl Iterator<Item = Value>) -> BTreeSet<String> {
    let handle = |volume: Value| Some(volume["spec"]["csi"]["volumeHandle"].as_str()?.to_owned());
    persistent_volumes.filter_map(handle).collect()
}

/// Returns the claim of a local-path PersistentVolume that is on none of the `hosts`.
pub(super) fn claim_of_directory(volume: &Value, hosts: &BTreeSet<String>) -> Option<String> {
    let local = LocalVolume::of(volume)?;
    let provisioner = text(&volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"]);
    let is_lost = local_path::is_provisioner(provisioner)
        && volume["status"]["phase"] == "Bound"
        && !hosts.iter().any(|host| local.is_on(host));
    let claim = &volume["spec"]["claimRef"];
    is_lost.then(|| format!("{}/{}", text(&claim["namespace"]), text(&claim["name"])))
}

/// Returns the findings about lost claims, which are given as `NAMESPACE/NAME`.
pub(super) fn findings(claims: &BTreeSet<String>) -> Vec<Finding> {
    let lost = |claim: &String| {
        let message = format!("volume {claim} is lost, because no member has its data, and its pods wait");
        let remedy = format!(
            "run `engenho volume restore {claim}` to restore its backup, or delete the claim to start with an empty one; \
             if a disk with its data survives, mount it or join its machine under the old name instead"
        );
        Finding::warning("VolumeLost", message, remedy).about("volume", claim)
    };
    let more = (claims.len() > WARNINGS_MAX).then(|| {
        let message = format!("{} more volumes are lost", claims.len() - WARNINGS_MAX);
        Finding::notice("Omitted", message, "run `engenho volume restore --all`").about_cluster()
    });
    claims.iter().take(WARNINGS_MAX).map(lost).chain(more).collect()
}

#[cfg(test)]
mod tests {
    use engenho_volume_api::TOPOLOGY_KEY;
    use serde_json::{from_value, json};

    use super::*;

    fn names(letters: &str) -> BTreeSet<String> {
        letters.chars().map(String::from).collect()
    }

    #[test]
    fn volume_is_lost_once_every_member_has_denied_its_copy() {
        for (report, members, is_lost) in [
            (json!({}), "a", true),
            (json!({}), "ab", false),
            (json!({"replica": {}}), "a", false),
            (json!({"problem": "its disk is not mounted"}), "a", false),
            (json!(null), "a", false),
            (json!(null), "c", true),
        ] {
            let replicas = json!({"a": {"state": "InSync"}, "b": {"state": "InSync"}});
            let record = json!({"phase": "Recovering", "readyBytes": 1, "replicas": replicas});
            let volume = json!({
                "metadata": {"name": "v"},
                "spec": {"claim": {"namespace": "shop", "name": "db"}, "record": record},
                "status": {"state": "Unavailable", "nodes": {"a": {"report": report}}},
            });
            let claim = claim_of_volume(&from_value(volume).unwrap(), &names(members));
            assert_eq!(claim.as_deref(), is_lost.then_some("shop/db"), "{report} {members}");
        }
    }

    #[test]
    fn persistent_volume_names_its_volume_by_handle() {
        let csi = json!({"metadata": {"name": "a"}, "spec": {"csi": {"volumeHandle": "b"}}});
        let local = json!({"metadata": {"name": "c"}, "spec": {"local": {}}});
        assert_eq!(handles([csi, local].into_iter()), names("b"));
    }

    #[test]
    fn only_a_bound_local_path_volume_without_its_host_is_lost() {
        for (provisioner, phase, hosts, is_lost) in [
            ("engenho.io/local-path", "Bound", "b", true),
            ("engenho.io/local-path", "Bound", "ab", false),
            ("engenho.io/local-path", "Released", "b", false),
            ("", "Bound", "b", false),
        ] {
            let term = json!({"matchExpressions": [{"key": TOPOLOGY_KEY, "operator": "In", "values": ["a"]}]});
            let volume = json!({
                "metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": provisioner}},
                "spec": {"local": {}, "claimRef": {"namespace": "shop", "name": "db"},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
                "status": {"phase": phase},
            });
            let found = findings(&BTreeSet::from_iter(claim_of_directory(&volume, &names(hosts))));
            let is_named = |finding: &Finding| finding.remedy.contains("`engenho volume restore shop/db`");
            assert_eq!(found.iter().any(is_named), is_lost, "{provisioner} {phase} {hosts}");
        }
    }
}
