//! The record of the source's behaviour. It is a ConfigMap, so members of any version keep it and serve it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow};
use engenho_apimachinery::json::text;
use engenho_client::Payload;
use engenho_import_target::BASELINE;
use foundation::versioned::Format;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::answer::Answer;
use crate::destination::Destination;
use crate::inventory::{Need, Readiness, is_of_operator};

pub(super) const FORMAT: Format = Format { version: 1 };
const KEY: &str = "baseline.json";
/// Leaves room in a ConfigMap for the additions of the finish.
const BYTES_MAX: usize = 900_000;
const WRITE_TIMEOUT: Duration = Duration::from_secs(70);

/// An address or name that an object reports, with a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Endpoint(pub String, pub u16);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Probe {
    /// A GET. Without a host, it names the address.
    Http {
        is_tls: bool,
        host: String,
        path: String,
    },
    Tcp,
    Dns,
    /// No probe, for this reason.
    None(String),
}

/// One URL of a route, or one port of a load balancer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Check {
    pub object: String,
    pub target: String,
    pub probe: Probe,
    pub endpoints: BTreeSet<Endpoint>,
    /// The Services that a request passes and that have no ready endpoint.
    pub idle: BTreeSet<String>,
    /// The answer of each address, or `None` if it was beyond the limits of the probes.
    pub answers: BTreeMap<SocketAddr, Option<Answer>>,
    /// The addresses that no longer gave their recorded answer at the finish.
    pub released: BTreeSet<SocketAddr>,
}

impl Check {
    pub(crate) fn new(object: String, target: String, probe: Probe) -> Self {
        Self {
            object,
            target,
            probe,
            endpoints: BTreeSet::new(),
            idle: BTreeSet::new(),
            answers: BTreeMap::new(),
            released: BTreeSet::new(),
        }
    }

    pub(crate) fn key(&self) -> (&str, &str) {
        (&self.object, &self.target)
    }

    pub(crate) fn name(&self) -> String {
        format!("{} {}", self.object, self.target)
    }

    pub(crate) fn shown_endpoints(&self) -> String {
        let shown = self
            .endpoints
            .iter()
            .map(|Endpoint(host, port)| match host.contains(':') {
                true => format!("[{host}]:{port}"),
                false => format!("{host}:{port}"),
            });
        match self.endpoints.is_empty() {
            true => "none".to_owned(),
            false => Vec::from_iter(shown).join(", "),
        }
    }

    pub(crate) fn best(&self) -> Option<&Answer> {
        self.answers.values().flatten().max_by_key(|answer| answer.rank())
    }

