//! Command-line definition: parsing of the arguments, the environment and the configuration file.
//!
//! A flag's value comes from the command line, else the environment (`ENGENHO_` and the flag's name), else the
//! configuration file, else the default. The doc comments of flags and commands are the `--help` text, from which
//! docs/reference is generated.

mod command_line;
mod config_file;
mod help;
pub(crate) mod ignored;
pub(crate) mod k3s;
mod kind;
mod parse;
mod precedence;

pub use engenho_cli::effective::{ConfigKey, EffectiveConfig, Origin};
pub use engenho_cli::global::{CONFIG_FILE, Common, default_data_dir, variable};
pub use engenho_cli::join_secret::{self, JoinSecretFlags};
pub use engenho_cli::logging::{LogFlags, LogFormat};
pub use engenho_cli::output::{Output, OutputFlag};
pub use engenho_cli::values::{self, hostname_label};
pub use engenho_settings::flags::{NodeFlags, SAMPLE_RATIO_KEY, member_keys};

pub use self::command_line::Cli;
pub(crate) use self::parse::unread_file_warning;
pub use self::parse::{ParseError, command, parse};
