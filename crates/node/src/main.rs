//! Entry point, global allocator and task failure handler of the `engenho` binary.

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;

#[global_allocator]
static ALLOCATOR: engenho_node::Allocator = engenho_node::Allocator;

fn main() -> ExitCode {
    foundation::task::set_failure_handler(Arc::new(exit_after_panic));
    engenho_guests::register();
    engenho_node::main()
}

/// Ends the process after a critical task has panicked. A running member replaces this with a graceful shutdown.
fn exit_after_panic(task: &'static str) {
    // `eprintln!` would panic on a closed standard error, and the process would go on.
    let _ = writeln!(std::io::stderr(), "error: the task \"{task}\" panicked");
    std::process::exit(1);
}
