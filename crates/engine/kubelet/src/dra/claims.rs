//! The ResourceClaims in use on this node: their pods, drivers and prepared devices. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    Container, Pod, PodExtendedResourceClaimStatus, ResourceClaim as ContainerClaim, ResourceHealth, ResourceStatus,
};
use k8s_openapi::api::resource::v1::ResourceClaim;
use serde::{Deserialize, Serialize};

use super::error::DraError;
use super::health::Health;
use super::v1;
use crate::pod_resources_v1::{CdiDevice, ClaimResource, DynamicResource};

/// Stands for all drivers in [`Claims::count_by_driver`].
const ANY_DRIVER: &str = "<any>";
/// Alias of the claim that the scheduler creates for extended resources. No entry of a pod spec can have this name.
const EXTENDED_RESOURCES: &str = "<extended>";

/// Namespace and name of a ResourceClaim.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct ClaimKey {
    pub namespace: String,
    pub name: String,
}

/// An entry of `spec.resourceClaims`, resolved to a ResourceClaim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reference {
    /// The entry's name, which containers refer to.
    alias: String,
    pub key: ClaimKey,
    /// Generated from a template, so the pod must own it.
    is_generated: bool,
}

/// Resolves a pod's claims. Entries for which the controller decided that no claim is needed are left out.
pub(super) fn references(pod: &Pod) -> Result<Vec<Reference>, DraError> {
    let namespace = text(&pod.metadata.namespace);
    let mut references = Vec::new();
    for entry in pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten()) {
        let name = match &entry.resource_claim_name {
            Some(name) => Some(name),
            None => {
                let mut statuses = pod
                    .status
                    .iter()
                    .flat_map(|all| all.resource_claim_statuses.iter().flatten());
                let Some(status) = statuses.find(|status| status.name == entry.name) else {
                    let name = text(&pod.metadata.name);
                    return Err(DraError::NotCreated {
                        namespace: namespace.to_owned(),
                        name: name.to_owned(),
                    });
                };
                status.resource_claim_name.as_ref()
            }
        };
        references.extend(name.map(|name| Reference {
            alias: entry.name.clone(),
            key: ClaimKey {
                namespace: namespace.to_owned(),
                name: name.clone(),
            },
            is_generated: entry.resource_claim_name.is_none(),
        }));
    }
    references.extend(extended_resources(pod).map(|status| Reference {
        alias: EXTENDED_RESOURCES.to_owned(),
        key: ClaimKey {
            namespace: namespace.to_owned(),
            name: status.resource_claim_name.clone(),
        },
        is_generated: false,
    }));
    Ok(references)
}

