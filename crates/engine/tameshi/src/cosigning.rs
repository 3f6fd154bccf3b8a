//! Cosignatures of outside witnesses: the messages of c2sp.org/tlog-witness, and their verification against a bundle.

use revoada_core::chain::merkle::{self, TreeHash};
use revoada_core::chain::note::{NoteKey, NoteKeyKind};
use revoada_core::chain::{Block, ChainState, Checkpoint, Genesis};

/// Parses a witness's verifier key, `NAME+ID+BASE64`. Some witnesses publish it with the type of plain signatures.
pub fn witness_key(text: &str) -> Result<NoteKey, String> {
    let key = text
        .trim()
        .parse::<NoteKey>()
        .and_then(|key| NoteKey::new(key.name(), NoteKeyKind::Cosignature, key.key()));
    key.map_err(|error| error.to_string())
}

/// Returns the leaf hashes of a chain.
pub fn leaves(genesis: &Genesis, blocks: &[Block]) -> Vec<TreeHash> {
    let encoded = [genesis.encode()].into_iter().chain(blocks.iter().map(Block::encode));
    encoded.map(|bytes| merkle::leaf_hash(&bytes)).collect()
}

/// Returns the body of an `add-checkpoint` request to a witness that has seen `old_size` leaves.
pub fn request(checkpoint: &Checkpoint, leaves: &[TreeHash], old_size: usize) -> String {
    let proof = merkle::consistency_proof(leaves, old_size).unwrap_or_default();
    let lines: String = proof
        .iter()
        .map(|hash| data_encoding::BASE64.encode(hash) + "\n")
        .collect();
    format!("old {old_size}\n{lines}\n{checkpoint}")
}

/// Adds the witness's cosignature from its response to a checkpoint. Signatures of other keys are ignored.
pub fn accept(checkpoint: &Checkpoint, response: &str, key: &NoteKey) -> Result<Checkpoint, String> {
    let all = Checkpoint::parse(&format!("{checkpoint}{response}")).map_err(|error| error.to_string())?;
    all.verify(key).map_err(|error| error.to_string())?;
    let mut cosigned = checkpoint.clone();
    for signature in all.signatures().iter().filter(|signature| signature.is_of(key)) {
        cosigned.add(signature.clone()).map_err(|error| error.to_string())?;
    }
    Ok(cosigned)
}

/// Checks that a witness has cosigned exactly this chain, and returns the cosignature's time in Unix seconds.
pub fn verify(notes: &[String], chain: &ChainState, key: &NoteKey) -> Result<u64, String> {
    let (name, own) = (key.name(), Checkpoint::new(chain));
    let mut result = Err(format!("there is no valid cosignature of {name}"));
    for checkpoint in notes.iter().filter_map(|note| Checkpoint::parse(note).ok()) {
        result = match checkpoint.verify(key) {
            Ok(Some(seconds)) if checkpoint.text() == own.text() => return Ok(seconds),
            Ok(_) if checkpoint.size() == own.size() => Err(format!("{name} has cosigned a different history")),
            Ok(_) => Err(format!(
                "{name} has cosigned {} blocks, but the chain has {}",
                checkpoint.size().saturating_sub(1),
                chain.height()
            )),
            Err(_) => result,
        };
    }
    result
}
