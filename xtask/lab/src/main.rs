//! Developer commands: `cargo xtask <command>`.

use std::process::ExitCode;

// Load generators share the CPUs with the servers under test, so they use a fast allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // mimalloc has turned them off, which compilers and the servers under test would inherit.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
    xtask_lab::main()
}