/// The API server accepts this status only with DRAExtendedResource.
fn extended_resources(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

/// Returns a container's `resources.claims`, and the requests that stand for its extended resources.
pub(super) fn of_container(pod: &Pod, container: &Container) -> Vec<ContainerClaim> {
    let mut wanted = container
        .resources
        .as_ref()
        .and_then(|all| all.claims.clone())
        .unwrap_or_default();
    let mappings = extended_resources(pod)
        .into_iter()
        .flat_map(|status| &status.request_mappings);
    let own = mappings.filter(|mapping| mapping.container_name == container.name);
    wanted.extend(own.map(|mapping| ContainerClaim {
        name: EXTENDED_RESOURCES.to_owned(),
        request: Some(mapping.request_name.clone()),
    }));
    wanted
}

/// A claim that a pod is allowed to use.
#[derive(Debug)]
pub(super) struct ClaimUse {
    pub reference: Reference,
    uid: String,
    pub drivers: BTreeSet<String>,
}

impl ClaimUse {
    /// Checks that a claim is allocated, reserved for the pod and, if generated, owned by it.
    pub(crate) fn check(pod: &Pod, reference: Reference, claim: &ResourceClaim) -> Result<Self, DraError> {
        let ClaimKey { namespace, name } = &reference.key;
        let (pod_name, pod_uid, uid) = (
            text(&pod.metadata.name),
            text(&pod.metadata.uid),
            text(&claim.metadata.uid),
        );
        let mut owners = claim.metadata.owner_references.iter().flatten();
        if reference.is_generated && !owners.any(|owner| owner.controller == Some(true) && owner.uid == pod_uid) {
            return Err(DraError::NotOwner {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
                pod_name: pod_name.to_owned(),
            });
        }
        let mut consumers = claim
            .status
            .iter()
            .flat_map(|status| status.reserved_for.iter().flatten());
        if !consumers.any(|consumer| consumer.uid == pod_uid) {
            return Err(DraError::NotReserved {
                pod_name: pod_name.to_owned(),
                pod_uid: pod_uid.to_owned(),
                name: name.to_owned(),
                uid: uid.to_owned(),
            });
        }
        let Some(allocation) = claim.status.as_ref().and_then(|status| status.allocation.as_ref()) else {
            return Err(DraError::NotAllocated { name: name.to_owned() });
        };
        let results = allocation
            .devices
            .iter()
            .flat_map(|devices| devices.results.iter().flatten());
        Ok(Self {
            reference,
            uid: uid.to_owned(),
            drivers: results.map(|result| result.driver.clone()).collect(),
        })
    }
}

fn text(field: &Option<String>) -> &str {
    field.as_deref().unwrap_or_default()
}

/// A claim for which NodePrepareResources may have been called.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Claim {
    pub key: ClaimKey,
    uid: String,
    /// By pod UID, the names under which that pod lists the claim.
    pods: BTreeMap<String, BTreeSet<String>>,
    /// By driver; `None` until the driver has answered.
    devices: BTreeMap<String, Option<Vec<Device>>>,
    /// The drivers that have prepared the claim. Not checkpointed: a reboot removes CDI files and resets devices.
    #[serde(skip)]
    prepared: BTreeSet<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Device {
    /// Empty if the device serves all requests.
    requests: Vec<String>,
    cdi_ids: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pool: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    share_id: Option<String>,
}

impl Claim {
    fn add_to(&self, batches: &mut Batches) {
        for driver in self.devices.keys().filter(|driver| !self.prepared.contains(*driver)) {
            batches.entry(driver.clone()).or_default().push(v1::Claim {
                namespace: self.key.namespace.clone(),
                uid: self.uid.clone(),
                name: self.key.name.clone(),
            });
        }
    }
}

/// The claims to send in one call, by driver.
pub(super) type Batches = BTreeMap<String, Vec<v1::Claim>>;

/// All claims in use. This is the checkpoint's format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Claims {
    claims: Vec<Claim>,
}

impl Claims {
    pub(crate) fn of_pod<'a>(&'a self, pod: &'a str) -> impl Iterator<Item = &'a Claim> {
        self.claims.iter().filter(move |claim| claim.pods.contains_key(pod))
    }

    pub(crate) fn pods(&self) -> BTreeSet<String> {
        self.claims
            .iter()
            .flat_map(|claim| claim.pods.keys().cloned())
            .collect()
    }

    /// Records that a pod uses these claims, or changes nothing if one has replaced a claim that is still in use.
    pub(crate) fn add_pod(&mut self, pod: &str, uses: Vec<ClaimUse>) -> Result<(), DraError> {
        for new in &uses {
            if let Some(old) = self
                .claims
                .iter()
                .find(|old| old.key == new.reference.key && old.uid != new.uid)
            {
                return Err(DraError::StaleClaim {
                    name: old.key.name.clone(),
                    uid: old.uid.clone(),
                });
            }
        }
        for ClaimUse {
            reference,
            uid,
            drivers,
        } in uses
        {
            let index = self.claims.iter().position(|claim| claim.key == reference.key);
            let index = index.unwrap_or_else(|| {
                self.claims.push(Claim {
                    key: reference.key,
                    uid,
                    pods: BTreeMap::new(),
                    devices: BTreeMap::new(),
                    prepared: BTreeSet::new(),
                });
                self.claims.len() - 1
            });
            let claim = &mut self.claims[index];
            if !claim.pods.contains_key(pod) && !claim.devices.keys().eq(&drivers) {
                // The claim was reallocated while a force-deleted pod still held it.
                claim.prepared.clear();
            }
            for driver in drivers {
                claim.devices.entry(driver).or_default();
            }
            claim.pods.entry(pod.to_owned()).or_default().insert(reference.alias);
        }
        Ok(())
    }

