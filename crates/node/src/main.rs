//! Entry point and global allocator of the `engenho` binary.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    engenho_guests::register();
    engenho_node::main()
}
