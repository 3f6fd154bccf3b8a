//! Flags that disable and configure the built-in components.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{ArgMatches, Args, ValueEnum};
use engenho_content::{InvalidReference, Reference};

use super::node_flags::CONTROL_PLANE;
use super::{Component, EffectiveConfig};

/// The value of `--disable` that has no [`Component`], because that enum is exhaustive.
pub(crate) const HELM: &str = "helm";

/// A member's flags for its built-in components.
#[derive(Debug, Clone, Args)]
pub(crate) struct ComponentFlags {
    /// Default image of the Jobs that run Helm for HelmCharts [must match on all members] [default: k3s's klipper-helm]
    #[arg(long, value_name = "REF", value_parser = image, help_heading = CONTROL_PLANE)]
    helm_job_image: Option<String>,
}

/// Makes `--disable` accept [`HELM`] in a command and its subcommands.
///
/// The derived parsers require a [`Component`] for each value, so `helm` is parsed as the component that includes it.
/// Read the matches with [`disabled`], which omits it.
pub(super) fn accept_helm(command: clap::Command) -> clap::Command {
    let parser = names().map(|name| Component::from_str(&name, false).unwrap_or(Component::Controllers));
    let command = command.mut_args(|arg| match arg.get_long() {
        Some("disable") => arg.value_parser(parser.clone()),
        _ => arg,
    });
    command.mut_subcommands(accept_helm)
}

fn names() -> PossibleValuesParser {
    let helm = PossibleValue::new(HELM).help("The Jobs that run Helm for HelmCharts; installed releases stay");
    let components = Component::value_variants()
        .iter()
        .filter_map(ValueEnum::to_possible_value);
    PossibleValuesParser::new(components.chain([helm]))
}

/// Returns the values of the invoked subcommand's `--disable` without [`HELM`], or `None` if the flag is not set.
pub(super) fn disabled(mut matches: &ArgMatches) -> Option<Vec<Component>> {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    let names = matches.try_get_raw("disable").ok()??;
    let components = names.filter_map(|name| Component::from_str(name.to_str()?, false).ok());
    Some(components.collect())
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

    use clap::error::ErrorKind;
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::cli::{Cli, Command, DevArgs, NodeFlags, ParseError};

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

    #[derive(Debug, Parser)]
    struct Own<T: Args> {
        #[command(flatten)]
        flags: T,
    }

    fn check_own_parser<T: Args + std::fmt::Debug>(field: fn(&T) -> &[Component]) {
        let line = ["own", "--disable=dns,proxy", "--disable=gateway"];
        let expected = [Component::Dns, Component::Proxy, Component::Gateway];
        assert_eq!(field(&Own::<T>::try_parse_from(line).unwrap().flags), expected);
        assert_eq!(field(&Own::<T>::try_parse_from(["own"]).unwrap().flags), []);

        let matches = Own::<T>::command().try_get_matches_from(line).unwrap();
        assert!(matches.get_many::<Component>("disable").unwrap().eq(&expected));

        let error = Own::<T>::try_parse_from(["own", "--disable=helm"]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidValue);
    }

    #[test]
    fn parser_of_another_program_fills_the_public_fields() {
        check_own_parser::<NodeFlags>(|flags| &flags.disable);
        check_own_parser::<DevArgs>(|args| &args.disable);
    }

    #[test]
    fn helm_disables_no_other_component() {
        for (flags, file) in [("--disable helm", ""), ("", "disable = ['helm']")] {
            let mut cli = parse(flags, file).unwrap();
            assert_eq!(cli.command.node_flags().unwrap().disable, []);
        }
        let mut own = Own::<Cli>::try_parse_from(["own", "up", "--disable=helm,dns"]).unwrap();
        assert_eq!(own.flags.command.node_flags().unwrap().disable, [Component::Dns]);
    }

    #[test]
    fn hint_for_helm_controller_names_helm() {
        let Err(ParseError::Usage(error)) = parse("--disable helm-controller", "") else {
            panic!("expected a usage error");
        };
        let error = format!("{error:?}");
        assert!(error.contains("is from k3s; use --disable helm\""), "{error}");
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
