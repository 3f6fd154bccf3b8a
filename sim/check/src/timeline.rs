//! Human-readable timeline of a run: leaders, role changes and faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use revoada_core::MemberId;
use revoada_core::chain::{ChainState, Event};

use crate::history::History;
use crate::record::{Record, Timestamp};

/// Maximum number of lines in a timeline.
const LINES_MAX: usize = 200;

/// Returns leaders, role changes, faults and halted machines in chronological order. A long timeline is cut to the
/// lines nearest to `around`.
pub fn timeline(record: &Record, around: Timestamp) -> String {
    let history = History::new(record);
    let mut lines: Vec<(Timestamp, String)> = Vec::new();
    lines.extend(record.faults.iter().map(|note| {
        let line = if note.message.starts_with(note.kind) {
            format!("* {}", note.message)
        } else {
            format!("* {}: {}", note.kind, note.message)
        };
        (note.at, line)
    }));
    for power in &record.power {
        let word = if power.up { "is up" } else { "is down" };
        lines.push((power.at, format!("  machine {} {word}", power.machine)));
    }
    leaders(&history, &mut lines);
    blocks(&history, &mut lines);
    transitions(&history, &mut lines);
    for refusal in &record.refusals {
        let word = if refusal.refused { "rejected" } else { "ACCEPTED" };
        lines.push((
            refusal.at,
            format!("  machine {} is {word}: {}", refusal.machine, refusal.reason),
        ));
    }
    lines.push((record.faults_end, "= all faults end".to_owned()));
    for last in &record.finals {
        let state = if let Some(reason) = &last.halted {
            format!("halted: {reason}")
        } else if !last.running {
            "down".to_owned()
        } else {
            let role = last.member.and_then(|id| last.state.as_ref()?.role(&id));
            let role = role.map_or("not a member", |role| role.as_str());
            let applied = last
                .applied
                .map_or_else(|| "nothing".to_owned(), |index| index.to_string());
            let api = if last.api { "API available" } else { "API unavailable" };
            format!("{role}, epoch {}, applied {applied}, {api}", last.epoch)
        };
        lines.push((record.ended, format!("= machine {}: {state}", last.machine)));
    }
    lines.sort();
    render(lines, around)
}

fn render(mut lines: Vec<(Timestamp, String)>, around: Timestamp) -> String {
    let total = lines.len();
    let mut skipped = 0;
    // Reserve two lines for the truncation markers.
    let most = LINES_MAX - 2;
    if total > most {
        let centre = lines.partition_point(|(at, _)| *at <= around);
        skipped = centre.saturating_sub(most / 2).min(total - most);
        lines = lines.split_off(skipped);
        lines.truncate(most);
    }
    let mut text = String::new();
    if skipped > 0 {
        let _ = writeln!(text, "          ({skipped} lines before)");
    }
    let mut is_marked = around == Timestamp::default();
    for (at, line) in &lines {
        let mark = !is_marked && *at >= around;
        is_marked |= mark;
        let sign = if mark { '>' } else { ' ' };
        let seconds = at.at_ms as f64 / 1000.0;
        // Keep each event on one line.
        let line: String = line.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        let _ = writeln!(text, "{sign}{seconds:>8.2} {line}");
    }
    let after = total - skipped - lines.len();
    if after > 0 {
        let _ = writeln!(text, "          ({after} lines after)");
    }
    text
}

fn leaders(history: &History<'_>, lines: &mut Vec<(Timestamp, String)>) {
    let record = history.record;
    let mut known = BTreeSet::new();
    let mut led: BTreeMap<u16, (u64, u64)> = BTreeMap::new();
    for note in &record.raft {
        let branch = history.branch(note.machine, note.epoch, note.at);
        if note.leads {
            led.insert(note.machine, (branch, note.term));
            if known.insert((branch, note.term, note.machine)) {
                let epoch = if branch > 1 {
                    format!(" of epoch {branch}")
                } else {
                    String::new()
                };
                let line = format!("  machine {} is elected in term {}{epoch}", note.machine, note.term);
                lines.push((note.at, line));
            }
        } else if let Some((_, term)) = led.remove(&note.machine) {
            let line = format!("  machine {} steps down in term {term}", note.machine);
            lines.push((note.at, line));
        }
    }
    for leading in &record.leading {
        let line = format!(
            "  machine {} leads term {} from entry {}",
            leading.machine, leading.term, leading.applied
        );
        lines.push((leading.at, line));
    }
}

fn name(history: &History<'_>, id: &MemberId) -> String {
    match history.machines.get(id) {
        Some(machine) => format!("machine {machine}"),
        None => id.short(),
    }
}

