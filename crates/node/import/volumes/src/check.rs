//! The check of all volumes before an import finishes.

use std::path::PathBuf;

use anyhow::Result;
use engenho_import_plan::{Finding, Severity};
use engenho_mounts::local_path::container_of;
use futures_util::future::BoxFuture;

use crate::copy::has_entries;
use crate::member::{Imported, Member};
use crate::placement::path_of;
use crate::plan::uninstaller_warning;
use crate::record::{Method, Record, State, name};
use crate::takeover;

pub(crate) const MISSING: &str = "volume-missing";

/// Returns the volumes' findings. A blocker means that workloads must not start yet.
pub fn check(member: &Member) -> BoxFuture<'_, Result<Vec<Finding>>> {
    Box::pin(async move {
        let mut findings: Vec<Finding> = Vec::new();
        let mut nodes = Vec::new();
        member
            .reader
            .each("nodes", &mut |node| nodes.push(name(node).to_owned()))
            .await?;
        for volume in member.imported().await? {
            if !member.holds(&volume) && !nodes.contains(&volume.record.node) {
                let problem = format!(
                    "node {} of {} is not in the cluster",
                    volume.record.node,
                    volume.title()
                );
                let remedy = "join it again, import again, or pass --force to go on without the volume";
                findings.push(Finding::new(Severity::Blocker, MISSING, problem, remedy));
                continue;
            }
            // The finish takes these over.
            let is_near = member.holds(&volume) && awaits_exchange(&volume.record);
            let is_in_place = volume.record.method == Method::Adopt || volume.record.state.is_ready() || is_near;
            if member.holds(&volume) && is_in_place {
                findings.extend(inspect(member, &volume));
            }
            let is_copy = volume.record.method == Method::Copy && !is_near;
            if !member.holds(&volume) || (is_copy && volume.record.state != State::Empty) {
                findings.extend(recorded(&volume));
            }
            let warning = uninstaller_warning(&volume.record);
            findings.extend(warning.filter(|new| {
                findings
                    .iter()
                    .all(|old| (&old.problem, &old.remedy) != (&new.problem, &new.remedy))
            }));
        }
        Ok(findings)
    })
}

/// Returns the directories that hold the data of volumes, on any machine: those of PersistentVolumes, the hostPaths of
/// pods, and the originals of unfinished copies.
pub fn needed_directories(member: &Member) -> BoxFuture<'_, Result<Vec<PathBuf>>> {
    Box::pin(async move {
        let mut found = Vec::new();
        member
            .reader
            .each("persistentvolumes", &mut |volume| {
                found.extend(path_of(volume).map(PathBuf::from))
            })
            .await?;
        member
            .reader
            .each("pods", &mut |pod| found.extend(host_paths(pod)))
            .await?;
        let records = member.imported().await?.into_iter().map(|volume| volume.record);
        found.extend(
            records
                .filter(|record| !record.state.is_ready())
                .map(|record| record.origin.path),
        );
        Ok(found)
    })
}

/// Returns a pod's hostPaths, except those in the kubelet's directory, which CSI drivers mount for their sockets.
fn host_paths(pod: &serde_json::Value) -> impl Iterator<Item = PathBuf> {
    let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    volumes
        .filter_map(|volume| volume["hostPath"]["path"].as_str().map(PathBuf::from))
        .filter(|path| engenho_host::uninstallers::may_hold_data(path))
}

/// Returns whether a volume of this machine is yet to be taken over without a copy.
pub(crate) fn awaits_exchange(record: &Record) -> bool {
    record.is_takeover() && !record.state.is_ready() && takeover::needs_no_copy(record)
}

/// Examines a volume's directory on this machine.
pub(crate) fn inspect(member: &Member, volume: &Imported) -> Option<Finding> {
    let (title, record) = (volume.title(), &volume.record);
    let is_outstanding = awaits_exchange(record) && !takeover::is_taken(record);
    let path = if is_outstanding {
        &record.origin.path
    } else {
        record.directory()
    };
    let subject = format!("the directory {} of {title}", path.display());
    let has_data = match has_entries(path) {
        Ok(has_data) => has_data,
        Err(error) => {
            let remedy = format!(
                "check that its disk is mounted and that you are root; if it is on another machine, import again with --volume-node {title}={}",
                volume.record.node
            );
            return Some(Finding::new(
                Severity::Blocker,
                MISSING,
                format!("{subject} cannot be read ({error})"),
                remedy,
            ));
        }
    };
    // The kubelet records the volume at the latest for its first pod.
    if !is_outstanding {
        let _ = volume.typed().map(|typed| member.inventory.register(&typed));
    }
    if let Some(pid) = container_of(path) {
        let problem = format!("{subject} is mounted in the container of process {pid}");
        let remedy = "stop the source's pods, as with k3s-killall.sh, because they outlive its service";
        return Some(Finding::new(Severity::Blocker, "volume-in-use", problem, remedy));
    }
    (!has_data && volume.object["spec"]["claimRef"].is_object()).then(|| empty_warning(volume))
}

pub(crate) fn empty_warning(volume: &Imported) -> Finding {
    let problem = format!(
        "the directory {} of {} is empty",
        volume.record.directory().display(),
        volume.title()
    );
    Finding::new(
        Severity::Warning,
        "volume-empty",
        problem,
        "check that the source's disk is mounted",
    )
}

/// Returns the finding of a volume's latest pass.
fn recorded(volume: &Imported) -> Option<Finding> {
    let (title, record) = (volume.title(), &volume.record);
    let time = record.checked_at.as_deref().unwrap_or_default();
    let remedy = format!(
        "stop its workload in the source, then run `engenho import volumes` on {}",
        record.node
    );
    let (severity, code, problem) = match (record.state, record.chosen_method()) {
        (State::Ready, _) => return None,
        (State::Empty, _) => return Some(empty_warning(volume)),
        (State::Missing, _) => {
            let problem = format!("the directory of {title} is missing on {}", record.node);
            let remedy = "mount its disk and run `engenho import volumes` there, or pass --force to go on without it";
            return Some(Finding::new(Severity::Blocker, MISSING, problem, remedy));
        }
        (State::CopiedInUse, _) => (
            Severity::Warning,
            "volume-copied-in-use",
            format!("the copy of {title} lacks whatever its pod has written since {time}"),
        ),
        (_, Method::Adopt) if record.method == Method::Adopt || record.state == State::Busy => (
            Severity::Blocker,
            "volume-in-use",
            format!("the source may still use the directory of {title}"),
        ),
        (State::Busy, _) => (
            Severity::Blocker,
            "volume-incomplete",
            format!("{title} was still in use during its copy at {time}"),
        ),
        (State::Pending, Method::Adopt) => (
            Severity::Blocker,
            "volume-incomplete",
            format!("the directory of {title} is not taken over yet"),
        ),
        (State::Pending, _) => (
            Severity::Blocker,
            "volume-incomplete",
            format!("the copy of {title} lacks its last pass"),
        ),
    };
    let condition = if record.state.is_ready() {
        "if it may have written, "
    } else {
        ""
    };
    Some(Finding::new(severity, code, problem, format!("{condition}{remedy}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_paths_outside_the_kubelet_directory_are_needed() {
        let pod = serde_json::json!({"spec": {"volumes": [
            {"emptyDir": {}},
            {"hostPath": {"path": "/var/lib/kubelet/plugins"}},
            {"hostPath": {"path": "/var/lib/rancher/k3s/app"}},
        ]}});
        assert_eq!(
            Vec::from_iter(host_paths(&pod)),
            [PathBuf::from("/var/lib/rancher/k3s/app")]
        );
    }
}
