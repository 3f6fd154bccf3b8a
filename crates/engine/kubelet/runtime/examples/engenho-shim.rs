//! Standalone shim executable for the integration tests.

use std::process::ExitCode;

fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1);
    match args.next() {
        Some(command) if command == "shim" => engenho_runtime::shim_main(args),
        _ => ExitCode::from(2),
    }
}
