//! Parsing of arguments, environment and configuration file into a [`Cli`], and conversion of clap's errors to a
//! message and a hint.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use clap::builder::BoolishValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};
use foundation::finding::Finding;

use super::config_file::{ConfigFile, config_path};
use super::precedence::Corrections;
use super::{CONFIG_FILE, Cli, EffectiveConfig, Origin, variable};
use crate::commands::Command as Parsed;
use crate::commands::config::ConfigCommand;
use crate::output::CommandError;

/// The reason that parsing produced no command to run.
#[derive(Debug)]
pub enum ParseError {
    /// The user requested `--help` or `--version`.
    Help(clap::Error),
    /// The command line, environment or configuration file is invalid.
    Usage(CommandError),
}

/// Returns the clap command tree with its environment variables, before the configuration file is applied.
pub fn command() -> Command {
    let log_is_filter = std::env::var("ENGENHO_LOG").is_ok_and(|value| !matches!(value.as_str(), "json" | "text"));
    let level_is_set = std::env::var_os("ENGENHO_LOG_LEVEL").is_some();
    let root = super::help::with_groups(Cli::command());
    adjust(root, &mut |arg| {
        let arg = match arg.get_action() {
            ArgAction::SetTrue => arg.value_parser(BoolishValueParser::new()),
            _ => arg,
        };
        match arg.get_long().filter(|_| !arg.is_hide_set()).map(str::to_owned) {
            // `ENGENHO_LOG` is the variable of `--log`, but by convention a log filter. Its value decides which flag it
            // sets.
            Some(long) if long == "log" && log_is_filter => arg,
            Some(long) if long == "log-level" && log_is_filter && !level_is_set => arg.env("ENGENHO_LOG"),
            Some(long) => arg.env(variable(&long)).hide_env_values(true),
            None => arg,
        }
    })
}

fn adjust(command: Command, change: &mut dyn FnMut(Arg) -> Arg) -> Command {
    command
        .mut_args(&mut *change)
        .mut_subcommands(|subcommand| adjust(subcommand, change))
}

/// Returns every long flag that is a valid key in the configuration file.
fn keys(command: &Command) -> BTreeSet<String> {
    let own = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set())
        .filter_map(Arg::get_long)
        .filter(|long| !matches!(*long, "config" | "help" | "version"));
    let mut keys: BTreeSet<String> = own.map(str::to_owned).collect();
    keys.extend(command.get_subcommands().flat_map(self::keys));
    keys
}

/// Makes the file's values the defaults of the corresponding flags.
fn with_settings(command: Command, settings: &ConfigFile) -> Result<Command, CommandError> {
    let mut wrong = None;
    let command = adjust(command, &mut |arg| {
        let Some((long, values)) = arg.get_long().and_then(|long| settings.values.get_key_value(long)) else {
            return arg;
        };
        if values.len() != 1 && !matches!(arg.get_action(), ArgAction::Append) {
            wrong = Some(long.clone());
            return arg;
        }
        arg.required(false).default_values(values.clone())
    });
    match wrong {
        None => Ok(command),
        Some(long) => Err(CommandError::usage(
            format!(
                "invalid configuration file {}: `{long}` does not take a list",
                settings.path.display()
            ),
            format!("set `{long}` to a single value"),
        )),
    }
}

/// Parses the arguments of the process, which start with the program name.
pub fn parse(arguments: &[OsString]) -> Result<Cli, ParseError> {
    // The tests of an operator have nothing to do with a member on the same machine.
    if arguments.get(1).is_some_and(|name| name == "envtest") {
        return parse_with(arguments, &ConfigFile::default());
    }
    if let Some(path) = config_path(arguments, std::env::var_os("ENGENHO_CONFIG")) {
        let settings = ConfigFile::read(&path, &keys(&command())).map_err(ParseError::Usage)?;
        return parse_with(arguments, &settings);
    }
    let cli = parse_with(arguments, &ConfigFile::default())?;
    if !uses_installed_file(&cli) {
        return Ok(cli);
    }
    let installed = ConfigFile::read(Path::new(CONFIG_FILE), &keys(&command())).map_err(ParseError::Usage);
    let parsed = installed.and_then(|mut settings| {
        if !matches!(cli.command, Parsed::Up(_) | Parsed::Config(_)) {
            // Otherwise `engenho ticket` would create witness tickets.
            settings.values.remove("witness");
        }
        parse_with(arguments, &settings)
    });
    match (parsed, &cli.command) {
        // A setting of the cluster can be undone whatever the state of the file.
        (parsed, Parsed::Config(ConfigCommand::Settings(_))) => Ok(parsed.unwrap_or(cli)),
        (Err(error), Parsed::Up(_) | Parsed::Join(_) | Parsed::Config(_)) => Err(error),
        // These commands would act on the default data directory, which may be the wrong one.
        (Err(error), Parsed::Reset(_) | Parsed::Restore(_) | Parsed::Snapshot(_) | Parsed::Volume(_)) => Err(error),
        // A member keeps running with an invalid file, and `status` must still work to report it.
        (parsed, _) => Ok(parsed.unwrap_or(cli)),
    }
}

