//! The leader's decisions. They do no I/O.
//!
//! A node has one task at a time. The task is stored in the status of its object, where the node's outcome arrives too,
//! so a new leader goes on where the last one stopped.

mod backups;
mod deadlines;
mod replacements;
mod repositories;
mod restores;
mod schedules;
mod settings;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use engenho_apimachinery::json_selector;
use engenho_controller_runtime::EventKind;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::ResourceExt;
use serde_json::{Value, json};

pub(super) use self::backups::UNSUPPORTED;
pub(super) use self::schedules::RETRIES_MS;
pub(super) use self::settings::in_charge;
use super::TASK_ANNOTATION;
use super::objects::{Backup, DAY_MS, Phase, Repository, Restore, Schedule, Task, time, unix_ms};
use super::view::View;
use crate::api;
use crate::task::{Outcome, Work};

/// Time after which a task without an outcome is given up. Nodes end theirs at `--volume-backup-timeout`.
const TASK_MS_MAX: u64 = 2 * DAY_MS;
/// Delay after the failure of a check, a probe, a restore or a deletion.
const RETRY_MS: u64 = 300_000;
/// Tolerated difference between the clocks of two machines.
const CLOCK_SKEW_MS_MAX: u64 = 60_000;

#[derive(Clone, Default)]
pub(super) struct Objects {
    pub repositories: Vec<Repository>,
    pub schedules: Vec<Schedule>,
    pub backups: Vec<Backup>,
    pub restores: Vec<Restore>,
}

impl Objects {
    pub(crate) fn is_empty(&self) -> bool {
        self.repositories.is_empty() && self.schedules.is_empty() && self.backups.is_empty() && self.restores.is_empty()
    }
}

