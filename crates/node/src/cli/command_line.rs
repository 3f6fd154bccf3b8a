//! The root of the command tree.

use clap::Parser;

use super::{Common, EffectiveConfig};
use crate::commands::Command;

/// The parsed command line.
#[derive(Debug, Parser)]
#[command(
    name = "engenho",
    version,
    about = "Run a Kubernetes cluster on any set of machines, from one binary",
    disable_help_subcommand = true,
    after_help = "Examples:\n  \
        engenho install           # create a cluster, running as a service\n  \
        engenho up                # create a cluster, running in the foreground\n  \
        engenho ticket            # print a ticket for another machine\n  \
        engenho join engenho1...  # join the cluster from that machine\n  \
        engenho status            # list the members and their roles\n  \
        engenho dev               # try a three-member cluster on this machine\n\n\
        A member is one engenho process, usually one per machine. Voters and standbys (Raft learners) hold a replica\n\
        of the store. Workers hold none and forward API requests. The cluster assigns these roles automatically.\n\n\
        Every flag can also be set as ENGENHO_FLAG_NAME in the environment, or as `flag-name = ...` in the --config file.\n\n\
        Exit codes: 0 success, 1 failure, 2 usage error, 3 no quorum, 4 not allowed."
)]
pub struct Cli {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
    /// The values of the command's flags as text, and their origins.
    #[arg(skip)]
    pub effective: EffectiveConfig,
}

impl Cli {
    /// Returns the invoked command with its subcommands, such as `engenho chain show`.
    pub(crate) fn invoked(&self) -> String {
        format!("engenho {}", self.effective.command())
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::path::Path;

    use engenho_settings::config::Mode;

    use super::*;
    use crate::cli::ParseError;

    fn parse(flags: &str, file: &str) -> Result<Cli, ParseError> {
        let config = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&config, file).unwrap();
        let line = format!("engenho up --config {} {flags}", config.path().display());
        crate::cli::parse(&Vec::from_iter(line.split_whitespace().map(OsString::from)))
    }

    #[test]
    fn helm_is_configured_by_flags_and_by_keys() {
        let options = |flags, file| {
            let node = parse(flags, file).unwrap().command.node_flags().unwrap().clone();
            let config = node.into_config(Mode::Up, Path::new("/d")).unwrap();
            assert!(!config.control.without_controllers);
            config.helm
        };
        assert_eq!(options("--disable dns", ""), engenho_helm::Options::default());
        for given in [
            options("--disable dns,helm --helm-job-image helm:4", "helm-job-image = 'other'"),
            options("", "disable = ['helm']\nhelm-job-image = 'helm:4'"),
        ] {
            assert_eq!((given.is_disabled, given.job_image.as_deref()), (true, Some("helm:4")));
        }
    }

    #[test]
    fn malformed_job_image_is_a_usage_error() {
        for image in [
            "",
            "Helm",
            "helm:",
            "helm 4",
            "https://example.org/helm",
            "helm@sha256:0",
        ] {
            let Err(ParseError::Usage(error)) = parse("", &format!("helm-job-image = '{image}'")) else {
                panic!("{image}");
            };
            for part in ["invalid image reference", "from `helm-job-image` in"] {
                assert!(error.message.contains(part), "{}", error.message);
            }
        }
    }

    #[test]
    fn hint_for_helm_controller_names_helm() {
        let Err(ParseError::Usage(error)) = parse("--disable helm-controller", "") else {
            panic!("expected a usage error");
        };
        let error = format!("{error:?}");
        assert!(error.contains("is from k3s; use --disable helm\""), "{error}");
    }
}
