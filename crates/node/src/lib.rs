//! The `engenho` binary: command line, configuration, and composition of the distribution layer and the engine.

pub mod cli;
pub mod commands;
mod compat;
mod logging;
pub mod output;
pub mod run;

use std::ffi::OsString;
use std::process::ExitCode;

use engenho_engine::{network, runtime};
use engenho_pods::dns;
use engenho_upgrade::trial;

#[allow(deprecated)]
pub use self::compat::{admin, snapshot, upgrade};

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // Internal entry points, which engenho itself or an external container runtime invokes for pods.
    if network::called_as_plugin() || arguments.get(1..).is_some_and(|rest| rest == ["cni"]) {
        return network::cni_main(std::io::stdin().lock(), |name| std::env::var(name).ok());
    }
    if arguments.get(1).is_some_and(|command| command == "shim") {
        return runtime::shim_main(arguments.into_iter().skip(2));
    }
    if arguments
        .get(1)
        .is_some_and(|command| command == network::WIREGUARD_HELPER)
    {
        return network::wireguard_main();
    }
    if arguments.get(1).is_some_and(|command| command == dns::STAND_IN) {
        return dns::stand_in_main(&arguments[2..]);
    }
    if arguments
        .get(1..)
        .is_some_and(|rest| rest == [engenho_traffic::GATEWAY_COMMAND])
    {
        return engenho_traffic::gateway_main();
    }
    if arguments
        .get(1..)
        .is_some_and(|rest| rest == [engenho_traffic::KEEPER_COMMAND])
    {
        return engenho_traffic::keeper_main();
    }
    if arguments.get(1).is_some_and(|command| command == trial::COMMAND) {
        return trial::main(&arguments);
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