/// Returns whether the command reads [`CONFIG_FILE`], because it targets the member that `install` set up.
fn uses_installed_file(cli: &Cli) -> bool {
    let is_independent = matches!(
        cli.command,
        Parsed::Dev(_)
            | Parsed::Envtest(_)
            | Parsed::Install(_)
            | Parsed::Uninstall(_)
            | Parsed::Config(ConfigCommand::Check { .. } | ConfigCommand::Schema)
    );
    !is_independent
        && cli.effective.origin("data-dir") == Origin::Default
        && rustix::process::geteuid().is_root()
        && Path::new(CONFIG_FILE).exists()
}

/// Returns a warning if the file `installed` configures the member in `data_dir`, which was started without any file.
pub(crate) fn unread_file_warning(installed: &Path, data_dir: &Path) -> Option<Finding> {
    let file = ConfigFile::read(installed, &keys(&command())).ok()?;
    let configured = file.values.get("data-dir").and_then(|values| values.first());
    let configured = configured.map_or_else(super::default_data_dir, Into::into);
    (configured.canonicalize().ok()? == data_dir.canonicalize().ok()?).then(|| {
        let path = installed.display();
        let message = format!("this member runs without its settings in {path}, because --data-dir is given");
        Finding::warning(
            "ConfigurationUnread",
            message,
            format!("restart it with --config {path}"),
        )
    })
}

fn parse_with(arguments: &[OsString], settings: &ConfigFile) -> Result<Cli, ParseError> {
    let (mut cli, command, matches) = parse_once(arguments, settings)?;
    let corrections = Corrections::find(&command, &matches, settings).map_err(ParseError::Usage)?;
    if let Some((arguments, settings)) = corrections.apply(arguments, settings) {
        (cli, ..) = parse_once(&arguments, &settings)?;
    }
    cli.effective.stray = corrections.stray;
    Ok(cli)
}

fn parse_once(arguments: &[OsString], settings: &ConfigFile) -> Result<(Cli, Command, ArgMatches), ParseError> {
    let mut command = with_settings(command(), settings).map_err(ParseError::Usage)?;
    let matches = command.try_get_matches_from_mut(arguments);
    let (mut cli, matches) = matches
        .and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)))
        .map_err(|error| {
            match error.use_stderr() && error.kind() != ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
                true => ParseError::Usage(describe(&error, &command, arguments, settings)),
                false => ParseError::Help(error),
            }
        })?;
    let file_keys = settings.values.keys().cloned().collect();
    cli.effective = EffectiveConfig::new(&command, &matches, &settings.path, file_keys);
    Ok((cli, command, matches))
}

/// Converts a clap error to a one-line message and a one-line hint.
fn describe(error: &clap::Error, command: &Command, arguments: &[OsString], settings: &ConfigFile) -> CommandError {
    let text = error.render().to_string();
    if text.contains(revoada_core::join_secret::PREFIX) {
        return super::join_secret::misplaced();
    }
    let mut paragraphs = text.split("\n\n");
    let first = paragraphs.next().unwrap_or_default();
    let mut message = one_line(first.strip_prefix("error: ").unwrap_or(first));
    if let Some(origin) = origin(error, arguments, settings) {
        message = format!("{message} ({origin})");
    }
    let invoked = invoked(command, arguments);
    if let Some(hint) = super::kind::hint(error, arguments).or_else(|| super::k3s::hint(error, &invoked)) {
        return CommandError::usage(message, hint);
    }
    if is_split_ticket(error, arguments) {
        // clap's message would print a part of the secret.
        return CommandError::usage(
            "unexpected argument after the ticket",
            "put the ticket in double quotes if it has spaces or line breaks",
        );
    }
    let tips: Vec<_> = text
        .lines()
        .filter_map(|line| line.trim().strip_prefix("tip: "))
        .collect();
    let hint = match tips.is_empty() {
        false => tips.join("; "),
        true => format!("see `{invoked} --help`"),
    };
    CommandError::usage(message, hint)
}

