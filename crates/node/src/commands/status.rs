//! `engenho status`: members, roles and transitions, printed once or watched.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use engenho_admin::api::{FullStatus, GetStatus};
use engenho_admin::{Client, Target};
use serde_json::Value;

use super::{Invocation, LOG_HINT, Profile, Run, Scope, block_on, now_ms, print_json, unencodable};
use crate::cli::{Output, OutputFlag};
use crate::output::{
    CommandError, LAST_KNOWN, NO_QUORUM, changes, link_changes, print, print_screen, quorum_warning, rfc3339,
    status_json, status_table,
};

/// Polling interval of `--watch`.
const PERIOD: Duration = Duration::from_millis(500);

/// Show the cluster's members, roles, leader and health
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho status\n  \
    engenho status --watch\n  \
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
        return match form {
            Output::Json => print_json(&as_json(&first)?),
            _ => print(&as_table(&first, form == Output::Wide)),
        };
    }
    match form {
        Output::Json => watch_json(&client, first).await,
        _ if std::io::stdout().is_terminal() => watch_screen(&client, first, form == Output::Wide).await,
        _ => watch_lines(&client, first, form == Output::Wide).await,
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
    let mut value = status_json(reply).map_err(|error| unencodable(&error))?;
    if let Some(warnings) = value["warnings"].as_array_mut() {
        warnings.extend(quorum_warning(&with_health(reply).cluster).map(Value::from));
        if !reply.cluster.quorum {
            warnings.extend([NO_QUORUM, LAST_KNOWN].map(Value::from));
        }
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use revoada_core::Role;
    use serde_json::json;

    use super::*;
    use crate::output::example_status;

    #[test]
    fn json_warns_if_the_quorum_is_lost_or_the_next_failure_ends_it() {
        let warnings = |state: &str, has_quorum: bool| {
            let mut status = example_status();
            let mut voter = status.cluster.members[0].clone();
            (voter.role, voter.state) = (Role::Voter, "alive".to_owned());
            status.cluster.members = vec![voter; 3];
            status.cluster.members[2].state = state.to_owned();
            status.cluster.quorum = has_quorum;
            status.findings = vec![foundation::finding::Finding::notice("Other", "other", "")];
            as_json(&status).unwrap()["warnings"].take()
        };
        assert_eq!(warnings("alive", true), json!(["other"]));
        assert_eq!(warnings("alive", false), json!(["other", NO_QUORUM, LAST_KNOWN]));
        let degraded = warnings("dead", true);
        assert_eq!(degraded[0], "other");
        assert!(degraded[1].as_str().unwrap().starts_with("writes stop if another"));
    }
}
