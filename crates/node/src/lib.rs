//! The `engenho` binary: command line, configuration, and composition of the distribution layer and the engine.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod allocator;
pub mod cli;
pub mod commands;
mod container;
mod entry_points;
mod init;
pub mod output;
pub mod run;

use std::ffi::OsString;
use std::process::ExitCode;

pub use self::allocator::Allocator;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // Hidden subcommands come first, because they manage their own children and signals.
    if let Some(code) = engenho_envtest::run(&arguments, run::components::version_info) {
        return code;
    }
    if let Some(code) = entry_points::run(&arguments).or_else(|| init::run(&arguments)) {
        return code;
    }
    if let Err(error) = foundation::helper::reap_inherited() {
        eprintln!("warning: failed to watch inherited child processes: {error}");
    }
    let result = match cli::parse(&arguments) {
        Ok(cli) => commands::execute(cli),
        Err(cli::ParseError::Help(help)) => {
            // Ignore a closed pipe, as in `engenho --help | head`.
            let _ = help.print();
            return ExitCode::from(u8::try_from(help.exit_code()).unwrap_or(2));
        }
        Err(cli::ParseError::Usage(error)) => Err(error),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            error.report();
            ExitCode::from(error.exit_code())
        }
    }
}
