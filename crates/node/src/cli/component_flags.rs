//! Flags that disable and configure the built-in components.

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Arg, ArgAction, Args, ValueEnum};
use engenho_engine::content::{InvalidReference, Reference};

use super::node_flags::CONTROL_PLANE;
use super::{Component, EffectiveConfig};

/// The value of `--disable` that has no [`Component`], because that enum is exhaustive.
pub(crate) const HELM: &str = "helm";

/// A member's flags for its built-in components.
#[derive(Debug, Clone, Args)]
pub struct ComponentFlags {
    /// Built-in component to disable, so that an add-on can replace it; repeatable [must match on all members]
    #[arg(long, value_name = "COMPONENT", value_parser = names(), value_delimiter = ',', help_heading = CONTROL_PLANE)]
    pub(super) disable: Vec<String>,

    /// Default image of the Jobs that run Helm for HelmCharts [must match on all members] [default: k3s's klipper-helm]
    #[arg(long, value_name = "REF", value_parser = image, help_heading = CONTROL_PLANE)]
    helm_job_image: Option<String>,
}

/// Returns the flag `--disable` of `dev`.
pub(super) fn dev_flag() -> Arg {
    Arg::new("disable")
        .long("disable")
        .value_name("COMPONENT")
        .action(ArgAction::Append)
        .value_parser(names())
        .value_delimiter(',')
        .help("Built-in component to disable, so that an add-on can replace it; repeatable")
}

fn names() -> PossibleValuesParser {
    let helm = PossibleValue::new(HELM).help("The Jobs that run Helm for HelmCharts; installed releases stay");
    let components = Component::value_variants()
        .iter()
        .filter_map(ValueEnum::to_possible_value);
    PossibleValuesParser::new(components.chain([helm]))
}

/// Returns the [`Component`]s among the values of `--disable`.
pub(super) fn components<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<Component> {
    let parsed = names.into_iter().map(|name| Component::from_str(name, false));
    parsed.flatten().collect()
}

/// Checks an image reference. The text is kept, because policies and imported images match on it.
fn image(text: &str) -> Result<String, InvalidReference> {
    text.parse::<Reference>().map(|_| text.to_owned())
}

/// Returns the settings of the HelmChart controller.
pub(crate) fn helm_options(flags: &EffectiveConfig) -> engenho_helm::Options {
    let mut options = engenho_helm::Options::default();
    options.is_disabled = flags.values("disable").iter().any(|name| name == HELM);
    options.job_image = flags.values("helm-job-image").first().cloned();
    options
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command, ParseError};

    fn parse(flags: &str, file: &str) -> Result<Cli, ParseError> {
        let config = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&config, file).unwrap();
        let line = format!("engenho up --config {} {flags}", config.path().display());
        crate::cli::parse(&Vec::from_iter(line.split_whitespace().map(OsString::from)))
    }

    #[test]
    fn helm_is_configured_by_flags_and_by_keys() {
        let options = |flags, file| helm_options(&parse(flags, file).unwrap().effective);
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
    fn other_components_reach_the_public_fields() {
        for command in ["up", "join t", "install", "config show", "dev"] {
            let line = format!("engenho {command} --disable dns,helm --disable core-controllers");
            let disabled = match Cli::try_parse_from(line.split(' ')).unwrap().command {
                Command::Dev(args) => args.disable,
                mut other => other.node_flags().unwrap().disable.clone(),
            };
            assert_eq!(disabled, [Component::Dns, Component::CoreControllers], "{command}");
        }
    }
}
