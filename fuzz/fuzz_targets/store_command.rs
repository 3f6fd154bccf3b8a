//! Fuzzes the decoding and applying of store commands from the Raft log.
#![no_main]

use engenho_store::{Store, StoreCommand, StoreOptions};
use libfuzzer_sys::fuzz_target;
use revoada_core::consensus::{Application, LogPosition};

fuzz_target!(|bytes: &[u8]| {
    if let Ok(command) = StoreCommand::decode(bytes) {
        if let Ok(encoded) = command.encode() {
            assert!(StoreCommand::decode(&encoded).is_ok());
        }
        // Apply twice, so that the second run finds the keys that the first one wrote.
        let store = Store::open(StoreOptions::default());
        for index in 1..=2 {
            store.apply(LogPosition { index, term: 1 }, bytes);
        }
    }
});
