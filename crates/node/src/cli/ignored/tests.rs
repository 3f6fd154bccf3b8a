use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::Arg;

use super::*;
use crate::cli::{Output, ParseError, parse};
use crate::commands::access::CredentialCommand;

/// Returns every command that can run, with its name.
fn commands() -> Vec<(String, clap::Command)> {
    let mut found = Vec::new();
    let mut open = vec![(String::new(), crate::cli::command())];
    while let Some((name, command)) = open.pop() {
        for inner in command.get_subcommands() {
            open.push((format!("{name} {}", inner.get_name()).trim().to_owned(), inner.clone()));
        }
        if !command.is_subcommand_required_set() {
            found.push((name, command));
        }
    }
    found
}

fn try_parse(line: &str) -> Result<Cli, ParseError> {
    // An empty file keeps this machine's installed configuration out. It is no flag of the line under test.
    let isolation = if line.contains("--config") || line.contains("--data-dir") {
        ""
    } else {
        "--config /dev/null"
    };
    parse(&Vec::from_iter(
        format!("engenho {isolation} {line}")
            .split_whitespace()
            .map(OsString::from),
    ))
}

fn parsed(line: &str) -> Cli {
    try_parse(line).unwrap_or_else(|error| panic!("{line}: {error:?}"))
}

fn warned(line: &str) -> Vec<String> {
    let all = warnings(&parsed(line));
    let flags = all.iter().filter_map(|warning| warning.split(' ').next());
    flags
        .filter(|flag| flag.starts_with("--") && line.contains(flag))
        .map(str::to_owned)
        .collect()
}

/// Returns an argument with a value that it accepts.
fn sample(arg: &Arg) -> String {
    let flag = arg.get_long().map(|long| format!("--{long}"));
    if !arg.get_action().takes_values() {
        return flag.unwrap();
    }
    let probe = clap::Command::new("probe").arg(Arg::new("value").value_parser(arg.get_value_parser().clone()));
    let choices = arg
        .get_possible_values()
        .into_iter()
        .rev()
        .map(|value| value.get_name().to_owned());
    let others = ["1", "1h", "a/b", "a=b", "/a", "UTC", "127.0.0.1:1", &"0".repeat(64)].map(str::to_owned);
    let value = choices
        .chain(others)
        .find(|value| probe.clone().try_get_matches_from(["probe", value]).is_ok());
    let value = value.unwrap_or_else(|| panic!("add a sample value for {}", arg.get_id()));
    flag.map_or(value.clone(), |flag| format!("{flag}={value}"))
}

fn required(command: &clap::Command) -> String {
    // These commands need one argument of a group.
    let chosen = match command.get_name() {
        "drain" | "reboot" => "member",
        "shutdown" => "all",
        _ => "claim",
    };
    let needed = command
        .get_arguments()
        .filter(|arg| arg.is_required_set() || arg.get_id() == chosen);
    Vec::from_iter(needed.map(sample)).join(" ")
}

#[test]
fn every_command_uses_refuses_or_warns_about_each_global_flag() {
    use engenho_admin::Target;
    for (name, command) in commands() {
        let line = format!("{name} {}", required(&command));
        let scope = parsed(&line).command.profile().scope;
        assert_eq!(warned(&line), [""; 0], "{line}");
        let local = format!("{line} --data-dir /d");
        let remote = format!("{line} --kubeconfig /k --context c");
        let is_unused = matches!(scope, Scope::Kubeconfig | Scope::Offline);
        assert_eq!(warned(&local) == ["--data-dir"], is_unused, "{local}");
        match (scope, crate::commands::target::of(&parsed(&remote))) {
            (Scope::Host | Scope::Offline, Ok(_)) => assert_eq!(warned(&remote), ["--kubeconfig", "--context"]),
            (Scope::Member | Scope::Repository, Err(error)) => assert_eq!(error.exit_code(), 2),
            (Scope::Cluster | Scope::MemberAndCluster | Scope::Kubeconfig, Ok(Target::Cluster(context))) => {
                assert_eq!(
                    (context.path.to_str(), context.name.as_deref()),
                    (Some("/k"), Some("c"))
                );
            }
            _ => panic!("{remote}: the target does not fit {scope:?}"),
        }
    }
}

/// Checks the scopes against the commands themselves: the error names the path that the command has tried.
#[test]
fn every_cluster_command_opens_the_given_target() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing").display().to_string();
    for (name, command) in &commands() {
        if parsed(&format!("{name} {}", required(command))).command.profile().scope != Scope::Cluster {
            continue;
        }
        let change = match name.as_str() {
            "formation set" => "--voters 3",
            "restore" => "cm/a",
            _ => "",
        };
        for flag in ["--data-dir", "--kubeconfig"] {
            let line = format!("{name} {} {change} {flag} {missing}", required(command));
            let error = crate::commands::execute(parsed(&line)).unwrap_err();
            assert!(error.message.contains(&missing), "{line}: {}", error.message);
        }
    }
}