/// Adds a line for each block, at its first observation.
fn blocks(history: &History<'_>, lines: &mut Vec<(Timestamp, String)>) {
    let mut shown: BTreeMap<u64, u64> = BTreeMap::new();
    for view in &history.record.views {
        let epoch = view.state.chain().map_or(0, ChainState::epoch);
        let branch = history.branch(view.machine, epoch, view.at);
        let before = branch.checked_sub(1).and_then(|b| shown.get(&b)).copied();
        let fork = history.forks.get(&branch).map(|fork| fork.after);
        let height = shown.entry(branch).or_default();
        for block in view.state.blocks().iter().skip(*height as usize) {
            *height = block.index;
            // Blocks common to both branches were already listed.
            if before.is_some_and(|before| block.index <= before) && fork.is_some_and(|after| block.log_index <= after)
            {
                continue;
            }
            let message = match &block.event {
                Event::Admit {
                    member, name: called, ..
                } => format!("{} is admitted as {called}", name(history, member)),
                Event::Leave { member } => format!("{} left", name(history, member)),
                Event::Expel { member } => format!("{} is expelled", name(history, member)),
                Event::Transition {
                    member,
                    from,
                    to,
                    replaces,
                } => {
                    let instead = replaces.map(|id| format!(" instead of {}", name(history, &id)));
                    format!(
                        "{}: {from} -> {to}{}",
                        name(history, member),
                        instead.unwrap_or_default()
                    )
                }
                Event::Formation { formation } => {
                    format!(
                        "formation: voters {:?}, standbys {:?}",
                        formation.voters, formation.standbys
                    )
                }
                Event::Application { config } => format!("Kubernetes 1.{}", config.version),
                Event::Level { level } => format!("format level {level}"),
                Event::AdmitNode { member, name: called } => {
                    format!("{} is admitted as the node {called}", name(history, member))
                }
                Event::Access { change, by } => format!("{} changes access: {change:?}", name(history, by)),
                Event::Upgrade { step } => format!("upgrade: {step:?}"),
                Event::Recover { epoch, survivor, .. } => {
                    format!("{} recovers into epoch {epoch}", name(history, survivor))
                }
            };
            lines.push((view.at, format!("# {}: {message} ({})", block.index, block.reason)));
        }
    }
}

/// Adds lines for the start, phases and abort of each transition.
fn transitions(history: &History<'_>, lines: &mut Vec<(Timestamp, String)>) {
    let mut known = BTreeSet::new();
    let mut open: BTreeMap<u64, u64> = BTreeMap::new();
    for view in &history.record.views {
        let epoch = view.state.chain().map_or(0, ChainState::epoch);
        let branch = history.branch(view.machine, epoch, view.at);
        match view.state.in_flight() {
            Some(now) => {
                if known.insert((branch, now.id, now.phase)) {
                    open.insert(branch, now.id);
                    let (spec, id) = (&now.spec, now.id);
                    let message = format!("{} {} -> {}", name(history, &spec.member), spec.from, spec.to);
                    lines.push((view.at, format!("  transition {id} ({message}): {}", now.phase)));
                }
            }
            None => {
                let Some(id) = open.get(&branch).copied().filter(|_| view.replica) else {
                    continue;
                };
                let is_old = view.state.blocks().is_empty() || !known_to(view.state.as_ref(), id, history, branch);
                if is_old {
                    continue;
                }
                open.remove(&branch);
                if view.state.ended().all(|ended| ended.id != id) {
                    lines.push((view.at, format!("  transition {id} is aborted")));
                }
            }
        }
    }
}

/// Returns true if `state` is newer than the first view in which transition `id` was in flight.
fn known_to(state: &revoada_core::state::MeshState, id: u64, history: &History<'_>, branch: u64) -> bool {
    let begun = history.record.views.iter().find(|view| {
        let epoch = view.state.chain().map_or(0, ChainState::epoch);
        history.branch(view.machine, epoch, view.at) == branch && view.state.in_flight().is_some_and(|now| now.id == id)
    });
    let index = |state: &revoada_core::state::MeshState| state.applied().map(|at| at.index);
    begun.is_some_and(|begun| index(&begun.state) < index(state))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::FaultEvent;
    use crate::testing::valid_record;

    #[test]
    fn timeline_is_ordered_and_truncated() {
        let mut record = valid_record();
        let text = timeline(&record, record.leading[1].at);
        assert!(text.contains("is elected in term 2"), "{text}");
        assert!(text.contains("machine 3 is expelled"), "{text}");
        assert_eq!(text.lines().filter(|line| line.starts_with('>')).count(), 1, "{text}");
        let at = record.leading[1].at;
        for n in 0..1000 {
            record.faults.push(FaultEvent {
                at: Timestamp {
                    order: n,
                    at_ms: at.at_ms,
                },
                kind: "hold",
                message: format!("line\n{n}"),
                machines: vec![],
            });
        }
        let text = timeline(&record, at);
        assert!(text.lines().count() <= LINES_MAX, "{}", text.lines().count());
    }
}
