//! Workloads that the user has stopped in the source for the cut-over. A later pass must not import them as stopped.

use std::collections::HashMap;

use engenho_import_plan::{Finding, Reason, Report, Resource, Severity};
use serde_json::Value;

use crate::reader::Reader;

const KEPT_RUNNING: Reason = Reason {
    code: "kept-running",
    text: "it was stopped in the source after an earlier pass, and keeps that pass's setting",
};

/// The imported workloads that will run, by uid.
#[derive(Default)]
pub(crate) struct Running(HashMap<String, Earlier>);

struct Earlier {
    /// The value of the [`switch`].
    setting: Value,
    /// A StatefulSet's current and update revisions. Scaling it to 0 completes a rollout that a partition held back.
    revisions: [Value; 2],
}

/// Returns the field of `spec` and the value that stop a workload.
fn switch(resource: &Resource) -> Option<(&'static str, Value)> {
    match (resource.group.as_str(), resource.kind.as_str()) {
        ("apps", "Deployment" | "StatefulSet" | "ReplicaSet") | ("", "ReplicationController") => {
            Some(("replicas", 0.into()))
        }
        ("batch", "CronJob" | "Job") => Some(("suspend", true.into())),
        _ => None,
    }
}

impl Running {
    pub(crate) async fn read(target: &Reader, resources: &[Resource]) -> anyhow::Result<Self> {
        let mut running = Self::default();
        for resource in resources.iter().filter(|resource| switch(resource).is_some()) {
            let mut list = target.list(resource, None);
            while let Some(object) = list.next().await? {
                running.observe(resource, &object);
            }
        }
        Ok(running)
    }

    fn observe(&mut self, resource: &Resource, object: &Value) {
        if let Some(uid) = object["metadata"]["uid"].as_str()
            && let Some((field, stopped)) = switch(resource)
            && object["spec"][field] != stopped
            && !is_revision(resource, object)
        {
            let revisions = ["currentRevision", "updateRevision"].map(|field| object["status"][field].clone());
            self.0.insert(
                uid.to_owned(),
                Earlier {
                    setting: object["spec"][field].clone(),
                    revisions,
                },
            );
        }
    }

    /// Undoes the stop of a workload. Returns the reason if it has changed the object.
    pub(crate) fn restore(&self, resource: &Resource, object: &mut Value, report: &mut Report) -> Option<Reason> {
        let (field, _) = switch(resource).filter(|(field, stopped)| object["spec"][field] == *stopped)?;
        let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
        let shown = format!("{} {}/{}", resource.kind, text("namespace"), text("name"));
        let Some(earlier) = self.0.get(text("uid")) else {
            if !is_revision(resource, object) {
                let problem = "workloads that are scaled to 0 or suspended stay so";
                let remedy = "if you stopped one for the switch-over, start it in the new cluster";
                report.add_for(Finding::new(Severity::Note, "stopped", problem, remedy), &shown);
            }
            return None;
        };
        let finding = Finding::new(
            Severity::Note,
            KEPT_RUNNING.code,
            "workloads that were scaled to 0 or suspended since an earlier pass will run here",
            "to keep one stopped, also scale or suspend it in the new cluster before `engenho import finish`",
        );
        report.add_for(finding, &shown);
        object["spec"][field] = earlier.setting.clone();
        let [current, update] = &earlier.revisions;
        let partition = object["spec"]["updateStrategy"]["rollingUpdate"]["partition"].as_u64();
        if partition > Some(0) && update.is_string() && object["status"]["updateRevision"] == *update {
            object["status"]["currentRevision"] = current.clone();
        }
        Some(KEPT_RUNNING)
    }
}

/// Returns whether an object is a ReplicaSet that its owner scales.
fn is_revision(resource: &Resource, object: &Value) -> bool {
    resource.kind == "ReplicaSet" && object["metadata"]["ownerReferences"][0].is_object()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the object that a pass imports, and the codes of its findings.
    fn pass(kind: &str, mut earlier: Value, mut now: Value) -> (Value, String) {
        let (group, kind) = kind.split_once('/').unwrap();
        let resource = Resource {
            group: group.into(),
            version: "v1".into(),
            plural: String::new(),
            kind: kind.into(),
            namespaced: true,
        };
        earlier["metadata"]["uid"] = "u".into();
        now["metadata"] = earlier["metadata"].clone();
        let (mut running, mut report) = (Running::default(), Report::default());
        running.observe(&resource, &earlier);
        running.restore(&resource, &mut now, &mut report);
        (now, report.findings().map(|finding| finding.code.as_str()).collect())
    }

    #[test]
    fn only_a_stop_between_passes_is_undone() {
        let scaled = [3, 0].map(|replicas| json!({"spec": {"replicas": replicas}}));
        let suspended = [false, true].map(|suspend| json!({"spec": {"suspend": suspend}}));
        for (kind, [on, off]) in [
            ("apps/ReplicaSet", &scaled),
            ("/ReplicationController", &scaled),
            ("batch/Job", &suspended),
        ] {
            for (earlier, code) in [(on, "kept-running"), (off, "stopped")] {
                let (object, codes) = pass(kind, earlier.clone(), off.clone());
                assert_eq!((&object["spec"], &*codes), (&earlier["spec"], code));
            }
        }
        let owned = json!({"metadata": {"ownerReferences": [{}]}, "spec": {"replicas": 3}});
        let (object, codes) = pass("apps/ReplicaSet", owned, scaled[1].clone());
        assert_eq!((&object["spec"], &*codes), (&scaled[1]["spec"], ""));
    }

    #[test]
    fn scaling_to_zero_does_not_complete_a_partitioned_rollout() {
        for (partition, update, expected) in [(1, "b", "a"), (0, "b", "b"), (1, "c", "c")] {
            let set = |replicas: u8, current: &str, update: &str| {
                json!({
                    "spec": {"replicas": replicas, "updateStrategy": {"rollingUpdate": {"partition": partition}}},
                    "status": {"currentRevision": current, "updateRevision": update},
                })
            };
            let (object, _) = pass("apps/StatefulSet", set(2, "a", "b"), set(0, update, update));
            assert_eq!(object["status"]["currentRevision"], expected);
        }
    }
}