    /// Returns the NodePrepareResources calls that a pod still needs.
    pub(crate) fn to_prepare(&self, pod: &str) -> Batches {
        let mut batches = Batches::new();
        self.of_pod(pod).for_each(|claim| claim.add_to(&mut batches));
        batches
    }

    /// Stores a driver's successful results, which are keyed by claim UID.
    pub(crate) fn set_prepared(
        &mut self,
        driver: &str,
        mut results: BTreeMap<String, v1::NodePrepareResourceResponse>,
    ) {
        for claim in &mut self.claims {
            let Some(result) = results.remove(&claim.uid) else {
                continue;
            };
            let devices = result.devices.into_iter().map(|device| Device {
                requests: device.request_names,
                cdi_ids: device.cdi_device_ids,
                pool: device.pool_name,
                name: device.device_name,
                share_id: device.share_id,
            });
            claim.devices.insert(driver.to_owned(), Some(devices.collect()));
            claim.prepared.insert(driver.to_owned());
        }
    }

    /// Returns whether a pod has claims, and every driver has reported its devices for them.
    pub(crate) fn has_devices(&self, pod: &str) -> bool {
        let mut claims = self.of_pod(pod).peekable();
        claims.peek().is_some() && claims.all(|claim| claim.devices.values().all(Option::is_some))
    }

