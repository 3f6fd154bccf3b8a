//! The expectations of a drill: the workloads that were ready in a recovery point, and its claims and images. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use engenho_content::Reference;
use engenho_pods::drill::{claims_of, host_access};
use engenho_points::{Content, Point};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, PodCondition};
use serde::Serialize;

/// The memory of the member itself, and that of a pod which requests less.
const MEMBER_MEMORY_BYTES: u64 = 256 << 20;
const POD_MEMORY_BYTES_MIN: u64 = 32 << 20;
/// The disk space for the Raft log's reserve, logs and writable layers.
const MEMBER_DISK_BYTES: u64 = 1 << 30;
/// An image and the state are kept as they were transferred, and unpacked.
const UNPACKING_FACTOR: u64 = 4;

/// The objects of a point that decide what it should bring back.
#[derive(Default)]
pub(crate) struct Objects {
    pods: Vec<Pod>,
    /// The name of the volume of each bound claim, by `NAMESPACE/NAME`.
    bindings: BTreeMap<String, String>,
    volumes: BTreeMap<String, PersistentVolume>,
}

impl Objects {
    pub(crate) const RESOURCES: [&str; 3] = ["pods", "persistentvolumeclaims", "persistentvolumes"];

    /// Adds an object of one of the [`Self::RESOURCES`].
    pub(crate) fn add(&mut self, resource: &str, json: &[u8]) -> serde_json::Result<()> {
        match resource {
            "pods" => self.pods.extend(Some(serde_json::from_slice(json)?).filter(is_ready)),
            "persistentvolumeclaims" => {
                let claim: PersistentVolumeClaim = serde_json::from_slice(json)?;
                let [namespace, name] = [claim.metadata.namespace, claim.metadata.name].map(Option::unwrap_or_default);
                let volume = claim.spec.and_then(|spec| spec.volume_name);
                self.bindings
                    .extend(volume.map(|volume| (format!("{namespace}/{name}"), volume)));
            }
            _ => {
                let volume: PersistentVolume = serde_json::from_slice(json)?;
                self.volumes
                    .insert(volume.metadata.name.clone().unwrap_or_default(), volume);
            }
        }
        Ok(())
    }
}

pub(crate) fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|it| it.type_ == kind)
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none() && condition(pod, "Ready").is_some_and(|it| it.status == "True")
}

pub(crate) fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

/// A workload, a claim or an image.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Subject {
    pub kind: String,
    /// `NAMESPACE/NAME`, or the name of an image.
    pub name: String,
}

pub(crate) const CLAIM: &str = "Claim";
pub(crate) const IMAGE: &str = "Image";

impl Subject {
    /// Returns the workload of a pod: its controller, or the pod itself. A restore holds Jobs back, and a static pod
    /// belongs to its machine, so their pods have none.
    pub(crate) fn of(pod: &Pod) -> Option<Self> {
        let metadata = &pod.metadata;
        let mut owners = metadata.owner_references.iter().flatten();
        let owner = owners.find(|owner| owner.controller == Some(true));
        let hash = metadata
            .labels
            .as_ref()
            .and_then(|labels| labels.get("pod-template-hash"));
        let (kind, name) = match owner.map(|owner| (owner.kind.as_str(), owner.name.as_str())) {
            None => ("Pod", metadata.name.as_deref()?),
            Some(("Job" | "Node", _)) => return None,
            Some(("ReplicaSet", name)) => match hash.and_then(|hash| name.strip_suffix(&format!("-{hash}"))) {
                Some(deployment) => ("Deployment", deployment),
                None => ("ReplicaSet", name),
            },
            Some(other) => other,
        };
        Some(Self {
            kind: kind.to_owned(),
            name: format!("{}/{name}", metadata.namespace.as_ref()?),
        })
    }

    pub(crate) fn is_workload(&self) -> bool {
        self.kind != CLAIM && self.kind != IMAGE
    }
}

/// The result for one subject, from the best to the worst.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "result", rename_all_fields = "camelCase")]
pub(crate) enum Outcome {
    Ready { after_ms: u64, detail: String },
    NotProvable { detail: String },
    Failed { detail: String },
}

