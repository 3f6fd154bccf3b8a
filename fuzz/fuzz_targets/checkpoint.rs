//! Fuzzes the chain checkpoint parser. An accepted checkpoint must format back to exactly its input.
#![no_main]

use libfuzzer_sys::fuzz_target;
use revoada_core::chain::Checkpoint;

fuzz_target!(|text: &str| {
    if let Ok(checkpoint) = Checkpoint::parse(text) {
        assert_eq!(checkpoint.to_string(), text);
    }
});
