//! Fuzzes the codec of Raft log commands. A decoded command must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use revoada_core::command::Command;

fuzz_target!(|bytes: &[u8]| {
    if let Ok(command) = Command::decode(bytes)
        && let Ok(encoded) = command.encode()
    {
        assert_eq!(Command::decode(&encoded), Ok(command));
    }
});
