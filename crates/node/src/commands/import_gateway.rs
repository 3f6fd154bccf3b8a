//! `engenho import gateway`: confirmation and output.

use engenho_import::{Destination, GatewaySwitch};
use serde_json::json;

use super::import::{ImportGatewayArgs, print_finding, progress};
use super::{confirm, print_json};
use crate::cli::Output;
use crate::output::{CommandError, clean, print};

const WAY_BACK: &str = "to go back, run `engenho import gateway --undo`";

pub(super) async fn run(args: &ImportGatewayArgs, target: &Destination) -> Result<(), CommandError> {
    let is_json = args.output.output == Output::Json;
    let ask = |question: &str| match args.yes {
        true => Ok(()),
        false => confirm("changing the ingress controller", question, "type `yes` to change it"),
    };
    let (mut summary, answers, next) = if args.undo {
        ask(
            "This starts the earlier ingress controller, and gives it its Ingresses back. The sites are down until it runs.",
        )?;
        let answers = GatewaySwitch::undo(target, &progress).await?;
        (
            json!({}),
            answers,
            "follow the controller's start with `kubectl get pods -A`",
        )
    } else {
        let switch = GatewaySwitch::prepare(target).await?;
        let report = switch.report();
        let summary = json!({"findings": Vec::from_iter(report.findings()), "blocked": report.is_blocked()});
        if !is_json {
            report.findings().try_for_each(print_finding)?;
        } else if args.dry_run || report.is_blocked() {
            print_json(&summary)?;
        }
        match (args.dry_run, is_json) {
            (true, true) => return Ok(()),
            (true, false) => return print("this was a dry run; nothing was changed"),
            (false, _) => ask(&switch.question()?)?,
        }
        (summary, switch.run(&progress).await?, WAY_BACK)
    };
    if is_json {
        summary["answers"] = json!(answers);
        print_json(&summary)?;
    } else {
        let compared = Vec::from_iter(answers.iter().filter(|answer| !answer.is_silent()));
        let changed = Vec::from_iter(compared.iter().filter(|answer| !answer.is_same()));
        changed
            .iter()
            .try_for_each(|answer| print(&clean(&answer.to_string())))?;
        let (same, all) = (compared.len() - changed.len(), compared.len());
        print(&match all {
            0 => "no URL answered before or now, so nothing was compared: check your sites yourself".to_owned(),
            _ => format!("{same} of {all} URLs answer with the same status as before"),
        })?;
    }
    match answers.iter().filter(|answer| answer.is_broken()).count() {
        0 if is_json => Ok(()),
        0 => print(next),
        count => Err(CommandError::failed(
            format!("{count} of the URLs no longer work"),
            next,
        )),
    }
}
