//! Developer commands: `cargo xtask <command>`.

use std::process::ExitCode;

// Load generators share the CPUs with the servers under test, so they use a fast allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    xtask_lab::main()
}