    /// Returns whether a stop of workloads or machines can have led from an earlier result to this one.
    fn is_worse_than(&self, earlier: &Self) -> bool {
        let rank = |answer: Option<&Answer>| answer.map(Answer::rank);
        let has_sunk = |(address, old): (&SocketAddr, &Option<Answer>)| match self.answers.get(address) {
            Some(new) => rank(new.as_ref()) < rank(old.as_ref()),
            None => old.as_ref().is_some_and(Answer::is_response),
        };
        // An address that has moved is no stop.
        let has_moved = !self.endpoints.is_subset(&earlier.endpoints);
        rank(self.best()) < rank(earlier.best()) || !has_moved && earlier.answers.iter().any(has_sunk)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Baseline {
    /// The uid of the source's namespace `kube-system`.
    pub source: String,
    /// The time of the latest pass.
    pub recorded_at: String,
    pub checks: Vec<Check>,
    pub workloads: BTreeMap<String, Readiness>,
    /// Includes the images of operators' pods, which no object of the new cluster names before the finish.
    pub images: BTreeMap<String, Need>,
    /// The number of entries that did not fit.
    pub omitted: usize,
    /// True if the finish probed from a member's machine, which does not see the load balancers as other machines do.
    pub is_released_on_member: bool,
}

impl Baseline {
    /// Takes those entries of an earlier record that are better than this one's, and returns their names.
    pub(crate) fn keep_better(&mut self, earlier: Self) -> Vec<String> {
        let mut kept = Vec::new();
        for mut old in earlier.checks {
            old.released.clear();
            let has_object = self.checks.iter().any(|new| new.object == old.object);
            let is_unserved = |new: &Check| new.object == old.object && matches!(new.probe, Probe::None(_));
            // A route's targets can vanish with its controller.
            let has_lost_controller = has_object
                && self
                    .checks
                    .iter()
                    .filter(|new| new.object == old.object)
                    .all(is_unserved);
            match self.checks.iter_mut().find(|new| new.key() == old.key()) {
                Some(new) if new.is_worse_than(&old) => {
                    kept.push(old.name());
                    *new = old;
                }
                None if has_lost_controller && old.best().is_some_and(Answer::is_response) => {
                    kept.push(old.name());
                    self.checks.push(old);
                }
                _ => {}
            }
        }
        for (name, old) in earlier.workloads {
            let is_stopped = match self.workloads.get(&name) {
                Some(new) => new.ready < old.ready && (new.ready == 0 || new.ready < new.desired),
                None => old.ready > 0 && is_of_operator(&name),
            };
            if is_stopped {
                self.workloads.insert(name.clone(), old);
                kept.push(name);
            }
        }
        for (image, need) in earlier.images {
            if need.workloads.iter().any(|workload| kept.contains(workload)) {
                self.images.entry(image).or_default().merge(&need);
            }
        }
        kept
    }

    /// Drops and counts entries until the record fits into its ConfigMap.
    pub(crate) fn fit(&mut self) {
        fn bytes(part: &impl Serialize) -> usize {
            serde_json::to_vec(part).map_or(0, |json| json.len())
        }
        while bytes(self) > BYTES_MAX {
            let sizes = [bytes(&self.checks), bytes(&self.workloads), bytes(&self.images)];
            let largest = sizes.into_iter().max();
            let count = [self.checks.len(), self.workloads.len(), self.images.len()];
            let part = sizes.iter().position(|size| Some(*size) == largest).unwrap_or_default();
            for _ in 0..=count[part] / 20 {
                match part {
                    0 => drop(self.checks.pop()),
                    1 => drop(self.workloads.pop_last()),
                    _ => drop(self.images.pop_last()),
                }
                self.omitted += 1;
            }
        }
    }

    fn path() -> String {
        format!("/api/v1/namespaces/kube-system/configmaps/{BASELINE}")
    }

    /// Reads the record of a source, if the target has one.
    pub(crate) async fn read(target: &Destination, source: &str) -> anyhow::Result<Option<Self>> {
        let Some(stored) = target.reader.optional(&Self::path()).await? else {
            return Ok(None);
        };
        let decoded = FORMAT.decode(Path::new(KEY), text(&stored["data"][KEY]).as_bytes());
        let baseline: Self = decoded.map_err(|_| {
            anyhow!(
                "the ConfigMap kube-system/{BASELINE} is damaged, or from a later version: use the version of engenho \
                 that made the import, or record again with `engenho import --replace-record`"
            )
        })?;
        Ok(Some(baseline).filter(|baseline| baseline.source == source))
    }

    pub(crate) async fn write(&self, target: &Destination) -> anyhow::Result<()> {
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": BASELINE, "namespace": "kube-system"},
            "data": {KEY: String::from_utf8(FORMAT.encode(self)?)?},
        });
        let client = &target.member.client;
        let path = format!("{}?fieldManager=engenho-import&force=true", Self::path());
        let sent = client.request(http::Method::PATCH, &path, Some(Payload::Apply(object.to_string())));
        let sent = async { anyhow::Ok(tokio::time::timeout(WRITE_TIMEOUT, sent).await??) };
        let stored = sent.await.map(drop);
        stored.with_context(|| format!("failed to write the ConfigMap kube-system/{BASELINE}"))
    }
}
