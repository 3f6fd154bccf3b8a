//! Tests of the types that describe snapshots.

mod passphrase;
mod saved;
