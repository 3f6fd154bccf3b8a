//! `engenho notify test`: a test of the settings `notify` and `heartbeat`.

use clap::Subcommand;
use engenho_admin::{Client, Target};
use engenho_notify::{SendTest, TestResult};
use serde_json::json;

use super::{Invocation, Profile, Run, Scope, block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, print, table};

/// Test the cluster's notifications
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho config set notify https://ntfy.sh/TOPIC\n  \
    engenho notify test")]
pub enum NotifyCommand {
    /// Send a test message to the URL in `notify`, and call the URL in `heartbeat`
    #[command(after_help = "Examples:\n  engenho notify test")]
    Test(OutputFlag),
}

impl Run for NotifyCommand {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint("see `engenho config get` for the state of notify and heartbeat")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        let Self::Test(flag) = self;
        block_on(test(flag.output, &cx.target))
    }
}

async fn test(output: Output, target: &Target) -> Result<(), CommandError> {
    let results = Client::open(target).await?.call(&SendTest).await?;
    if results.is_empty() {
        let hint = "run `engenho config set notify URL` or `engenho config set heartbeat URL`";
        return Err(CommandError::failed("neither notify nor heartbeat is set", hint));
    }
    let row = |result: &TestResult| {
        let state = result
            .error
            .as_ref()
            .map_or_else(|| "sent".to_owned(), |error| format!("failed: {error}"));
        vec![result.setting.clone(), result.kind.clone(), state]
    };
    match output {
        Output::Json => print_json(&json!({"results": results}))?,
        _ => print(&table(
            &["SETTING", "KIND", "RESULT"],
            results.iter().map(row).collect(),
        ))?,
    }
    let failed = results.iter().filter(|result| result.error.is_some());
    match Vec::from_iter(failed.map(|result| result.setting.as_str())).join(" and ") {
        names if names.is_empty() => Ok(()),
        names => Err(CommandError::failed(
            format!("the test of {names} failed"),
            "check the server, or correct the URL with `engenho config set`",
        )),
    }
}
