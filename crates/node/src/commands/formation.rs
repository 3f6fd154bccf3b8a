//! `engenho formation`: the desired number of voters and standbys.

use engenho_admin::api::{GetFormation, GetStatus, SetFormation};
use engenho_admin::{Client, Target};
use revoada_core::formation::{Formation, Spread};
use serde_json::json;

use super::print_json;
use crate::cli::{FormationCommand, FormationSetArgs, Output, SpreadValue};
use crate::output::{CommandError, formation_words, plural, print};

/// Prints the formation, after changing it for `set`.
pub(crate) async fn formation(command: FormationCommand, target: &Target) -> Result<(), CommandError> {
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
