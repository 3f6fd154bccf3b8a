//! A replacement for the programs that controller-runtime's envtest starts: `etcd`, `kube-apiserver` and `kubectl`.
//!
//! `engenho envtest` writes a folder of scripts with these names, which run hidden subcommands. `kube-apiserver` is a
//! member's API server on a store of its own, without Raft, a mesh or a kubelet. `etcd` only tells it where to keep
//! that store.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod apiserver;
mod args;
pub mod assets;
mod etcd;
mod flags;
mod journal;
mod kubectl;
mod lifetime;
mod variables;

use std::ffi::OsString;
use std::process::ExitCode;

use engenho_apiserver::VersionInfo;
use engenho_cli::output::CommandError;

pub use self::args::EnvtestArgs;

/// Runs the hidden subcommand that the command line names. Returns `None` if it names none of this crate.
/// `build` describes the binary.
pub fn run(arguments: &[OsString], build: fn() -> VersionInfo) -> Option<ExitCode> {
    let [_, subcommand, rest @ ..] = arguments else {
        return None;
    };
    match subcommand.to_str()? {
        etcd::COMMAND => Some(etcd::main(rest)),
        apiserver::COMMAND => Some(apiserver::main(rest, build())),
        kubectl::COMMAND => Some(kubectl::main(rest)),
        _ => None,
    }
}

/// Reports the result of a hidden subcommand.
fn finish(result: Result<(), CommandError>, program: &str) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let error = error.or_hint(format!("see `{program} --help`"));
            error.report();
            ExitCode::from(error.exit_code())
        }
    }
}
