//! The flags of `install` for scripts. [`super::Cli::effective`] has their values, because new fields would break struct
//! literals of [`super::InstallArgs`].

use clap::{Arg, ArgAction, value_parser};

use super::Output;
use super::values::Seconds;

pub(super) fn flags() -> [Arg; 6] {
    let flag = |name: &'static str| Arg::new(name).long(name).help_heading(None::<&'static str>);
    [
        flag("dry-run")
            .action(ArgAction::SetTrue)
            .help("Run all checks and show the changes, without making any"),
        flag("wait")
            .value_name("DURATION")
            .value_parser(value_parser!(Seconds))
            .help(
                "Wait this long for readiness, also while the cluster is unreachable, and exit with 3 if the member \
                 still waits for it [default: 3m, or until a join fails]",
            ),
        flag("no-wait")
            .action(ArgAction::SetTrue)
            .conflicts_with("wait")
            .help("Start the service, but do not wait until the member is ready"),
        flag("output")
            .short('o')
            .value_name("FORMAT")
            .value_parser(value_parser!(Output))
            .default_value("table")
            .help("Output format"),
        // The Debian package's postrm uses this.
        flag("check-binary")
            .value_name("FILE")
            .hide(true)
            .help("Only check that this binary can open the member's data"),
        // And its postinst this.
        flag("take-turn")
            .action(ArgAction::SetTrue)
            .hide(true)
            .conflicts_with_all(["check-binary", "dry-run", "no-wait"])
            .help("Only wait for the member's turn to restart"),
    ]
}
