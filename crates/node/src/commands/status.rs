//! `engenho status`: the verdict, problems, members, roles and transitions, printed once or watched.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use engenho_admin::api::{FullStatus, GetStatus};
use engenho_admin::{Client, Target};
use serde_json::Value;

use super::{Invocation, LOG_HINT, Profile, Run, Scope, block_on, now_ms, print_json, unencodable};
use crate::cli::{Output, OutputFlag};
use crate::output::{
    CommandError, LAST_KNOWN, NO_QUORUM, changes, exceptions, link_changes, plural, print, print_screen, rfc3339,
    status_json, status_table,
};

/// Polling interval of `--watch`.
const PERIOD: Duration = Duration::from_millis(500);

/// Show what the cluster survives, its problems, and its members
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho status\n  \
    engenho status --watch\n  \
    engenho status --check    # for monitoring\n  \
    engenho status --ready    # for a health check\n  \
    engenho status -o json | jq -r .leader")]
pub struct StatusArgs {
    /// Watch for changes until interrupted
    #[arg(short, long)]
    pub watch: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    /// Only check that this member has a quorum, serves the API and can run its pods; fail if not
    #[arg(long, conflicts_with = "watch")]
    pub ready: bool,
    /// Exit with code 1 if anything needs a person
    #[arg(long, conflicts_with_all = ["watch", "ready"])]
    pub check: bool,
}

impl Run for StatusArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(LOG_HINT).wide()
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        match self.ready {
            true => block_on(super::ready::ready(&self, &cx.target)),
            false => block_on(status(self, &cx.target)),
        }
    }
}

/// Prints the status, once or until interrupted.
pub(crate) async fn status(args: StatusArgs, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    let form = args.output.output;
    let first = client.call(&GetStatus).await?;
    if !args.watch {
        match form {
            Output::Json => print_json(&as_json(&first)?)?,
            _ => print(&as_table(&first, form == Output::Wide))?,
        }
        return if args.check { check(&first) } else { Ok(()) };
    }
    match form {
        Output::Json => watch_json(&client, first).await,
        _ if std::io::stdout().is_terminal() => watch_screen(&client, first, form == Output::Wide).await,
        _ => watch_lines(&client, first, form == Output::Wide).await,
    }
}

/// Fails if anything needs a person. The exit code is 1 even without a quorum, so that monitoring needs one rule.
fn check(status: &FullStatus) -> Result<(), CommandError> {
    let all = exceptions(status);
    let urgent = Vec::from_iter(all.iter().filter(|exception| exception.needs_person));
    match urgent.first() {
        Some(first) => Err(CommandError::failed(
            format!(
                "the check found {}, first: {}",
                plural(urgent.len(), "problem"),
                first.text
            ),
            "follow the remedies in the status",
        )),
        None => Ok(()),
    }
}

/// Prints one JSON document per line whenever the status changes in more than a round trip.
async fn watch_json(client: &Client, mut status: FullStatus) -> Result<(), CommandError> {
    let mut last = Value::Null;
    loop {
        let line = as_json(&status)?.to_string();
        status.links.iter_mut().for_each(|link| link.rtt_ms = 0);
        let compared = as_json(&status)?;
        if compared != last {
            print(&line)?;
            last = compared;
        }
        status = next(client).await?;
    }
}

/// Prints the table, then one line per change.
async fn watch_lines(client: &Client, mut status: FullStatus, wide: bool) -> Result<(), CommandError> {
    print(&as_table(&status, wide))?;
    loop {
        let after = next(client).await?;
        let links = link_changes(&after.cluster, &status.links, &after.links);
        for line in changes(&status, &after).into_iter().chain(links) {
            print(&format!("{} {line}", rfc3339(now_ms())))?;
        }
        status = after;
    }
}

/// Redraws the table on the terminal at each poll.
async fn watch_screen(client: &Client, mut status: FullStatus, wide: bool) -> Result<(), CommandError> {
    loop {
        print_screen(&as_table(&status, wide))?;
        status = next(client).await?;
    }
}