    /// Returns the devices for one entry of a container's `resources.claims`, with their drivers.
    fn devices<'a>(&'a self, pod: &'a str, wanted: &ContainerClaim) -> Vec<(&'a str, &'a Device)> {
        let request = wanted.request.as_ref().filter(|request| !request.is_empty());
        self.of_pod(pod)
            .filter(|claim| claim.pods[pod].contains(&wanted.name))
            .flat_map(|claim| &claim.devices)
            .flat_map(|(driver, devices)| devices.iter().flatten().map(move |device| (driver.as_str(), device)))
            .filter(|(_, device)| device.requests.is_empty() || request.is_none_or(|one| device.requests.contains(one)))
            .collect()
    }

    /// Returns the status of an entry of `resources.claims`. `health` looks a device up by driver, pool and name.
    pub(crate) fn status(
        &self,
        pod: &str,
        wanted: &ContainerClaim,
        health: impl Fn(&str, &str, &str) -> Health,
    ) -> Option<ResourceStatus> {
        let mut resources: Vec<ResourceHealth> = Vec::new();
        for (driver, device) in self.devices(pod, wanted) {
            let cdi_id = device.cdi_ids.first().cloned();
            let resource_id = cdi_id.unwrap_or_else(|| format!("{driver}/{}/{}", device.pool, device.name));
            if resources.iter().all(|known| known.resource_id != resource_id) {
                let Health { status, message } = health(driver, &device.pool, &device.name);
                resources.push(ResourceHealth {
                    health: Some(status.to_owned()),
                    message,
                    resource_id,
                });
            }
        }
        let name = match text(&wanted.request) {
            "" => format!("claim:{}", wanted.name),
            request => format!("claim:{}/{request}", wanted.name),
        };
        (!resources.is_empty()).then_some(ResourceStatus {
            name,
            resources: Some(resources),
        })
    }

    /// Returns the CDI device IDs for a container's `resources.claims`, without duplicates.
    pub(crate) fn cdi_devices(&self, pod: &str, wanted: &[ContainerClaim]) -> Vec<String> {
        let mut ids = Vec::new();
        for (_, device) in wanted.iter().flat_map(|one| self.devices(pod, one)) {
            for id in &device.cdi_ids {
                if !ids.contains(id) {
                    ids.push(id.clone());
                }
            }
        }
        ids
    }

    /// Returns the claims that a container references, with their devices, for the pod resources API.
    pub(crate) fn resources(&self, pod: &str, wanted: &[ContainerClaim]) -> Vec<DynamicResource> {
        let is_wanted = |claim: &&Claim| wanted.iter().any(|one| claim.pods[pod].contains(&one.name));
        let resource = |driver: &String, device: &Device| ClaimResource {
            cdi_devices: device.cdi_ids.iter().cloned().map(|name| CdiDevice { name }).collect(),
            driver_name: driver.clone(),
            pool_name: device.pool.clone(),
            device_name: device.name.clone(),
            share_id: device.share_id.clone(),
        };
        let of_claim = |claim: &Claim| DynamicResource {
            claim_name: claim.key.name.clone(),
            claim_namespace: claim.key.namespace.clone(),
            claim_resources: (claim.devices.iter())
                .flat_map(|(driver, devices)| devices.iter().flatten().map(|device| resource(driver, device)))
                .collect(),
        };
        self.of_pod(pod).filter(is_wanted).map(of_claim).collect()
    }

    /// Returns the NodeUnprepareResources calls for the claims that only this pod uses. They count as unprepared from
    /// now on, since even a failed call may have undone some of the work.
    pub(crate) fn begin_unprepare(&mut self, pod: &str) -> Batches {
        let mut batches = Batches::new();
        for claim in self.claims.iter_mut().filter(|claim| claim.pods.keys().eq([pod])) {
            claim.prepared.clear();
            claim.add_to(&mut batches);
        }
        batches
    }

    /// Forgets a pod, and the claims that no other pod uses.
    pub(crate) fn remove_pod(&mut self, pod: &str) {
        self.claims.retain_mut(|claim| {
            claim.pods.remove(pod);
            !claim.pods.is_empty()
        });
    }

    /// Counts the claims of each driver, and all claims under `<any>`.
    pub(crate) fn count_by_driver(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::from([(ANY_DRIVER.to_owned(), self.claims.len())]);
        for driver in self.claims.iter().flat_map(|claim| claim.devices.keys()) {
            *counts.entry(driver.clone()).or_default() += 1;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(statuses: Value) -> Pod {
        let entries =
            json!([{"name": "a", "resourceClaimName": "shared"}, {"name": "b", "resourceClaimTemplateName": "t"}]);
        serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "uid": "p1"},
            "spec": {"containers": [], "resourceClaims": entries},
            "status": {"resourceClaimStatuses": statuses},
        }))
        .unwrap()
    }

    fn claim_use(name: &str, uid: &str, drivers: &[&str]) -> ClaimUse {
        let key = ClaimKey {
            namespace: "ns".to_owned(),
            name: name.to_owned(),
        };
        ClaimUse {
            reference: Reference {
                alias: name.to_owned(),
                key,
                is_generated: false,
            },
            uid: uid.to_owned(),
            drivers: strings(drivers).into_iter().collect(),
        }
    }

    fn strings(texts: &[&str]) -> Vec<String> {
        texts.iter().map(ToString::to_string).collect()
    }

    fn prepare(claims: &mut Claims, driver: &str, uid: &str, devices: &[(&[&str], &str)]) {
        let devices = devices.iter().map(|(requests, id)| v1::Device {
            request_names: strings(requests),
            cdi_device_ids: strings(&[*id]),
            ..Default::default()
        });
        let result = v1::NodePrepareResourceResponse {
            devices: devices.collect(),
            error: String::new(),
        };
        claims.set_prepared(driver, [(uid.to_owned(), result)].into());
    }

    fn calls(batches: Batches) -> Vec<String> {
        let uids = |batch: Vec<v1::Claim>| batch.into_iter().map(|claim| claim.uid).collect::<Vec<_>>().join(",");
        batches
            .into_iter()
            .map(|(driver, batch)| format!("{driver}:{}", uids(batch)))
            .collect()
    }

    #[test]
    fn generated_claims_are_resolved_through_the_pod_status() {
        let names = |statuses| {
            references(&pod(statuses))
                .map_err(|error| error.to_string())
                .map(|all| all.into_iter().map(|one| one.key.name).collect())
        };
        assert_eq!(
            names(json!([{"name": "b", "resourceClaimName": "p-b"}])),
            Ok(strings(&["shared", "p-b"]))
        );
        assert_eq!(names(json!([{"name": "b"}])), Ok(strings(&["shared"])));
        assert_eq!(
            names(json!([])),
            Err("pod \"ns/p\": ResourceClaim not created yet".to_owned())
        );
    }

    #[test]
    fn claim_must_be_owned_reserved_and_allocated() {
        let pod = pod(json!([{"name": "b", "resourceClaimName": "p-b"}]));
        let check = |claim: &Value| {
            let claim = serde_json::from_value(claim.clone()).unwrap();
            ClaimUse::check(&pod, references(&pod).unwrap().remove(1), &claim)
        };
        let mut claim = json!({"metadata": {"uid": "c1"}, "spec": {}, "status": {}});
        assert!(check(&claim).unwrap_err().to_string().ends_with("(pod is not owner)"));
        claim["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p1", "controller": true}]);
        claim["status"]["reservedFor"] = json!([{"resource": "pods", "name": "p", "uid": "p0"}]);
        assert_eq!(
            check(&claim).unwrap_err().to_string(),
            "pod p (p1) is not allowed to use ResourceClaim p-b (c1)"
        );
        claim["status"]["reservedFor"][0]["uid"] = json!("p1");
        assert_eq!(
            check(&claim).unwrap_err().to_string(),
            "ResourceClaim p-b: not allocated"
        );
        claim["status"]["allocation"] =
            json!({"devices": {"results": [{"driver": "gpu", "pool": "n", "device": "d", "request": "r"}]}});
        assert!(check(&claim).unwrap().drivers.iter().eq(["gpu"]));
    }

    #[test]
    fn shared_claim_is_prepared_once_and_unprepared_by_its_last_pod() {
        let mut claims = Claims::default();
        let both = vec![claim_use("a", "c1", &["gpu", "nic"]), claim_use("b", "c2", &["gpu"])];
        claims.add_pod("p1", both).unwrap();
        assert_eq!(calls(claims.to_prepare("p1")), ["gpu:c1,c2", "nic:c1"]);
        prepare(&mut claims, "gpu", "c1", &[]);
        assert_eq!(calls(claims.to_prepare("p1")), ["gpu:c2", "nic:c1"]);
        prepare(&mut claims, "nic", "c1", &[]);
        claims
            .add_pod("p2", vec![claim_use("a", "c1", &["gpu", "nic"])])
            .unwrap();
        assert!(claims.to_prepare("p2").is_empty());
        assert!(claims.has_devices("p2") && !claims.has_devices("p1") && !claims.has_devices("p3"));
        assert!(claims.count_by_driver().into_values().eq([2, 2, 1]));

        assert_eq!(calls(claims.begin_unprepare("p1")), ["gpu:c2"]);
        claims.remove_pod("p1");
        assert_eq!(calls(claims.begin_unprepare("p2")), ["gpu:c1", "nic:c1"]);
        // The calls may fail halfway, so the next user of the claim prepares it again.
        assert_eq!(calls(claims.to_prepare("p2")), ["gpu:c1", "nic:c1"]);
        claims.remove_pod("p2");
        assert!(claims.pods().is_empty());
    }

    #[test]
    fn recreated_claim_waits_for_the_old_one() {
        let mut claims = Claims::default();
        claims.add_pod("p1", vec![claim_use("a", "c1", &["gpu"])]).unwrap();
        let new = || vec![claim_use("b", "c3", &["gpu"]), claim_use("a", "c2", &["gpu"])];
        let error = claims.add_pod("p2", new()).unwrap_err().to_string();
        assert!(error.starts_with("old ResourceClaim with same name a and different UID c1 still exists"));
        assert_eq!(claims.of_pod("p2").count(), 0);
        claims.remove_pod("p1");
        claims.add_pod("p2", new()).unwrap();
    }

    #[test]
    fn containers_get_the_devices_of_their_requests_after_a_restart() {
        let mut claims = Claims::default();
        claims.add_pod("p1", vec![claim_use("a", "c1", &["gpu"])]).unwrap();
        prepare(
            &mut claims,
            "gpu",
            "c1",
            &[(&["r0"], "x=0"), (&["r1"], "x=1"), (&[], "x=all")],
        );
        let claims: Claims = serde_json::from_value(serde_json::to_value(&claims).unwrap()).unwrap();
        let ids = |wanted: Value| claims.cdi_devices("p1", &serde_json::from_value::<Vec<_>>(wanted).unwrap());
        assert_eq!(ids(json!([{"name": "a"}])), ["x=0", "x=1", "x=all"]);
        assert_eq!(ids(json!([{"name": "a", "request": "r1"}])), ["x=1", "x=all"]);
        assert_eq!(
            ids(json!([{"name": "a", "request": "r1"}, {"name": "a"}])),
            ["x=1", "x=all", "x=0"]
        );
        assert!(ids(json!([{"name": "other"}])).is_empty());
        assert_eq!(calls(claims.to_prepare("p1")), ["gpu:c1"]);
    }

    #[test]
    fn extended_resources_get_the_devices_of_their_mapped_requests() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "status": {"extendedResourceClaimStatus": {
            "resourceClaimName": "e",
            "requestMappings": [{"containerName": "main", "resourceName": "example.com/gpu", "requestName": "r1"}],
        }}}))
        .unwrap();
        let mut extended = claim_use("e", "c1", &["gpu"]);
        extended.reference = references(&pod).unwrap().remove(0);
        assert_eq!(extended.reference.key.name, "e");
        let mut claims = Claims::default();
        claims.add_pod("p1", vec![extended]).unwrap();
        prepare(&mut claims, "gpu", "c1", &[(&["r0"], "x=0"), (&["r1"], "x=1")]);
        let ids = |name: &str| {
            let container = Container {
                name: name.to_owned(),
                ..Container::default()
            };
            claims.cdi_devices("p1", &of_container(&pod, &container))
        };
        assert_eq!(ids("main"), ["x=1"]);
        assert!(ids("other").is_empty());
    }

    #[test]
    fn shares_of_a_device_keep_their_ids_and_have_one_health() {
        let mut claims = Claims::default();
        claims.add_pod("p1", vec![claim_use("a", "c1", &["gpu"])]).unwrap();
        let shares = ["s0", "s1"].map(|id| v1::Device {
            pool_name: "p".to_owned(),
            device_name: "d".to_owned(),
            share_id: Some(id.to_owned()),
            ..Default::default()
        });
        let result = v1::NodePrepareResourceResponse {
            devices: shares.into(),
            error: String::new(),
        };
        claims.set_prepared("gpu", [("c1".to_owned(), result)].into());
        let wanted = ContainerClaim {
            name: "a".to_owned(),
            request: Some("r".to_owned()),
        };
        let status = claims.status("p1", &wanted, |_, _, _| Health::UNKNOWN);
        let expected = json!({"name": "claim:a/r", "resources": [{"resourceID": "gpu/p/d", "health": "Unknown"}]});
        assert_eq!(json!(status), expected);
        let listed = claims.resources("p1", &[wanted]);
        assert_eq!(listed[0].claim_resources[1].share_id.as_deref(), Some("s1"));
    }
}