/// A request to the API, with its path.
#[derive(Debug)]
pub(super) enum Write {
    Create(String, Value),
    Status(String, Value),
    Patch(String, Value),
    /// With the UID.
    Delete(String, String),
    Event(ObjectReference, EventKind, &'static str, String),
}

#[derive(Default)]
pub(super) struct Plan {
    pub writes: Vec<Write>,
    /// True if a restore waits for a change of its claim.
    pub awaits_claim: bool,
    /// True if a restore writes to an object that is not watched, and then has a next step.
    pub has_next_step: bool,
    wishes: Vec<Wish>,
}

/// An object, by its index. Of the wishes for one node, the kind that is listed first wins.
#[derive(Clone, Copy)]
enum Subject {
    Restore(usize),
    Repository(usize),
    Backup(usize),
}

/// A task that waits for its node to be free.
struct Wish {
    subject: Subject,
    task: Task,
}

/// The reason and the message of an object that cannot go on.
type Obstacle = (&'static str, String);

impl Plan {
    fn wish(&mut self, view: &View, subject: Subject, node: &str, repository: &str, work: Work) {
        let task = Task {
            id: view.now_ms,
            node: node.to_owned(),
            repository: repository.to_owned(),
            work,
            outcome: None,
        };
        self.wishes.push(Wish { subject, task });
    }

    fn warn(&mut self, object: ObjectReference, reason: &'static str, message: String) {
        self.writes
            .push(Write::Event(object, EventKind::Warning, reason, message));
    }

    fn delete(&mut self, backup: &Backup) {
        let uid = backup.metadata.uid.clone().unwrap_or_default();
        self.writes.push(Write::Delete(backup.path(), uid));
    }
}

pub(super) fn plan(view: &View, mut objects: Objects) -> Plan {
    let mut plan = Plan::default();
    repositories::plan(view, &mut objects, &mut plan);
    backups::plan(view, &mut objects, &mut plan);
    restores::plan(view, &mut objects, &mut plan);
    let expectations = schedules::plan(view, &mut objects, &mut plan);
    settings::plan(view, &mut plan);
    let lost = deadlines::plan(view, expectations, &mut plan);
    summary::plan(view, &objects, lost, &mut plan);
    let running = start_tasks(view, &mut objects, &mut plan);

    let mut changed = Vec::from_iter(objects.repositories.iter().map(|it| (it.path(), it.changed())));
    changed.extend(objects.backups.iter().map(|it| (it.path(), it.changed())));
    changed.extend(objects.restores.iter().map(|it| (it.path(), it.changed())));
    changed.extend(objects.schedules.iter().map(|it| (it.path(), it.changed())));
    let changed = changed.into_iter();
    plan.writes
        .extend(changed.filter_map(|(path, object)| Some(Write::Status(path, object?))));
    for (name, node) in &view.nodes {
        let task = running.get(name);
        if node.annotations().get(TASK_ANNOTATION) != task {
            let patch = json!({"metadata": {"annotations": {TASK_ANNOTATION: task}}});
            plan.writes.push(Write::Patch(format!("/api/v1/nodes/{name}"), patch));
        }
    }
    plan
}

/// Gives each free node a task, and returns the name of each node's task.
fn start_tasks(view: &View, objects: &mut Objects, plan: &mut Plan) -> BTreeMap<String, String> {
    let mut wishes = std::mem::take(&mut plan.wishes);
    let mut running = BTreeMap::new();
    running.extend(objects.repositories.iter().filter_map(Repository::running));
    running.extend(objects.backups.iter().filter_map(Backup::running));
    running.extend(objects.restores.iter().filter_map(Restore::running));
    // After a task, its namespace yields to the others for as long as it took.
    let mut turns = BTreeMap::<String, u64>::new();
    let backups = objects.backups.iter().map(|it| {
        let started_ms = unix_ms(it.status.own.started_at.as_ref());
        let ended_ms = unix_ms(it.status.own.ended_at.as_ref());
        (it.namespace(), ended_ms + ended_ms.saturating_sub(started_ms))
    });
    let restores = objects.restores.iter();
    for (namespace, turn_ms) in
        backups.chain(restores.map(|it| (it.namespace(), unix_ms(it.status.own.ended_at.as_ref()))))
    {
        let known = turns.entry(namespace.to_owned()).or_default();
        *known = turn_ms.max(*known);
    }
    wishes.order_by_key(|wish| match wish.subject {
        Subject::Restore(index) => (
            0,
            turns[objects.restores[index].namespace()],
            objects.restores[index].created_ms(),
        ),
        Subject::Repository(_) => (1, 0, 0),
        Subject::Backup(index) => (
            2,
            turns[objects.backups[index].namespace()],
            objects.backups[index].created_ms(),
        ),
    });
    // A repository that has failed on a node may hang again, so the node's other work goes first.
    let (suspect, others): (Vec<Wish>, Vec<Wish>) = wishes
        .into_iter()
        .partition(|wish| repositories::has_failed(&objects.repositories, &wish.task));
    for Wish { subject, task } in others.into_iter().chain(suspect) {
        if running.contains_key(&task.node) {
            continue;
        }
        let node = task.node.clone();
        let message = format!("node {node} is working on it");
        running.extend(match subject {
            Subject::Repository(index) => {
                objects.repositories[index].status.task = Some(task);
                objects.repositories[index].running()
            }
            Subject::Backup(index) => {
                let backup = &mut objects.backups[index];
                if matches!(task.work, Work::Backup { .. }) {
                    let status = &mut backup.status.own;
                    (status.phase, status.node, status.started_at) = (Phase::Running, node, Some(time(view.now_ms)));
                    backup.set_ready(false, "Running", &message, view.now_ms);
                }
                backup.status.task = Some(task);
                backup.running()
            }
            Subject::Restore(index) => {
                let restore = &mut objects.restores[index];
                (restore.status.own.phase, restore.status.own.node) = (Phase::Running, node);
                restore.set_ready(false, "Running", &message, view.now_ms);
                restore.status.task = Some(task);
                restore.running()
            }
        });
    }
    running
}

/// Takes a task that has ended, or will not, and returns it with its outcome.
fn take_ended(view: &View, slot: &mut Option<Task>) -> Option<(Task, Outcome)> {
    let task = slot.as_mut()?;
    let mut outcome = match task.outcome.take() {
        Some(outcome) => outcome,
        None if !view.is_ready(&task.node) => Outcome::failed(format!("node {} is not ready", task.node)),
        None if view.now_ms.abs_diff(task.id) > TASK_MS_MAX => {
            Outcome::failed(format!("node {} did not finish in two days", task.node))
        }
        None => return None,
    };
    outcome.error = outcome.error.as_deref().map(api::shorten);
    outcome.warning = outcome.warning.as_deref().map(api::shorten);
    Some((slot.take()?, outcome))
}

/// Returns whether `delay_ms` has passed. A time far in the future means that the clock was set back.
fn has_passed(view: &View, since_ms: u64, delay_ms: u64) -> bool {
    view.now_ms.abs_diff(since_ms) >= delay_ms
}

/// Returns whether a time has yet to come, as after a clock was set back. It must not put a deadline off.
fn is_future(view: &View, time_ms: u64) -> bool {
    time_ms > view.now_ms.saturating_add(CLOCK_SKEW_MS_MAX)
}

/// Returns a repository that a namespace can use now.
fn usable<'a>(view: &View, all: &'a [Repository], name: &str, namespace: &str) -> Result<&'a Repository, Obstacle> {
    let is_open = |repository: &&Repository| {
        let tenant = view.namespaces.get(namespace);
        tenant.is_some_and(|tenant| json_selector::matches(&repository.spec.namespace_selector, &tenant.labels))
    };
    let Some(repository) = all.iter().find(|repository| repository.name() == name).filter(is_open) else {
        let message = format!("there is no BackupRepository {name} that this namespace may use");
        return Err(("RepositoryNotFound", message));
    };
    if repository.status.own.id.is_empty() || !view.secrets.get(name).is_some_and(Result::is_ok) {
        return Err((
            "RepositoryNotReady",
            format!("the BackupRepository {name} is not ready"),
        ));
    }
    Ok(repository)
}

/// Returns whether a node is ready, and may use a repository.
fn may_run(view: &View, repository: &Repository, node: &str) -> bool {
    let mut wanted = repository.spec.node_selector.iter();
    let labels = view.nodes.get(node).map(|node| node.labels());
    view.is_ready(node) && labels.is_some_and(|labels| wanted.all(|(key, value)| labels.get(key) == Some(value)))
}

/// Returns the nodes for work that needs no volume. Members of the class node get it only if no other can.
fn caretakers<'a>(view: &'a View, repository: &Repository) -> Vec<&'a str> {
    let names = view.nodes.keys().map(String::as_str);
    let mut nodes = Vec::from_iter(names.filter(|node| may_run(view, repository, node)));
    let is_control = |node: &&str| view.control.iter().any(|name| name == node);
    if nodes.iter().any(is_control) {
        nodes.retain(is_control);
    }
    nodes
}

/// Returns a node's message without the repository's address, which is not a namespace's business.
fn without_address(message: &str, all: &[Repository], name: &str) -> String {
    let spec = all
        .iter()
        .find(|repository| repository.name() == name)
        .map(|found| &found.spec);
    let addresses = spec
        .into_iter()
        .flat_map(|spec| [Some(&spec.location), spec.s3.endpoint.as_ref()]);
    addresses.flatten().fold(message.to_owned(), |text, address| {
        text.replace(address.trim_end_matches('/'), &format!("<{name}>"))
    })
}
