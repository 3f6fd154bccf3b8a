//! `engenho completion` and `engenho man`: files that are generated from the command tree.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

use super::{Invocation, Profile, Run, Scope};
use crate::cli::command;
use crate::output::{CommandError, print};

/// Print a shell completion script
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  engenho completion bash > /etc/bash_completion.d/engenho\n  source <(engenho completion zsh)"
)]
pub struct CompletionArgs {
    /// Shell to generate the script for
    #[arg(value_name = "SHELL", value_parser = ["bash", "zsh", "fish"])]
    pub shell: String,
}

impl Run for CompletionArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Offline)
    }

    fn run(self, _: &Invocation) -> Result<(), CommandError> {
        print(&completion(self.shell()))
    }
}

impl CompletionArgs {
    /// Returns the shell as a `clap_complete` value.
    fn shell(&self) -> Shell {
        match self.shell.as_str() {
            "zsh" => Shell::Zsh,
            "fish" => Shell::Fish,
            _ => Shell::Bash,
        }
    }
}

/// Generate man pages
#[derive(Debug, Args)]
#[command(hide = true, after_help = "Examples:\n  engenho man /usr/local/share/man/man1")]
pub struct ManArgs {
    /// Existing directory to write the pages to
    dir: PathBuf,
}

impl Run for ManArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Offline)
    }

    fn run(self, _: &Invocation) -> Result<(), CommandError> {
        clap_mangen::generate_to(command(), &self.dir).map_err(|error| {
            CommandError::failed(
                format!("failed to write to {}: {error}", self.dir.display()),
                "pass an existing, writable directory",
            )
        })
    }
}

fn completion(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "engenho", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completion_scripts_list_the_commands() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            assert!(completion(shell).contains("formation"), "{shell}");
        }
    }
}
