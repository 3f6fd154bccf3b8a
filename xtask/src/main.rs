//! The program with only the generators and checks, which `.ci/run` builds.

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    xtask::exit_code(xtask::run(xtask::Command::parse()))
}