/// Returns whether the rejected argument is a word that directly follows a ticket.
fn is_split_ticket(error: &clap::Error, arguments: &[OsString]) -> bool {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) else {
        return false;
    };
    let follows = |pair: &[OsString]| pair[0].to_string_lossy().starts_with("engenho1") && pair[1] == word.as_str();
    !word.starts_with('-') && arguments.windows(2).any(follows)
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the source of a rejected value, unless the value is on the command line.
fn origin(error: &clap::Error, arguments: &[OsString], settings: &ConfigFile) -> Option<String> {
    if !matches!(error.kind(), ErrorKind::ValueValidation | ErrorKind::InvalidValue) {
        return None;
    }
    let Some(ContextValue::String(shown)) = error.get(ContextKind::InvalidArg) else {
        return None;
    };
    let long = shown.strip_prefix("--")?.split([' ', '=']).next()?;
    let given = arguments
        .iter()
        .filter_map(|argument| argument.to_str())
        .any(|argument| {
            let flag = argument.split('=').next().unwrap_or_default();
            flag.strip_prefix("--") == Some(long) || (long == "output" && argument.starts_with("-o"))
        });
    if given {
        return None;
    }
    let name = variable(long);
    if std::env::var_os(&name).is_some() {
        return Some(format!("from {name} in the environment"));
    }
    let set = settings.values.contains_key(long);
    set.then(|| format!("from `{long}` in {}", settings.path.display()))
}

