//! `engenho recover`: starts a new epoch on a survivor after a permanent loss of quorum.

use std::path::Path;

use clap::Args;
use engenho_admin::Client;
use engenho_admin::api::{PlanRecovery, Recover, RecoverReply};
use serde_json::json;

use super::{Invocation, Profile, ROLES_HINT, Run, Scope, block_on, confirm, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print};

const MAY_BE_VALID: &str = "Revocations, expulsions, class changes and key rotations that this member had not received are \
    undone, unless a kept member has them. Check `engenho chain log`, and repeat any that is missing.";

/// Force a new quorum from this member's replica after a permanent loss of quorum
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho recover\n  \
    engenho recover --yes\n\n\
    Members that are unreachable now are fenced permanently, and need `engenho reset --archive` to rejoin.\n\
    Make sure that they are down and not only partitioned: voters that still have a quorum reject the recovery.")]
pub struct RecoverArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Recover even if another reachable member has more of the Raft log
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub output: OutputFlag,
}

impl Run for RecoverArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Member).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(recover(self, cx.data_dir()))
    }
}

/// Shows which members would be fenced, prompts for confirmation, and recovers the cluster.
async fn recover(args: RecoverArgs, data_dir: &Path) -> Result<(), CommandError> {
    let client = Client::connect(data_dir).await?;
    let plan = client.call(&PlanRecovery(Recover { force: args.force })).await?;
    if args.yes {
        if !plan.lost.is_empty() {
            engenho_cli::output::note(&format!("warning: {}", fencing_warning(&plan)));
        }
    } else {
        confirm(
            "recovery",
            &question(&plan),
            "type `yes` to recover, or start the lost members again",
        )?;
    }
    let done = client.call(&Recover { force: args.force }).await?;
    if args.output.output == Output::Json {
        engenho_cli::output::note(MAY_BE_VALID);
        return print_json(&json!({ "epoch": done.epoch, "keep": done.keep, "lost": done.lost }));
    }
    let epoch = done
        .epoch
        .map_or_else(String::new, |epoch| format!(" in epoch {epoch}"));
    print(&format!(
        "recovered the cluster{epoch}\n{}\n{MAY_BE_VALID}",
        consequences(&done)
    ))
}

fn question(plan: &RecoverReply) -> String {
    format!(
        "This member becomes the only voter of a new epoch. Writes that only the lost members stored are discarded.\n{}\n\
         Fenced members can never rejoin with their current data. Check on their machines that they are down: running \
         members look the same from here if the network or their relay has failed, and can become a second cluster. In \
         that case, restore the connection instead.\n{MAY_BE_VALID}",
        consequences(plan)
    )
}

/// Returns the warning that replaces the question with `--yes`.
fn fencing_warning(plan: &RecoverReply) -> String {
    format!(
        "this fences {} without proof that they are down. Stop any that still run, because they can become a second \
         cluster",
        clean(&plan.lost.join(", "))
    )
}

fn consequences(plan: &RecoverReply) -> String {
    let list = |names: &[String]| match names.is_empty() {
        true => "none".to_owned(),
        false => names.iter().map(|name| clean(name)).collect::<Vec<_>>().join(", "),
    };
    format!("kept:   {}\nfenced: {}", list(&plan.keep), list(&plan.lost))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_warns_that_fenced_members_may_be_running() {
        let plan = json!({"keep": ["n1"], "lost": ["n2", "vm"]});
        let asked = question(&serde_json::from_value(plan).unwrap());
        assert!(
            asked.contains("fenced: n2, vm") && asked.contains("their relay has failed"),
            "{asked}"
        );
    }
}