/// A subject of a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Expected {
    #[serde(flatten)]
    pub subject: Subject,
    /// Number of pods that must become ready.
    pub pods: usize,
    /// The size and the time of its backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
    /// The outcome, if it is certain before the start.
    #[serde(flatten)]
    pub known: Option<Outcome>,
}

/// The subjects of a drill, and the resources that it needs.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// The ID and the time of the recovery point.
    pub(crate) point: String,
    pub(crate) point_time_ms: u64,
    /// The member that saved the point, as which the drill runs.
    pub member: String,
    pub(crate) items: Vec<Expected>,
    /// The sizes of the images that come from this machine's store, by name.
    pub(crate) pulled_images: BTreeMap<String, u64>,
    pub(crate) memory_bytes: u64,
    pub(crate) disk_bytes: u64,
}

fn images_of(pod: &Pod) -> impl Iterator<Item = &String> {
    pod.spec.iter().flat_map(|spec| {
        let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let volumes = spec.volumes.iter().flatten();
        let mounted = volumes.filter_map(|volume| volume.image.as_ref()?.reference.as_ref());
        containers
            .filter_map(|container| container.image.as_ref())
            .chain(mounted)
    })
}

fn not_provable(detail: String) -> Outcome {
    Outcome::NotProvable { detail }
}

/// Returns the outcome of whatever needs a part that the point does not have.
fn lack(part: &str, content: &Content) -> Option<Outcome> {
    match content {
        Content::Stored(_) => None,
        Content::Excluded(reason) => Some(not_provable(format!("the point leaves out {part}: {reason}"))),
        Content::Missing(reason) => Some(Outcome::Failed {
            detail: format!("the point lacks {part}: {reason}"),
        }),
    }
}

fn part(kind: &str, name: String, content: &Content) -> Expected {
    Expected {
        subject: Subject {
            kind: kind.to_owned(),
            name,
        },
        pods: 0,
        bytes: content.stored().map(|stored| stored.bytes),
        time_ms: content.stored().map(|stored| stored.time_ms),
        known: lack("its data", content),
    }
}

struct Planner<'a> {
    point: &'a Point,
    objects: &'a Objects,
    pulled: &'a dyn Fn(&str) -> Option<u64>,
}

impl Planner<'_> {
    fn image_in_point(&self, name: &str) -> Option<&Content> {
        let full = name.parse::<Reference>().map(|it| it.to_string()).unwrap_or_default();
        let mut images = self.point.images.iter();
        let found = images.find(|image| image.id == name || image.references.contains(&full));
        found.map(|image| &image.content)
    }

    /// Returns the outcome of a pod that cannot become ready in a drill.
    fn obstacle(&self, pod: &Pod) -> Option<Outcome> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let claims = BTreeSet::from_iter(claims_of(pod).map(|name| format!("{namespace}/{name}")));
        let objects = self.objects;
        let volumes = claims
            .iter()
            .filter_map(|claim| objects.volumes.get(objects.bindings.get(claim)?));
        if let Some(feature) = host_access(pod, volumes) {
            return Some(not_provable(format!("not run, because it uses {feature}")));
        }
        let parts = self
            .point
            .claims
            .iter()
            .filter(|it| claims.contains(&it.claim.to_string()));
        let data = parts.filter_map(|it| lack(&format!("claim {}", it.claim), &it.content));
        let images = images_of(pod).filter_map(|name| match self.image_in_point(name) {
            Some(content) => lack(&format!("image {name}"), content),
            None if (self.pulled)(name).is_some() => None,
            None => Some(not_provable(format!(
                "this machine lacks its image: run `engenho image pull {name}`"
            ))),
        });
        data.chain(images).max()
    }
}