/// Returns the invoked command with its subcommands, such as `engenho chain show`.
fn invoked(command: &Command, arguments: &[OsString]) -> String {
    let mut words = vec![command.get_name().to_owned()];
    let mut at = command;
    for argument in arguments.iter().skip(1) {
        if let Some(next) = at
            .get_subcommands()
            .find(|next| OsStr::new(next.get_name()) == argument)
        {
            words.push(next.get_name().to_owned());
            at = next;
        }
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Output;
    use crate::commands::volume::VolumeCommand;

    fn arguments(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn unread_file_is_reported_only_for_its_own_member() {
        let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let file = own.path().join("config.toml");
        assert_eq!(unread_file_warning(&file, own.path()), None);
        std::fs::write(&file, format!("data-dir = {:?}", own.path())).unwrap();
        let warning = unread_file_warning(&file, &own.path().join(".")).unwrap().to_string();
        assert!(warning.ends_with(&format!("--config {}", file.display())), "{warning}");
        assert_eq!(unread_file_warning(&file, other.path()), None);
    }

    fn refused(line: &str) -> CommandError {
        match parse(&arguments(line)) {
            Err(ParseError::Usage(error)) => error,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn command_tree_passes_clap_assertions() {
        command().debug_assert();
    }

    #[test]
    fn guarded_commands_are_forced_only_on_request() {
        for line in ["drain n2", "leave", "expel n2", "reset --data", "uninstall --data"] {
            for (flag, expected) in [("", false), (" --force", true)] {
                let force = match parse(&arguments(&format!("engenho {line}{flag}"))).unwrap().command {
                    Parsed::Drain(args) => args.force,
                    Parsed::Leave(args) => args.force,
                    Parsed::Expel(args) => args.force,
                    Parsed::Reset(args) => args.force,
                    Parsed::Uninstall(args) => args.force,
                    other => panic!("{other:?}"),
                };
                assert_eq!(force, expected, "{line}");
            }
        }
    }

    #[test]
    fn global_flags_are_parsed_after_a_subcommand() {
        let line = "engenho volume move shop/data --replicas 2 --data-dir /d --dev ci --config /dev/null";
        let cli = parse(&arguments(line)).unwrap();
        assert_eq!(cli.invoked(), "engenho volume move");
        assert_eq!(cli.common.data_dir, Path::new("/d"));
        assert_eq!(cli.common.dev_cluster(), Some("ci"));
        let Parsed::Volume(VolumeCommand::Move(args)) = cli.command else {
            panic!("another command was parsed");
        };
        assert_eq!(args.replicas, Some(2));
    }

    #[test]
    fn every_command_has_examples() {
        fn check(command: &Command) {
            for sub in command.get_subcommands() {
                let help = sub.get_after_help().map(ToString::to_string).unwrap_or_default();
                assert!(help.contains("Examples:"), "{}", sub.get_name());
                check(sub);
            }
        }
        check(&command());
    }

    #[test]
    fn every_flag_has_an_environment_variable() {
        fn check(command: &Command) {
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                if let Some(long) = arg.get_long() {
                    assert_eq!(arg.get_env(), Some(OsStr::new(&variable(long))), "{long}");
                }
            }
            command.get_subcommands().for_each(check);
        }
        if std::env::var_os("ENGENHO_LOG").is_none() {
            check(&command());
        }
    }

    #[test]
    fn usage_errors_have_a_one_line_message_and_a_hint() {
        let error = refused("engenho up --api localhost:1");
        assert!(
            error
                .message
                .starts_with("invalid value 'localhost:1' for '--api <ADDR:PORT>': expected an IP")
        );
        assert_eq!(error.hint, "see `engenho up --help`");
        assert_eq!(error.exit_code(), 2);
        let error = refused("engenho statsu");
        assert_eq!(error.hint, "a similar subcommand exists: 'status'");
        let error = refused("engenho join engenho1aaaa bbbb");
        assert_eq!(error.message, "unexpected argument after the ticket");
        let error = refused("engenho join");
        assert_eq!(
            error.message,
            "the following required arguments were not provided: <TICKET>"
        );
        assert_eq!(error.hint, "see `engenho join --help`");
        let error = refused("engenho up --log xml");
        assert!(
            error.message.contains("[possible values: json, text]"),
            "{}",
            error.message
        );
        assert!(
            refused("engenho chain show x")
                .hint
                .contains("engenho chain show --help")
        );
        for line in [
            "engenho up --label a",
            "engenho up --taint a=b:Never",
            "engenho up --pod-cidr 10.0.0.1/8",
            "engenho up --runtime docker",
            "engenho ticket --uses 0",
            "engenho ticket --expires 1",
            "engenho dev --nodes 0",
            "engenho formation set --voters 4",
            "engenho chain verify --cluster abc",
            "engenho kubeconfig --group g",
            "engenho kubeconfig --merge --out x",
            "engenho up --name Upper",
            "engenho completion tcsh",
        ] {
            assert!(!refused(line).message.contains('\n'), "{line}");
        }
    }

    /// Parses a command line with the given environment variables. The test binary re-executes itself, because a
    /// process cannot safely change its environment while other threads read it.
    fn parsed_in(line: &str, environment: &[(&str, &str)]) -> String {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ENGENHO_")) {
            child.env_remove(name);
        }
        let child = child
            .args([
                "--exact",
                "cli::parse::tests::print_parsed_command",
                "--ignored",
                "--nocapture",
            ])
            .env("TEST_LINE", line)
            .envs(environment.iter().copied());
        let output = child.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let printed = text.split("<<").nth(1).and_then(|rest| rest.split(">>").next());
        printed.unwrap_or_else(|| panic!("{text}")).to_owned()
    }

    #[test]
    #[ignore = "helper that the environment variable tests run in a child process"]
    fn print_parsed_command() {
        let Ok(line) = std::env::var("TEST_LINE") else { return };
        let printed = match parse(&arguments(&line)) {
            Ok(cli) => match cli.command {
                Parsed::Up(args) => {
                    let (node, log) = (&args.node, &args.node.log);
                    format!("{} {} {:?} {}", node.zone, node.no_discovery, log.log, log.log_level)
                }
                _ => cli.common.data_dir.display().to_string(),
            },
            Err(ParseError::Usage(error)) => format!("error {} {}", error.exit_code(), error.message),
            Err(ParseError::Help(_)) => "help".to_owned(),
        };
        println!("<<{printed}>>");
    }

    #[test]
    fn precedence_is_flag_environment_file_default() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("e.toml");
        std::fs::write(&path, "data-dir = '/from/file'\n").unwrap();
        let environment = [
            ("ENGENHO_DATA_DIR", "/from/environment"),
            ("ENGENHO_CONFIG", path.to_str().unwrap()),
        ];
        assert_eq!(
            parsed_in("engenho leave --data-dir /from/flag", &environment),
            "/from/flag"
        );
        assert_eq!(parsed_in("engenho leave", &environment), "/from/environment");
        assert_eq!(parsed_in("engenho leave", &environment[1..]), "/from/file");
        let with_flag = format!("engenho leave --config {}", path.display());
        assert_eq!(parsed_in(&with_flag, &[]), "/from/file");
        assert_ne!(parsed_in("engenho leave", &[]), "/from/file");
    }

    #[test]
    fn environment_values_are_parsed_and_named_in_errors() {
        let up = |environment: &[(&str, &str)]| parsed_in("engenho up", environment);
        assert_eq!(
            up(&[("ENGENHO_ZONE", "z"), ("ENGENHO_NO_DISCOVERY", "1")]),
            "z true Text info"
        );
        assert_eq!(up(&[("ENGENHO_NO_DISCOVERY", "false")]), " false Text info");
        assert_eq!(
            parsed_in("engenho ticket", &[("ENGENHO_EXPIRES", "soon")]),
            "error 2 invalid value 'soon' for '--expires <DURATION>': expected a duration such as 90s, 30m, 24h, 30d or 1h30m \
             (from ENGENHO_EXPIRES in the environment)"
        );
    }

    #[test]
    fn engenho_log_sets_format_or_filter() {
        let up = |environment: &[(&str, &str)]| parsed_in("engenho up", environment);
        assert_eq!(up(&[("ENGENHO_LOG", "json")]), " false Json info");
        assert_eq!(
            up(&[("ENGENHO_LOG", "warn,revoada=debug")]),
            " false Text warn,revoada=debug"
        );
        assert_eq!(
            up(&[("ENGENHO_LOG", "debug"), ("ENGENHO_LOG_LEVEL", "warn")]),
            " false Text warn"
        );
    }

    #[test]
    fn help_and_version_are_not_usage_errors() {
        for line in [
            "engenho --help",
            "engenho up --help",
            "engenho --version",
            "engenho chain log -h",
        ] {
            assert!(matches!(parse(&arguments(line)), Err(ParseError::Help(_))), "{line}");
        }
    }

    #[test]
    fn output_has_a_short_flag_and_an_alias() {
        let output = |line: &str| match parse(&arguments(line)).unwrap().command {
            Parsed::Status(args) => args.output.output,
            other => panic!("{other:?}"),
        };
        assert_eq!(output("engenho status -o json"), Output::Json);
        assert_eq!(output("engenho status -ojson"), Output::Json);
        assert_eq!(output("engenho status -o text"), Output::Table);
        assert_eq!(output("engenho status"), Output::Table);
    }

    #[test]
    fn config_file_sets_defaults_that_flags_override() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("e.toml");
        std::fs::write(
            &path,
            "zone = 'file'\nlabel = ['a=b', 'c=d']\nno-discovery = true\ndata-dir = '/d'\nuses = 7\nout = 'x'\n",
        )
        .unwrap();
        let cli = |rest: &str| parse(&arguments(&format!("engenho {rest} --config {}", path.display())));
        let parsed = cli("up").unwrap();
        assert_eq!(parsed.common.data_dir, std::path::Path::new("/d"));
        let Parsed::Up(args) = parsed.command else { panic!() };
        assert_eq!(
            (args.node.zone.as_str(), args.node.label.len(), args.node.no_discovery),
            ("file", 2, true)
        );
        let Parsed::Up(args) = cli("up --zone flag --label x=y").unwrap().command else {
            panic!()
        };
        assert_eq!((args.node.zone.as_str(), args.node.label.len()), ("flag", 1));
        let Parsed::Ticket(args) = cli("ticket").unwrap().command else {
            panic!()
        };
        assert_eq!(args.uses, 7);
        assert!(cli("chain export").is_ok());

        std::fs::write(&path, "zone = ['a', 'b']\n").unwrap();
        let Err(ParseError::Usage(error)) = cli("up") else {
            panic!()
        };
        assert!(error.message.ends_with("`zone` does not take a list"));
        std::fs::write(&path, "uses = 0\n").unwrap();
        let Err(ParseError::Usage(error)) = cli("ticket") else {
            panic!()
        };
        assert!(
            error.message.contains(&format!("from `uses` in {}", path.display())),
            "{}",
            error.message
        );
        std::fs::write(&path, "stop-with-stdin = true\n").unwrap();
        assert!(matches!(cli("up"), Err(ParseError::Usage(_))));
        assert!(matches!(
            parse(&arguments("engenho up --config /nonexistent")),
            Err(ParseError::Usage(_))
        ));
    }
}
