//! The operator's commands that a running member carries out in the background.

use std::time::Duration;

use revoada::Member;
use revoada_core::Class;
use revoada_core::command::Hold;
use revoada_core::formation::Formation;

use super::host::{Cell, EPOCH_MS, Order};
use super::lifecycle;
use super::recorder::Recorder;

/// The reason in the blocks that orders make.
const REASON: &str = "told to";

fn formation(voters: u16, standbys: u16) -> Result<Formation, std::num::TryFromIntError> {
    Ok(Formation {
        voters: Some(voters.try_into()?),
        standbys: Some(standbys.try_into()?),
        ..Formation::default()
    })
}

pub fn said<T, E: std::fmt::Display>(result: &Result<T, E>) -> String {
    match result {
        Ok(_) => "done".into(),
        Err(error) => error.to_string(),
    }
}

pub async fn obey(cell: &Cell, recorder: &Recorder, member: &Member, order: Order) {
    let what = format!("{order:?}");
    let answer = match order {
        Order::Ticket | Order::NodeTicket => {
            let for_nodes = matches!(order, Order::NodeTicket);
            let class = if for_nodes { Class::Node } else { Class::Control };
            let expires = EPOCH_MS + recorder.now_ms() + 3_600_000;
            let ticket = member.issue_ticket_for(class, expires, 20, REASON).await;
            let answer = said(&ticket);
            *cell.ticket.lock() = ticket.ok().map(|ticket| (ticket, for_nodes));
            answer
        }
        Order::Expel(id) => said(&member.expel(id, REASON).await),
        Order::Formation(voters, standbys) => match formation(voters, standbys) {
            Ok(formation) => said(&member.set_formation(formation, REASON).await),
            Err(error) => error.to_string(),
        },
        Order::Hold(id, true) => said(&member.hold(id, Some(Hold::Drained), REASON).await),
        Order::Hold(id, false) => said(&member.hold(id, None, REASON).await),
        Order::Transfer => said(&member.hand_over_leadership(Duration::from_secs(2)).await),
        Order::Snapshot => said(&member.compact_log().await),
        Order::Recover => said(&member.recover(false).await),
        Order::Backup => said(&lifecycle::back_up(cell, member).await),
        Order::Finalize => said(&member.raise_level().await),
        Order::Join(_) => "is a member already".into(),
        Order::Leave | Order::Report | Order::Stop => return,
    };
    let at = recorder.stamp();
    let what: String = what.chars().take(60).collect();
    recorder.trace(at, format_args!("m{} {what}: {answer}", cell.number));
}