async fn next(client: &Client) -> Result<FullStatus, CommandError> {
    tokio::time::sleep(PERIOD).await;
    Ok(client.call(&GetStatus).await?)
}

/// Returns the status with the state `unhealthy` for the live members that have findings.
fn with_health(reply: &FullStatus) -> FullStatus {
    let mut status = reply.clone();
    for member in status.cluster.members.iter_mut().filter(|it| it.state == "alive") {
        if reply.unhealthy.iter().any(|it| it.member == member.id) {
            "unhealthy".clone_into(&mut member.state);
        }
    }
    status
}

fn as_table(reply: &FullStatus, wide: bool) -> String {
    let status = with_health(reply);
    let text = status_table(&status, reply.kubernetes.as_ref(), &reply.links, wide, now_ms());
    match reply.volume_backups.as_slice() {
        [] => text,
        records => {
            let backups = super::volume_backup::status_table(records, &reply.backup_verifications);
            format!("{}\n\n{backups}", text.trim_end())
        }
    }
}

fn as_json(reply: &FullStatus) -> Result<Value, CommandError> {
    let mut value = status_json(&with_health(reply)).map_err(|error| unencodable(&error))?;
    if let Some(warnings) = value["warnings"].as_array_mut().filter(|_| !reply.cluster.quorum) {
        warnings.extend([NO_QUORUM, LAST_KNOWN].map(Value::from));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use foundation::finding::Finding;
    use serde_json::json;

    use super::*;
    use crate::output::example_status;

    #[test]
    fn json_warns_of_a_lost_quorum_and_has_the_states_of_the_table() {
        let mut status = example_status();
        status.findings = vec![Finding::notice("Other", "other", "")];
        assert_eq!(as_json(&status).unwrap()["warnings"], json!(["other"]));
        status.cluster.quorum = false;
        let sick = json!([{"member": status.cluster.members[1].id, "cause": "NetworkBlocked", "recovering": false}]);
        status.unhealthy = serde_json::from_value(sick).unwrap();
        let value = as_json(&status).unwrap();
        assert_eq!(value["warnings"], json!(["other", NO_QUORUM, LAST_KNOWN]));
        assert_eq!(value["members"][0]["state"], "alive");
        assert_eq!(value["members"][1]["state"], "unhealthy");
        assert_eq!(value["survives"]["verdict"], "no");
    }

    #[test]
    fn check_fails_on_everything_but_notices() {
        let code_after = |change: fn(&mut FullStatus)| {
            let mut status = example_status();
            status.findings = vec![Finding::notice("NoFailover", "two machines", "")];
            change(&mut status);
            check(&status).err().map(|error| error.exit_code())
        };
        assert_eq!(code_after(|_| {}), None);
        assert_eq!(
            code_after(|it| it.findings.push(Finding::warning("CrashLoop", "web", ""))),
            Some(1)
        );
        assert_eq!(code_after(|it| it.cluster.quorum = false), Some(1));
        assert_eq!(code_after(|it| it.halted = Some("split".into())), Some(1));
        assert_eq!(code_after(|it| it.pods_not_ready = Some("starting".into())), Some(1));
        let starting_after_reboot = |status: &mut FullStatus| {
            status.pods_not_ready = Some("starting".into());
            let own = status.cluster.members.iter().find(|it| it.is_self).unwrap();
            status.findings = vec![Finding::notice("MaintenanceRunning", "", "").about_member(&own.name)];
        };
        assert_eq!(code_after(starting_after_reboot), None);
        assert_eq!(code_after(|it| it.survives = None), None);
        let dead_under_older_release = |status: &mut FullStatus| {
            status.survives = None;
            status.cluster.members[2].state = "dead".into();
        };
        assert_eq!(code_after(dead_under_older_release), Some(1));
    }
}
