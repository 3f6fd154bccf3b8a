//! The declaration of a command. Its type has the flags, help and examples as clap attributes, and implements [`Run`].

use std::path::Path;

use engenho_admin::Target;
use engenho_cli::global::Scope;

use crate::cli::{Common, EffectiveConfig};
use crate::output::CommandError;

/// A parsed command.
pub(crate) trait Run {
    /// Returns the properties that are needed before the command runs.
    fn profile(&self) -> Profile;

    /// Runs the command.
    fn run(self, cx: &Invocation) -> Result<(), CommandError>;
}

/// The inputs of a command, besides its own flags.
pub(crate) struct Invocation {
    pub common: Common,
    /// The local member, or the cluster in a kubeconfig.
    pub target: Target,
    pub flags: EffectiveConfig,
}

impl Invocation {
    pub(crate) fn data_dir(&self) -> &Path {
        &self.common.data_dir
    }
}

/// The properties of a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Profile {
    pub scope: Scope,
    pub hint: Option<&'static str>,
    pub has_wide: bool,
    pub reaches_dev: bool,
}

impl Profile {
    pub(crate) fn new(scope: Scope) -> Self {
        Self {
            scope,
            hint: None,
            has_wide: false,
            reaches_dev: scope == Scope::Cluster,
        }
    }

    /// Sets the next step after an error that has no hint of its own. The default is the command's `--help`.
    pub(crate) fn hint(self, hint: &'static str) -> Self {
        Self {
            hint: Some(hint),
            ..self
        }
    }

    /// `-o wide` shows more than `-o table`.
    pub(crate) fn wide(self) -> Self {
        Self { has_wide: true, ..self }
    }

    /// The command finds a development cluster, as those of [`Scope::Cluster`] do. One that starts, removes or replaces a
    /// member, or that moves data in, must not.
    pub(crate) fn reaches_dev(self) -> Self {
        Self {
            reaches_dev: true,
            ..self
        }
    }
}

/// Defines `Command` and `GROUPS` from the list of commands under the headings of `engenho --help`.
macro_rules! commands {
    ($($title:literal { $($(#[$($attribute:tt)*])* $name:ident($command:ty),)* })*) => {
        /// Top-level commands.
        #[derive(Debug, clap::Subcommand)]
        pub enum Command {
            $($($(#[$($attribute)*])* $name($command),)*)*
        }

        /// The headings, each with the number of its commands. They follow the order of [`Command`].
        pub(crate) const GROUPS: &[(&str, usize)] = &[$(($title, [$(stringify!($name)),*].len())),*];

        impl Run for Command {
            fn profile(&self) -> Profile {
                match self {
                    $($(Self::$name(command) => command.profile(),)*)*
                }
            }

            fn run(self, cx: &Invocation) -> Result<(), CommandError> {
                match self {
                    $($(Self::$name(command) => command.run(cx),)*)*
                }
            }
        }
    };
}

pub(super) use commands;
