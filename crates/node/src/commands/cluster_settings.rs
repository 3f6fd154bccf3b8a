//! `engenho config get`, `set`, `unset` and `adopt`: the settings that the cluster stores.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use engenho_admin::{Client, ClientError, Target};
use engenho_cli::output::note;
use engenho_settings::keys;
use engenho_settings::record::{Edits, Stamp, Value};
use engenho_settings::wire::{Effective, GetSettings, Reply, Request, State, View, Written};
use foundation::failure::FailureKind;
use revoada_core::Class;
use serde_json::json;

use super::print_json;
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print, rfc3339, table};

const POLL: Duration = Duration::from_millis(250);
/// Time without any member's progress after which the wait ends.
const STALL: Duration = Duration::from_secs(60);
/// Time that `upgrade finalize` waits for the members' values to be stored.
const UPGRADE_WAIT: Duration = Duration::from_secs(10);

const HARDENED_WARNING: &str = "warning: pods that violate the Pod Security level restricted keep running, but the \
    hardened profile refuses their replacements; see the control pss.restricted in `engenho compliance scan`";

/// A key's state on a member, as (key, member, state).
type Row = (String, String, Effective);

/// Subcommands of `config` for the settings that the cluster stores.
#[derive(Debug, Clone, Subcommand)]
pub enum SettingsCommand {
    /// Show the cluster's settings, who changed them, and their state on each member
    #[command(after_help = "Examples:\n  \
        engenho config get\n  \
        engenho config get audit-policy\n  \
        engenho config get audit-policy --raw > audit.yaml\n  \
        engenho config get --history")]
    Get {
        /// Setting to show for each member [default: all that are set]
        #[arg(value_name = "KEY")]
        key: Option<String>,
        /// List the latest changes
        #[arg(long)]
        history: bool,
        /// Print only the stored value or file, unless it is a secret
        #[arg(long, requires = "key", conflicts_with = "history")]
        raw: bool,
        #[command(flatten)]
        output: OutputFlag,
    },
    /// Store settings in the cluster, and wait until the members have applied them
    #[command(after_help = "Examples:\n  \
        engenho config set authentication-config ./oidc.yaml\n  \
        engenho config set disable gateway,helm\n  \
        engenho config set snapshot-s3=s3://backups/cluster s3-credentials-file=./s3.env\n\n\
        A file is read here and stored with the files that it names. Flags only seed the settings of a new cluster.\n\
        Where a setting needs it, the members restart one at a time. Pods keep running.")]
    Set {
        /// KEY VALUE, or any number of KEY=VALUE
        #[arg(value_name = "SETTING", required = true)]
        settings: Vec<String>,
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Remove settings from the cluster, so that the members use the defaults
    #[command(after_help = "Examples:\n  engenho config unset authorization-config")]
    Unset {
        /// Settings to remove
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Set the cluster's settings to the values of this member's flags, variables and configuration file
    #[command(after_help = "Examples:\n  engenho config adopt --dry-run\n  engenho config adopt audit-policy")]
    Adopt {
        /// Settings to store [default: all that this member sets]
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        change: ChangeFlags,
    },
}

/// Flags of the commands that change settings.
#[derive(Debug, Clone, Args)]
pub struct ChangeFlags {
    /// Only validate, and list the settings that would change
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for the members to apply the change
    #[arg(long, conflicts_with = "dry_run")]
    pub no_wait: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Runs the command.
pub(super) async fn run(command: &SettingsCommand, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let mut is_hardening = false;
    let (request, flags) = match command {
        SettingsCommand::Get {
            key: Some(key),
            raw: true,
            ..
        } => {
            let Reply::Text(Some(text)) = client.call(&Request::Raw { key: key.clone() }).await? else {
                return Err(unexpected_reply());
            };
            return print(&text.replace("\r\n", "\n"));
        }
        SettingsCommand::Get {
            key, history, output, ..
        } => {
            return get(
                client.call(&GetSettings).await?,
                key.as_deref(),
                *history,
                output.output,
            );
        }
        SettingsCommand::Set { settings, change } => {
            let (edits, dry_run) = (edits(settings)?, change.dry_run);
            is_hardening = matches!(&settings[..], [key, value] if key == "profile" && value == "hardened")
                || settings.iter().any(|setting| setting == "profile=hardened");
            (Request::Edit { edits, dry_run }, change)
        }
        SettingsCommand::Unset { keys, change } => {
            let (edits, dry_run) = (keys.iter().map(|key| (key.clone(), None)).collect(), change.dry_run);
            (Request::Edit { edits, dry_run }, change)
        }
        SettingsCommand::Adopt { keys, change } => {
            let (keys, dry_run) = (keys.clone(), change.dry_run);
            (Request::Adopt { keys, dry_run }, change)
        }
    };
    let Reply::Written(written) = client.call(&request).await? else {
        return Err(unexpected_reply());
    };
    if is_hardening && written.changed.iter().any(|key| key == "profile") {
        note(HARDENED_WARNING);
    }
    report(
        &client,
        &written,
        flags,
        matches!(command, SettingsCommand::Unset { .. }),
    )
    .await
}

fn unexpected_reply() -> CommandError {
    CommandError::failed(
        "the member sent an unexpected response",
        "use the same version of engenho as the member",
    )
}

/// Lists the settings that the cluster stores once its format level has risen. The leader does that in the background.
pub(super) async fn report_upgrade(client: &Client) {
    let started = Instant::now();
    while let Ok(view) = client.call(&GetSettings).await {
        if view.complete {
            let stored = Vec::from_iter(view.settings.into_keys()).join(", ");
            if !stored.is_empty() {
                note(&clean(&format!(
                    "the cluster stores {stored}; only `engenho config set` changes its settings now"
                )));
            }
            if !view.exceptions.is_empty() {
                note(&clean(&format!(
                    "warning: the members keep their different values of {}: see `engenho config get`",
                    view.exceptions.join(", ")
                )));
            }
            return;
        }
        if started.elapsed() > UPGRADE_WAIT || view.members.iter().any(|member| member.down) {
            return note(
                "warning: the members' flags apply until all have reported them: see the leader's `engenho status`",
            );
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Parses `KEY VALUE` or `KEY=VALUE...`, and reads the files.
fn edits(words: &[String]) -> Result<Edits, CommandError> {
    let pairs = match words {
        [key, value] if !key.contains('=') => Some(vec![(key.as_str(), value.as_str())]),
        _ => words.iter().map(|word| word.split_once('=')).collect(),
    };
    let pairs = pairs.ok_or_else(|| CommandError::usage("a setting has no value", "pass KEY VALUE, or KEY=VALUE"))?;
    let mut edits = Edits::new();
    for (name, text) in pairs {
        let key = keys::require(name)?;
        let values = match key.is_list {
            true => Vec::from_iter(text.split(',').filter(|item| !item.is_empty()).map(str::to_owned)),
            false if text.is_empty() => {
                let hint = format!("run `engenho config unset {name}` to remove it");
                return Err(CommandError::usage(format!("the value of {name} is empty"), hint));
            }
            false => vec![text.to_owned()],
        };
        let value = Value::read(key, &values).map_err(|error| {
            CommandError::usage(
                format!("failed to load {name}: {error:#}"),
                "pass the path of a valid file on this machine",
            )
        })?;
        if edits.insert(name.to_owned(), Some(value)).is_some() {
            let hint = "pass each key once, and separate the items of a list with commas";
            return Err(CommandError::usage(format!("{name} is given twice"), hint));
        }
    }
    Ok(edits)
}

fn rows<'a>(view: &View, keys: impl IntoIterator<Item = &'a String>, revision: u64) -> Vec<Row> {
    let of_key = |key: &String| {
        let members = view.members.iter();
        Vec::from_iter(
            members.filter_map(|member| Some((key.clone(), member.name.clone(), member.effective(key, revision)?))),
        )
    };
    keys.into_iter().flat_map(of_key).collect()
}

/// Formats the rows, with one line for the members on which a key is alike.
fn state_table(rows: &[Row]) -> String {
    let mut groups: BTreeMap<[String; 4], Vec<&str>> = BTreeMap::new();
    for (key, member, effective) in rows {
        let state = match &effective.reason {
            Some(reason) => format!("{}: {reason}", effective.state.name()),
            None => effective.state.name().to_owned(),
        };
        let cells = [key.clone(), effective.value.clone(), effective.source.clone(), state];
        groups.entry(cells).or_default().push(member);
    }
    let lines = groups
        .into_iter()
        .map(|([key, value, source, state], members)| vec![key, members.join(","), value, source, state]);
    table(&["KEY", "MEMBERS", "VALUE", "SOURCE", "STATE"], lines.collect())
}

fn author(stamp: &Stamp) -> String {
    format!("{} at {}", stamp.user, stamp.member)
}

fn get(mut view: View, key: Option<&str>, history: bool, output: Output) -> Result<(), CommandError> {
    if let Some(key) = key {
        if !view.settings.contains_key(key) {
            keys::require(key)?;
        }
        view.settings.retain(|name, _| name == key);
        view.history.retain(|change| change.key == key);
        for report in view.members.iter_mut().filter_map(|member| member.report.as_mut()) {
            report.settings.retain(|name, _| name == key);
        }
    }
    if let Some(reason) = &view.unconfirmed {
        note(&clean(&format!(
            "warning: this is the member's own copy, which may be outdated and has no history: {reason}"
        )));
    }
    if output == Output::Json {
        return print_json(&json!(view));
    }
    if history {
        let lines = view.history.iter().map(|change| {
            vec![
                change.changed.revision.to_string(),
                rfc3339(change.changed.time_ms),
                author(&change.changed),
                change.key.clone(),
                change.value.clone().unwrap_or_else(|| "(removed)".to_owned()),
            ]
        });
        return print(&table(&["REVISION", "TIME", "BY", "KEY", "VALUE"], lines.collect()));
    }
    let stored = view.settings.iter().map(|(key, stored)| {
        vec![
            key.clone(),
            stored.value.clone(),
            rfc3339(stored.changed.time_ms),
            match &stored.follows {
                Some(member) => format!("the configuration of {member}"),
                None => author(&stored.changed),
            },
        ]
    });
    let mut text = match (view.settings.is_empty(), key) {
        (true, _) if view.unconfirmed.is_some() => {
            "the member's copy has no value; the cluster may have one".to_owned()
        }
        (true, Some(key)) => format!("the cluster does not store {key}"),
        (true, None) => "the cluster stores no settings".to_owned(),
        (false, _) => table(&["KEY", "STORED", "CHANGED", "BY"], stored.collect()),
    };
    let reports = view.members.iter().filter_map(|member| member.report.as_ref());
    let mut shown = BTreeSet::from_iter(view.settings.keys().cloned().chain(key.map(str::to_owned)));
    for (name, effective) in reports.flat_map(|report| &report.settings) {
        if effective.source != "default" || effective.state == State::Failed {
            shown.insert(name.clone());
        }
    }
    shown.extend(
        view.exceptions
            .iter()
            .filter(|name| key.is_none_or(|key| key == *name))
            .cloned(),
    );
    let last_removed = view.history.last().filter(|change| change.value.is_none());
    shown.extend(last_removed.map(|change| change.key.clone()));
    if !shown.is_empty() {
        text = format!("{text}\n\n{}", state_table(&rows(&view, &shown, view.revision)));
    }
    print(&text)
}

/// Prints the result of a write, after waiting for the members unless a flag says otherwise.
async fn report(client: &Client, written: &Written, flags: &ChangeFlags, is_removal: bool) -> Result<(), CommandError> {
    let is_json = flags.output.output == Output::Json;
    let changed = written.changed.join(", ");
    if !is_json {
        print(&match (changed.is_empty(), flags.dry_run) {
            (true, _) => "the cluster's settings are unchanged".to_owned(),
            (false, true) => format!("valid; this would change {changed}"),
            (false, false) => format!("changed {changed} in revision {}", written.revision),
        })?;
    }
    let is_shared =
        |key: &&String| keys::is_secret(key) && !keys::opens_backups(key) && keys::may_be_needed(key, Class::Node);
    for key in written.changed.iter().filter(is_shared).filter(|_| !is_removal) {
        note(&format!(
            "warning: members of the class node get the secret {key} for their pods"
        ));
    }
    let (rows, outcome) = match flags.dry_run || flags.no_wait {
        true => (Vec::new(), Ok(())),
        false => wait(client, written).await,
    };
    for key in written.keys.iter().filter(|key| is_removal && keys::guards_access(key)) {
        let has_own = |row: &Row| row.2.state == State::Applied && !matches!(&*row.2.source, "default" | "cluster");
        let members = names(&rows, |row| row.0 == *key && has_own(row));
        if !members.is_empty() {
            note(&clean(&format!(
                "warning: {key} stays in effect on {members}, with the member's own value: remove it there too"
            )));
        }
    }
    if is_json {
        let members = rows.iter().map(|(key, member, effective)| {
            let mut row = json!(effective);
            if let Some(fields) = row.as_object_mut() {
                fields.extend([("key".to_owned(), json!(key)), ("member".to_owned(), json!(member))]);
            }
            row
        });
        print_json(&json!({
            "revision": written.revision,
            "changed": written.changed,
            "dryRun": flags.dry_run,
            "members": Vec::from_iter(members),
        }))?;
    } else if !rows.is_empty() {
        print(&state_table(&rows))?;
    } else if flags.no_wait {
        print("see `engenho config get` for whether the members have applied it")?;
    }
    outcome
}

/// Waits until no member is pending, or none makes progress. Returns the last states, and the verdict on them.
async fn wait(client: &Client, written: &Written) -> (Vec<Row>, Result<(), CommandError>) {
    let (mut last, mut pending_min, mut since) = (Vec::new(), usize::MAX, Instant::now());
    let unchecked = |error: &dyn std::fmt::Display| {
        CommandError::failed(
            format!("the change is stored, but its state on the members is unknown: {error}"),
            "run `engenho config get` on a member, where `engenho config unset` also works without the API",
        )
    };
    let mut access = Ok(());
    loop {
        // A member that restarts for the change does not answer for a moment.
        let error = match client.call(&GetSettings).await {
            Ok(view) if view.unconfirmed.is_none() => {
                last = rows(&view, &written.keys, written.revision);
                if let Err(error) = require_current(&view, written) {
                    return (last, Err(error));
                }
                access = require_access_confirmed(&view, written);
                let pending = last.iter().filter(|row| row.2.state == State::Pending).count();
                if pending == 0 {
                    break;
                }
                if pending < pending_min {
                    if pending_min == usize::MAX {
                        note("waiting for the members to apply it");
                    }
                    (pending_min, since) = (pending, Instant::now());
                }
                None
            }
            Ok(view) => view.unconfirmed,
            Err(ClientError::Failed(failure)) if failure.kind == FailureKind::Refused => {
                return (Vec::new(), Err(unchecked(&failure)));
            }
            Err(error) => Some(error.to_string()),
        };
        if since.elapsed() > STALL {
            match error {
                Some(error) => return (last, Err(unchecked(&error))),
                None => break,
            }
        }
        tokio::time::sleep(POLL).await;
    }
    let outcome = verdict(&last).and(access);
    (last, outcome)
}

/// Fails if a later change has replaced one of the written values, because the members' states then describe that one.
fn require_current(view: &View, written: &Written) -> Result<(), CommandError> {
    let mut changes = view.history.iter();
    match changes.find(|change| change.changed.revision > written.revision && written.keys.contains(&change.key)) {
        Some(later) => Err(CommandError::failed(
            format!(
                "{} was changed again in revision {} by {}",
                later.key,
                later.changed.revision,
                author(&later.changed)
            ),
            "see `engenho config get --history`, and repeat the command if you still want this change",
        )),
        None => Ok(()),
    }
}

/// Fails if a control member is down during a change of access rules, because it may only be partitioned.
fn require_access_confirmed(view: &View, written: &Written) -> Result<(), CommandError> {
    let keys = written.keys.iter().filter(|key| keys::guards_access(key));
    let keys = Vec::from_iter(keys.map(String::as_str)).join(", ");
    let down = view
        .members
        .iter()
        .filter(|member| member.down && member.class == Class::Control);
    let down = Vec::from_iter(down.map(|member| member.name.as_str())).join(", ");
    if keys.is_empty() || down.is_empty() {
        return Ok(());
    }
    Err(CommandError::failed(
        format!("the change is stored, but not confirmed by {down}, which may still serve the API with the old {keys}"),
        "wait until `engenho config get` shows it applied there, or power the machine off and run `engenho expel NAME --disk-is-safe`",
    ))
}

fn names(rows: &[Row], wanted: impl Fn(&Row) -> bool) -> String {
    let members = BTreeSet::from_iter(rows.iter().filter(|row| wanted(row)).map(|row| row.1.as_str()));
    Vec::from_iter(members).join(", ")
}

fn verdict(rows: &[Row]) -> Result<(), CommandError> {
    let [failed, pending, down] =
        [State::Failed, State::Pending, State::Unknown].map(|state| names(rows, |row| row.2.state == state));
    if !down.is_empty() {
        note(&clean(&format!(
            "warning: not checked on the members that are down: {down}; one that is only cut off from the others \
             serves its clients with the old value until it reconnects"
        )));
    }
    if !failed.is_empty() {
        return Err(CommandError::failed(
            format!("the change is stored, but failed on {failed}"),
            "fix the cause, or undo the change with `engenho config set` or `engenho config unset`",
        ));
    }
    if !pending.is_empty() {
        return Err(CommandError::failed(
            format!("the change is stored, but not yet applied on {pending}"),
            "remove the cause, or restart those members yourself; `engenho config get` shows the progress",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Edits, CommandError> {
        edits(&Vec::from_iter(line.split(' ').map(str::to_owned)))
    }

    #[test]
    fn both_forms_of_a_setting_are_parsed() {
        let edits = parsed("disable helm,dns").unwrap();
        assert_eq!(edits, parsed("disable=dns,helm").unwrap());
        assert_eq!(parsed("disable= profile=hardened").unwrap().len(), 2);
    }

    #[test]
    fn later_change_of_a_written_key_is_an_error() {
        let written = Written {
            revision: 5,
            keys: vec!["profile".to_owned()],
            ..Written::default()
        };
        for (key, revision, is_current) in [("profile", 5, true), ("disable", 6, true), ("profile", 6, false)] {
            let view = json!({"history": [{"key": key, "changed": {"revision": revision}}]});
            let view: View = serde_json::from_value(view).unwrap();
            assert_eq!(require_current(&view, &written).is_ok(), is_current, "{key} {revision}");
        }
    }

    #[test]
    fn access_change_fails_while_a_control_member_is_down() {
        for (key, class, down, is_confirmed) in [
            ("token-auth-file", Class::Control, true, false),
            ("authorization-config", Class::Control, true, false),
            ("admission-control-config-file", Class::Control, true, false),
            ("token-auth-file", Class::Control, false, true),
            ("profile", Class::Node, true, true),
            ("store-quota", Class::Control, true, true),
        ] {
            let written = Written {
                keys: vec![key.to_owned()],
                ..Written::default()
            };
            let view = json!({"members": [{"name": "n3", "class": class, "down": down}]});
            let result = require_access_confirmed(&serde_json::from_value(view).unwrap(), &written);
            assert_eq!(result.is_ok(), is_confirmed, "{key}");
            if let Err(error) = result {
                assert!(
                    error.message.contains("stored") && error.message.contains("n3"),
                    "{error}"
                );
                assert_eq!(error.exit_code(), 1);
            }
        }
    }

    #[test]
    fn bad_settings_are_usage_errors_that_name_the_cause() {
        for (line, expected) in [
            ("profile", "has no value"),
            ("profile=", "is empty"),
            ("profile=a profile=b", "given twice"),
            ("zone a", "of each machine"),
            ("pod-cidr 10.0.0.0/16", "is fixed"),
            ("colour red", "no setting colour"),
            ("audit-policy /nonexistent", "/nonexistent"),
        ] {
            let error = parsed(line).unwrap_err();
            assert!(error.message.contains(expected), "{line}: {error}");
            assert_eq!(error.exit_code(), 2);
        }
    }
}
