//! Operator commands that a running member executes in the background.

use std::time::Duration;

use revoada::Member;
use revoada::member::AbsentMembers;
use revoada_core::Class;
use revoada_core::command::Hold;
use revoada_core::format;
use revoada_core::formation::Formation;

use super::host::{EPOCH_MS, Host, HostCommand};
use super::lifecycle;
use super::recorder::Recorder;

/// Reason recorded in the chain blocks that these commands produce.
const REASON: &str = "told to";

fn formation(voters: u16, standbys: u16) -> Result<Formation, std::num::TryFromIntError> {
    Ok(Formation {
        voters: Some(voters.try_into()?),
        standbys: Some(standbys.try_into()?),
        ..Formation::default()
    })
}

pub(crate) fn format_result<T, E: std::fmt::Display>(result: &Result<T, E>) -> String {
    match result {
        Ok(_) => "done".into(),
        Err(error) => error.to_string(),
    }
}

pub(crate) async fn execute(host: &Host, recorder: &Recorder, member: &Member, command: HostCommand) {
    let message = format!("{command:?}");
    let answer = match command {
        HostCommand::Ticket | HostCommand::NodeTicket => {
            let for_nodes = matches!(command, HostCommand::NodeTicket);
            let class = if for_nodes { Class::Node } else { Class::Control };
            let expires = EPOCH_MS + recorder.now_ms() + 3_600_000;
            let issue = async {
                if for_nodes {
                    lifecycle::reach_base_level(member).await?;
                }
                member.issue_ticket(class, expires, 20, REASON).await
            };
            let ticket = issue.await;
            let answer = format_result(&ticket);
            *host.ticket.lock() = ticket.ok().map(|ticket| (ticket, for_nodes));
            answer
        }
        HostCommand::Expel(id) => format_result(&member.expel(id, REASON).await),
        HostCommand::Formation(voters, standbys) => match formation(voters, standbys) {
            Ok(formation) => format_result(&member.set_formation(formation, REASON).await),
            Err(error) => error.to_string(),
        },
        HostCommand::Hold(id, true) => format_result(&member.hold(id, Some(Hold::Drained), REASON).await),
        HostCommand::Hold(id, false) => format_result(&member.hold(id, None, REASON).await),
        HostCommand::Transfer => format_result(&member.hand_over_leadership(Duration::from_secs(2)).await),
        HostCommand::Snapshot => format_result(&member.compact_log().await),
        HostCommand::Recover => format_result(&member.recover(false).await),
        HostCommand::Backup => format_result(&lifecycle::back_up(host, member).await),
        HostCommand::Finalize => format_result(
            &member
                .raise_level_to(format::SUPPORTED.max, AbsentMembers::TrustLastHeartbeat)
                .await,
        ),
        HostCommand::UpgradeKubernetes => format_result(&lifecycle::upgrade_kubernetes(recorder, member).await),
        HostCommand::Join(_) => "already a member".into(),
        HostCommand::Leave | HostCommand::Report | HostCommand::Stop => return,
    };
    let at = recorder.stamp();
    let message: String = message.chars().take(60).collect();
    recorder.trace(at, format_args!("m{} {message}: {answer}", host.number));
}