impl Plan {
    /// `pulled` returns the size of an image that this machine has from a registry.
    pub(crate) fn new(
        point: &Point,
        objects: &Objects,
        pulled: &dyn Fn(&str) -> Option<u64>,
        state_bytes: u64,
    ) -> Self {
        let planner = Planner { point, objects, pulled };
        let mut workloads = BTreeMap::<Subject, Vec<&Pod>>::new();
        for pod in &objects.pods {
            if let Some(subject) = Subject::of(pod) {
                workloads.entry(subject).or_default().push(pod);
            }
        }
        let member = point.state.member.clone();
        let mut items = Vec::new();
        let mut pulled_images = BTreeMap::new();
        let mut memory_bytes = MEMBER_MEMORY_BYTES + state_bytes.saturating_mul(UNPACKING_FACTOR);
        for (subject, mut pods) in workloads {
            if subject.kind == "DaemonSet" {
                pods.retain(|pod| node_of(pod) == Some(&member));
            }
            let elsewhere = pods
                .is_empty()
                .then(|| not_provable(format!("it did not run on {member}")));
            let known = pods.iter().filter_map(|pod| planner.obstacle(pod)).max().or(elsewhere);
            for pod in pods.iter().filter(|_| known.is_none()) {
                let requested = engenho_podspec::requests(pod).get("memory").map_or(0, |it| it.value());
                let bytes = u64::try_from(requested).unwrap_or(0).max(POD_MEMORY_BYTES_MIN);
                memory_bytes = memory_bytes.saturating_add(bytes);
                let names = images_of(pod).filter(|name| planner.image_in_point(name).is_none());
                pulled_images.extend(names.filter_map(|name| Some((name.clone(), pulled(name)?))));
            }
            items.push(Expected {
                subject,
                pods: pods.len(),
                bytes: None,
                time_ms: None,
                known,
            });
        }
        items.extend(
            point
                .claims
                .iter()
                .map(|it| part(CLAIM, it.claim.to_string(), &it.content)),
        );
        items.extend(
            point
                .images
                .iter()
                .map(|it| part(IMAGE, it.name().to_owned(), &it.content)),
        );
        let bytes_of = |kind: &str| -> u64 {
            let parts = items.iter().filter(|item| item.subject.kind == kind);
            parts.filter_map(|item| item.bytes).sum()
        };
        let packed = state_bytes + bytes_of(IMAGE) + pulled_images.values().sum::<u64>();
        Self {
            point: point.id.clone(),
            point_time_ms: point.time_ms(),
            member,
            disk_bytes: MEMBER_DISK_BYTES + bytes_of(CLAIM) + packed.saturating_mul(UNPACKING_FACTOR),
            memory_bytes,
            items,
            pulled_images,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::{plan, pod};

    #[test]
    fn ready_pods_are_grouped_by_workload() {
        let mut unready = pod("StatefulSet", "db", json!({}));
        unready["status"]["conditions"][0]["status"] = "False".into();
        let pods = [
            pod("ReplicaSet", "web-abc", json!({})),
            pod("ReplicaSet", "web-abc", json!({"nodeName": "m2"})),
            pod("DaemonSet", "agent", json!({})),
            pod("DaemonSet", "agent", json!({"nodeName": "m2"})),
            pod("Job", "migrate", json!({})),
            unready,
        ];
        let plan = plan(&pods);
        let workloads = plan.items.iter().filter(|item| item.subject.is_workload());
        let found = Vec::from_iter(workloads.map(|it| (&*it.subject.kind, &*it.subject.name, it.pods)));
        assert_eq!(found, [("DaemonSet", "shop/agent", 1), ("Deployment", "shop/web", 2)]);
        assert_eq!(Vec::from_iter(plan.pulled_images.keys()), ["nginx"]);
    }

    #[test]
    fn only_a_lack_of_the_point_is_a_failure() {
        let claim = |name: &str| json!({"volumes": [{"name": "a", "persistentVolumeClaim": {"claimName": name}}]});
        let known = |kind, spec| {
            let plan = plan(&[pod(kind, "a", spec)]);
            serde_json::to_value(&plan.items[0]).unwrap()["result"].clone()
        };
        assert!(known("StatefulSet", claim("data")).is_null());
        assert_eq!(known("StatefulSet", claim("logs")), "Failed");
        for (kind, spec) in [
            ("StatefulSet", claim("cache")),
            ("StatefulSet", json!({"hostPID": true})),
            ("StatefulSet", json!({"containers": [{"name": "a", "image": "absent"}]})),
            ("DaemonSet", json!({"nodeName": "m2"})),
        ] {
            assert_eq!(known(kind, spec.clone()), "NotProvable", "{spec}");
        }
    }
}
