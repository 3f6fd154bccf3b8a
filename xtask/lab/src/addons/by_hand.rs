//! Single steps on a cluster that `--keep` holds, for writing an add-on.

use std::path::Path;

use anyhow::Context;

use super::description::Addon;
use super::hosts::POD_LOGS;
use super::judge::{Phase, Side, is_unknown_error};
use super::logs::Logs;
use super::{Fetched, entries, step};

/// Runs the steps until one fails. Returns that failure, and the unknown errors of the add-on's present containers.
pub(crate) fn run(fetched: &Fetched, common: &Addon, steps: &[String], root: &Path) -> anyhow::Result<Vec<String>> {
    let mut faults = Vec::new();
    for name in steps {
        let status = step::command(fetched, name, root)?.status();
        if !status.context("failed to start nsenter")?.success() {
            faults.push(format!("the step `{name}` failed"));
            break;
        }
    }
    if steps.last().is_some_and(|last| last == "remove" || last == "e2e") {
        return Ok(faults);
    }
    let mut logs = Logs::default();
    for host in entries(root) {
        logs.discover(&host.join(POD_LOGS))?;
    }
    let is_fault = |line: &&str| is_unknown_error(line, Side::Pod, Phase::Before, &[&fetched.addon, common]);
    for log in logs.0.values_mut().filter(|log| fetched.addon.owns(&log.name)) {
        for line in log.new_lines()?.lines().filter(is_fault) {
            faults.push(format!("{} logged: {line}", log.name));
        }
    }
    Ok(faults)
}
