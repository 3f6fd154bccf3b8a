//! Chain consistency: all replicas have the same chain, and it verifies from genesis.
//!
//! State machine safety (Raft, Ongaro and Ousterhout 2014, figure 3): no two replicas apply different entries at the
//! same index, so no two may produce different blocks.

use revoada_core::Hash32;
use revoada_core::chain::ChainState;
use revoada_core::model::Model;
use revoada_core::state::MeshState;

use super::Violation;

const NAME: &str = "the chain is identical on all replicas and verifies";

/// Hashes of all blocks observed so far, by index.
#[derive(Debug, Clone, Default)]
pub struct Chain {
    heads: Vec<Hash32>,
}

impl Chain {
    pub(super) fn check(&mut self, model: &Model) -> Result<(), Violation> {
        for (id, node) in &model.nodes {
            let Some(chain) = node.replica.as_ref().and_then(MeshState::chain) else {
                continue;
            };
            // A member outside the Raft configuration has only old blocks, which were checked when they were produced.
            if !model.raft.config.contains(id) {
                continue;
            }
            let height = chain.height() as usize;
            if height == 0 {
                continue;
            }
            let state = node.replica.iter().flat_map(|state| state.blocks());
            let from = self.heads.len();
            for block in state.skip(from) {
                self.heads.push(block.hash());
            }
            if self.heads.get(height - 1) != Some(&chain.head()) {
                return Err(Violation::new(
                    NAME,
                    format!("{} has a different block at height {height}", node.name),
                ));
            }
        }
        Ok(())
    }

    /// Resets the known blocks: a recovery continues from the survivor's chain.
    pub(super) fn on_recovery(&mut self, model: &Model) {
        if let Some(state) = model.state() {
            self.heads = state.blocks().iter().map(|block| block.hash()).collect();
        }
    }
}

/// Checks that all replicas have byte-identical state after the faults have ended.
pub fn replicas_are_equal(model: &Model) -> Result<(), Violation> {
    let mut first: Option<(&str, Vec<u8>)> = None;
    for (id, node) in &model.nodes {
        let Some(state) = node.replica.as_ref().filter(|_| model.raft.config.contains(id)) else {
            continue;
        };
        let encoded = encode(state).map_err(|error| Violation::new(NAME, error))?;
        match &first {
            Some((name, other)) if *other != encoded => {
                return Err(Violation::new(
                    NAME,
                    format!("the states of {name} and {} differ", node.name),
                ));
            }
            Some(_) => {}
            None => first = Some((&node.name, encoded)),
        }
    }
    Ok(())
}

/// Checks that replaying the leader's blocks and seals from genesis reproduces its chain state.
pub fn verifies(model: &Model) -> Result<(), Violation> {
    let Some(state) = model.state() else {
        return Err(Violation::new(NAME, "there is no replica"));
    };
    let Some(chain) = state.chain() else {
        return Err(Violation::new(NAME, "there is no chain"));
    };
    let violation = |message: String| Violation::new(NAME, message);
    let mut replayed =
        ChainState::genesis(chain.genesis_block().clone()).map_err(|error| violation(error.to_string()))?;
    for block in state.blocks() {
        replayed
            .extend(block)
            .map_err(|error| violation(format!("block {}: {error}", block.index)))?;
        if let Some(seal) = state.seals().get(&block.index) {
            replayed
                .seal(seal)
                .map_err(|error| violation(format!("seal {}: {error}", block.index)))?;
        }
    }
    if replayed.head() != chain.head() || replayed.admitted() != chain.admitted() {
        return Err(violation(
            "replaying the blocks produces a different chain state".to_owned(),
        ));
    }
    if model.sealing && chain.sealed_height() != chain.height() {
        return Err(violation(format!(
            "only {} of {} blocks are sealed",
            chain.sealed_height(),
            chain.height()
        )));
    }
    Ok(())
}

fn encode(state: &MeshState) -> Result<Vec<u8>, String> {
    let bytes = state.encode().map_err(|error| error.to_string())?;
    // The state must survive a snapshot round trip.
    let restored = MeshState::decode(&bytes).map_err(|error| error.to_string())?;
    if restored != *state {
        return Err("the state changed in a snapshot round trip".to_owned());
    }
    Ok(bytes.to_vec())
}
