//! `engenho formation`: the desired number of voters and standbys.

use clap::{Args, Subcommand, ValueEnum};
use engenho_admin::api::{GetFormation, GetStatus, SetFormation};
use engenho_admin::{Client, Target};
use revoada_core::formation::{Formation, Spread};
use serde_json::json;

use super::{Invocation, Profile, ROLES_HINT, Run, Scope, block_on, print_json};
use crate::cli::values::{self, ReplicaCount};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, formation_words, plural, print};

/// Show or set the desired number of voters and standbys
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho formation get\n  \
    engenho formation set --voters 3 --standbys 2 --spread zone")]
pub enum FormationCommand {
    /// Show the desired number of voters and standbys
    #[command(after_help = "Examples:\n  engenho formation get -o json")]
    Get(OutputFlag),
    /// Change the formation; omitted settings keep their values
    #[command(after_help = "Examples:\n  \
        engenho formation set --voters 3 --standbys 2\n  \
        engenho formation set --voters auto --standbys auto")]
    Set(FormationSetArgs),
}

impl Run for FormationCommand {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(ROLES_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(formation(self, &cx.target))
    }
}

/// Arguments of `formation set`.
#[derive(Debug, Args)]
pub struct FormationSetArgs {
    /// Desired number of voters: 1, 3, 5, 7, or `auto` for 1, then 3 from three members and 5 from five
    #[arg(long, value_name = "N", value_parser = values::voters)]
    pub voters: Option<ReplicaCount>,
    /// Desired number of standbys: 0 to 7, or `auto`
    #[arg(long, value_name = "N", value_parser = values::standbys)]
    pub standbys: Option<ReplicaCount>,
    /// Failure domain to spread replicas over
    #[arg(long, value_enum)]
    pub spread: Option<SpreadValue>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Values of `--spread`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SpreadValue {
    /// Spread replicas as evenly as possible over the members' --zone values
    Zone,
    /// Ignore zones
    None,
}

/// Prints the formation, after changing it for `set`.
async fn formation(command: FormationCommand, target: &Target) -> Result<(), CommandError> {
    match command {
        FormationCommand::Get(flag) => {
            let client = Client::open(target).await?;
            let formation = client.call(&GetFormation).await?;
            show(&client, &formation, flag.output).await
        }
        FormationCommand::Set(args) => {
            if args.voters.is_none() && args.standbys.is_none() && args.spread.is_none() {
                return Err(CommandError::usage(
                    "no setting to change was specified",
                    "pass --voters, --standbys or --spread",
                ));
            }
            let client = Client::open(target).await?;
            let formation = changed(client.call(&GetFormation).await?, &args);
            client.call(&SetFormation(formation)).await?;
            show(&client, &formation, args.output.output).await
        }
    }
}

fn changed(mut formation: Formation, args: &FormationSetArgs) -> Formation {
    if let Some(voters) = args.voters {
        formation.voters = voters.0;
    }
    if let Some(standbys) = args.standbys {
        formation.standbys = standbys.0;
    }
    match args.spread {
        Some(SpreadValue::Zone) => formation.spread = Spread::Zone,
        Some(SpreadValue::None) => formation.spread = Spread::None,
        None => {}
    }
    formation
}

async fn show(client: &Client, formation: &Formation, output: Output) -> Result<(), CommandError> {
    let resolved = client.call(&GetStatus).await?.cluster.formation;
    if output == Output::Json {
        return print_json(&json!({
            "voters": formation.voters,
            "standbys": formation.standbys,
            "spread": formation.spread,
            "resolved": { "voters": resolved.voters, "standbys": resolved.standbys },
        }));
    }
    let (voters, standbys) = (plural(resolved.voters, "voter"), plural(resolved.standbys, "standby"));
    print(&format!(
        "{}\nwith the current members: {voters}, {standbys}",
        formation_words(formation)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::OutputFlag;
    use crate::cli::values::ReplicaCount;

    #[test]
    fn omitted_flags_keep_their_values() {
        let args = |voters, standbys, spread| FormationSetArgs {
            voters,
            standbys,
            spread,
            output: OutputFlag { output: Output::Table },
        };
        let before = Formation {
            voters: Some(3),
            standbys: Some(1),
            spread: Spread::Zone,
        };
        assert_eq!(
            changed(before, &args(Some(ReplicaCount(Some(5))), None, None)),
            Formation {
                voters: Some(5),
                ..before
            }
        );
        assert_eq!(
            changed(before, &args(None, Some(ReplicaCount(None)), None)),
            Formation {
                standbys: None,
                ..before
            }
        );
        let spread = Formation {
            spread: Spread::None,
            ..before
        };
        assert_eq!(changed(before, &args(None, None, Some(SpreadValue::None))), spread);
    }
}
