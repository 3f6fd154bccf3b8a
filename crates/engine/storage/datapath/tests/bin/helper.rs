//! The data path's two subcommands as a program of their own.

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match arguments.split_first() {
        Some((command, rest)) if command == engenho_datapath::COMMAND => engenho_datapath::main(rest),
        Some((command, rest)) if command == engenho_datapath::KEEPER_COMMAND => engenho_datapath::keeper_main(rest),
        _ => {
            eprintln!("only the tests of engenho-datapath run this program");
            ExitCode::FAILURE
        }
    }
}
