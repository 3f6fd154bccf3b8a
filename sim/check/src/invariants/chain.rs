//! Chain consistency: at the end all members have the same chain, which verifies and is sealed, and it was never
//! rewritten.
//!
//! Every replica derives the same block from the same log entry, and a quorum of members seals it
//! (docs/DISTRIBUTED.md). The chain has the append-only property of Certificate Transparency (RFC 6962, section 2).

use std::collections::BTreeMap;

use revoada_core::Hash32;
use revoada_core::chain::{ChainState, seal_quorum};
use revoada_core::policy::Policy;
use revoada_core::state::MeshState;

use super::Violation;
use crate::history::History;
use crate::record::{FinalState, PowerEvent};

/// Name of the invariant.
pub const NAME: &str = "the chain is identical everywhere, verifies and is sealed";

/// Every member must have all blocks that are at least this old at the end of the run, in milliseconds.
const SHOWN_MS: u64 = 8_000;

pub(super) fn check(history: &History<'_>) -> Result<(), Violation> {
    append_only(history)?;
    let broken = |message: String| Violation::new(NAME, history.record.ended, message);
    let mut newest: Option<(&FinalState, &MeshState)> = None;
    let mut heads: BTreeMap<u64, (Hash32, u16)> = BTreeMap::new();
    for (last, state) in settled(history) {
        let Some(chain) = state.chain() else { continue };
        let (head, machine) = *heads.entry(chain.height()).or_insert((chain.head(), last.machine));
        if head != chain.head() {
            let message = format!(
                "machines {machine} and {} have different blocks at height {}",
                last.machine,
                chain.height()
            );
            return Err(broken(message));
        }
        let key = |state: &MeshState| {
            (
                state.chain().map(ChainState::height),
                state.applied().map(|at| at.index),
            )
        };
        if newest.is_none_or(|(_, known)| key(state) > key(known)) {
            newest = Some((last, state));
        }
    }
    let Some((last, state)) = newest else { return Ok(()) };
    let due_ms = history.record.ended.at_ms.saturating_sub(SHOWN_MS);
    let shown = history.blocks_shown(history.surviving);
    let due = shown
        .iter()
        .rev()
        .find(|(_, at)| at.at_ms <= due_ms)
        .map_or(0, |(index, _)| *index);
    if let Some((height, (_, machine))) = heads.first_key_value()
        && *height < due
    {
        let message = format!(
            "machine {machine} has only {height} blocks, but machine {} had {due} early enough to replicate them",
            last.machine
        );
        return Err(broken(message));
    }
    verifies(state).map_err(|message| broken(format!("machine {}: {message}", last.machine)))?;
    sealed(history, state).map_err(broken)
}

/// Returns the members that are active in the surviving epoch, and so must be up to date at the end.
fn settled<'a>(history: &History<'a>) -> impl Iterator<Item = (&'a FinalState, &'a MeshState)> {
    let surviving = history.surviving;
    let taking_part = move |last: &&FinalState| last.running && last.halted.is_none() && last.epoch == surviving;
    let finals = history.record.finals.iter().filter(taking_part);
    finals.filter_map(|last| {
        let state = last.state.as_deref()?;
        let member = last.member?;
        state.standing(&member).is_admitted().then_some((last, state))
    })
}

/// Checks that a machine's chain only grows while its process runs, except for blocks abandoned by a recovery. After a
/// restart it begins at its known commit index, which may be lower.
fn append_only(history: &History<'_>) -> Result<(), Violation> {
    let mut shown: BTreeMap<(u16, u64, usize), (u64, &MeshState)> = BTreeMap::new();
    let power = &history.record.power;
    for view in &history.record.views {
        let Some(chain) = view.state.chain() else { continue };
        let branch = history.branch(view.machine, chain.epoch(), view.at);
        let is_before = |event: &&PowerEvent| event.machine == view.machine && event.at < view.at;
        let run = (view.machine, branch, power.iter().filter(is_before).count());
        let Some((height, before)) = shown.insert(run, (chain.height(), &view.state)) else {
            continue;
        };
        let same = |at: u64| match (at.checked_sub(1), before.chain()) {
            (None, _) => true,
            (Some(n), Some(old)) => {
                let head = view.state.blocks().get(n as usize).map(|block| block.hash());
                head == Some(old.head())
            }
            (Some(_), None) => true,
        };
        if chain.height() < height || !same(height) {
            let message = format!(
                "machine {} replaced its chain of {height} blocks with a different one of {}",
                view.machine,
                chain.height()
            );
            return Err(Violation::new(NAME, view.at, message));
        }
    }
    Ok(())
}

fn verifies(state: &MeshState) -> Result<(), String> {
    let Some(chain) = state.chain() else { return Ok(()) };
    let mut replayed = ChainState::genesis(chain.genesis_block().clone()).map_err(|error| error.to_string())?;
    for block in state.blocks() {
        replayed
            .extend(block)
            .map_err(|error| format!("block {}: {error}", block.index))?;
        if let Some(seal) = state.seals().get(&block.index) {
            replayed
                .seal(seal)
                .map_err(|error| format!("the seal of block {}: {error}", block.index))?;
        }
    }
    if replayed.head() != chain.head() || replayed.admitted() != chain.admitted() {
        return Err("replaying its blocks produces a different chain state".to_owned());
    }
    Ok(())
}

fn sealed(history: &History<'_>, state: &MeshState) -> Result<(), String> {
    let record = history.record;
    let Some(chain) = state.chain().filter(|chain| chain.sealed_height() < chain.height()) else {
        return Ok(());
    };
    let running = settled(history).count();
    // Sealing needs a quorum of live signers.
    if running < seal_quorum(chain.admitted().len()) {
        return Ok(());
    }
    let shown = history.blocks_shown(history.surviving);
    let made = shown.get(&(chain.sealed_height() + 1)).copied().unwrap_or_default();
    let since_ms = made.at_ms.max(record.faults_end.at_ms);
    let waited_ms = record.ended.at_ms.saturating_sub(since_ms);
    if waited_ms > Policy::default().sealed_ms {
        let (sealed, height) = (chain.sealed_height(), chain.height());
        return Err(format!(
            "only {sealed} of {height} blocks are sealed after {waited_ms} ms without faults"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::testing::{TestCluster, assert_only, valid_record};

    #[test]
    fn unsealed_chain_is_detected() {
        let mut cluster = TestCluster::founded();
        cluster.sealing = false;
        cluster.join(1);
        cluster.join(2);
        for n in [1, 2] {
            cluster.change(n, revoada_core::Role::Worker, revoada_core::Role::Voter);
        }
        assert_only(&cluster.finish(), NAME);
    }

    #[test]
    fn member_with_outdated_chain_is_detected() {
        let mut record = valid_record();
        let last = record.views.iter().rev().find(|view| {
            let behind = view.state.chain().map(ChainState::height);
            behind < record.finals[2].state.as_ref().unwrap().chain().map(ChainState::height)
        });
        record.finals[2].state = Some(Arc::clone(&last.unwrap().state));
        assert_only(&record, NAME);
    }

    #[test]
    fn rewritten_chain_is_detected() {
        let mut record = valid_record();
        let mut older = record.views.iter().find(|p| p.machine == 1).unwrap().clone();
        older.at = record.next();
        record.views.push(older);
        assert_only(&record, NAME);
    }
}