#[test]
fn every_flag_in_front_of_a_subcommand_is_used_or_reported() {
    for (name, parent) in commands() {
        if parent.is_args_conflicts_with_subcommands_set() {
            continue;
        }
        for inner in parent.get_subcommands() {
            for (arg, long) in parent.get_arguments().filter_map(|arg| Some((arg, arg.get_long()?))) {
                let companion = if long == "group" { "--user=u" } else { "" };
                let line = format!(
                    "{name} {} {companion} {} {}",
                    sample(arg),
                    inner.get_name(),
                    required(inner)
                );
                let is_used = parsed(&line).effective.origin(long) == Origin::Flag;
                assert_eq!(
                    is_used,
                    inner.get_arguments().any(|own| own.get_long() == Some(long)),
                    "{line}"
                );
                let is_refused = name == "import" && long == "dry-run";
                assert_ne!(
                    is_used || is_refused,
                    warned(&line).contains(&format!("--{long}")),
                    "{line}"
                );
            }
        }
    }
    let Command::Ticket(args) = parsed("ticket -o json revoke -- a").command else {
        panic!("another command was parsed");
    };
    assert!(matches!(args.command, Some(CredentialCommand::Revoke { output, .. }) if output.output == Output::Json));
    assert!(matches!(
        try_parse("upgrade ./new --yes finalize"),
        Err(ParseError::Usage(_))
    ));
}

#[test]
fn flag_is_reported_only_in_the_combination_that_ignores_it() {
    for (flag, ignoring, using) in [
        ("--data-dir=/d", "status --kubeconfig k", "import finish --kubeconfig k"),
        ("--data-dir=/d", "chain log --bundle b", "chain log"),
        ("--data-dir=/d", "dev --dir a", "dev"),
        ("--config=/dev/null", "config check f", "config check"),
        ("--config=/dev/null", "completion zsh", "version"),
        ("--output=wide", "binary ls", "image ls"),
        ("--force", "uninstall", "uninstall --data"),
        ("--cni=/c", "doctor --runtime none", "doctor"),
        (
            "--snapshot-dir=d",
            "snapshot list --snapshot-s3 s3://b",
            "snapshot list",
        ),
        (
            "--s3-region=r",
            "snapshot save f --passphrase-file p",
            "snapshot save s3://b/f --passphrase-file p",
        ),
        ("--s3-region=r", "up", "up --volume-backup-repository s3://b"),
        (
            "--yes",
            "volume restore --all --repository r --passphrase-file p",
            "volume delete v",
        ),
        ("--ssh-command=s", "import volumes --move", "import volumes"),
        ("--fake-ready-after-ms=1", "dev", "dev --fake-nodes 1"),
        ("--pod-cidr=10.1.0.0/16", "join t", "up"),
        ("--pod-mtu=1400", "up --runtime none", "up --cni chained"),
        ("--audit-policy=p", "join t --witness", "join t"),
        ("--gateway-access-log", "up --disable dns,gateway", "up --disable dns"),
        ("--helm-job-image=helm:4", "up --disable helm", "up --disable dns"),
        (
            "--volume-backup-keep-weekly=1",
            "up",
            "up --volume-backup-repository /r",
        ),
    ] {
        assert_eq!(
            warned(&format!("{ignoring} {flag}")),
            [flag.split('=').next().unwrap()],
            "{ignoring}"
        );
        assert_eq!(warned(&format!("{using} {flag}")), [""; 0], "{using}");
    }
}

#[test]
fn class_and_default_runtime_add_each_warning_once() {
    let added =
        |flags: &str, class, no_pods| admission_warnings(&parsed(&format!("up {flags}")).effective, class, no_pods);
    let flags = "--pod-mtu=1400 --snapshot-keep=2 --authorization-config=a";
    assert_eq!(added(flags, Class::Control, None), [""; 0]);
    assert_eq!(
        added(flags, Class::Control, Some("no root")),
        ["--pod-mtu has no effect without pods: no root"]
    );
    assert_eq!(
        added(flags, Class::Node, None),
        ["--snapshot-keep has no effect on a member that joined with a --node ticket"]
    );
    assert_eq!(added(flags, Class::Witness, Some("no root")).len(), 3);
    assert_eq!(warned(&format!("up --witness {flags}")).len(), 3);
    assert_eq!(added(&format!("--witness {flags}"), Class::Witness, None), [""; 0]);
}

#[test]
fn witness_warns_about_exactly_the_settings_that_it_does_not_use() {
    let mut flags = parsed("up").effective;
    for row in SETTINGS {
        flags.replace(row.key, vec!["x".to_owned()]);
    }
    let mut audit = Audit::new(&flags, &flags);
    audit.witness_flags("on a witness");
    let unused = SETTINGS.iter().filter(|row| row.used_by != UsedBy::All);
    assert_eq!(
        BTreeSet::from_iter(audit.ignored.iter().map(|(flag, _)| *flag)),
        BTreeSet::from_iter(unused.map(|row| row.key).chain(["runtime"]))
    );
}

#[test]
fn install_counts_the_installed_settings() {
    let given = parsed("install --volume-backup-keep 3").effective;
    let count = |merged: &str| install_warnings(&given, &parsed(merged).effective).len();
    assert_eq!((count("up"), count("up --volume-backup-repository /r")), (1, 0));
}

#[test]
fn flag_wins_over_a_conflicting_key_of_the_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "merge = true\nsnapshot-s3 = 's3://b'\nname = 'a'\n").unwrap();
    let cli = |line: &str| parsed(&format!("{line} --config {}", file.path().display()));
    let merges = |line| matches!(cli(line).command, Command::Kubeconfig(args) if args.merge);
    assert!(merges("kubeconfig"));
    assert!(!merges("kubeconfig --out f"));
    assert!(!cli("snapshot list --snapshot-dir d").effective.has("snapshot-s3"));
    assert!(cli("up --snapshot-dir d").effective.has("snapshot-s3"));
    assert!(warnings(&cli("dev")).concat().contains("`name` has no effect"));
}
