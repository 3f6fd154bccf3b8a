//! The guards of restarts, upgrades, drains and removals.
//!
//! An outage waits only for what waiting can mend. A removal is refused if it loses data or cuts members off. Raft's own
//! rules for a change of voters are in `revoada-core`.

use std::collections::BTreeSet;

use engenho_volume_api::{ALLOW_RESTART, Volume};

use crate::data::{LocalVolume, Stake, volume_title};
use crate::machine::{Machine, Outage, SoleRelay};
use crate::report::Quorum;
use crate::{listed, quorum};

pub(crate) const RELAY_REMEDY: &str = "make another member's mesh port reachable from outside";
pub(crate) const FAILOVER_REMEDY: &str =
    "add a control member or a witness, or run `engenho release` for a drained one";
const SAVE_SNAPSHOTS: &str = "snapshots cannot move, so restore those that you need into new claims, and delete them";
/// Number of last copies that a refusal names.
const TITLES_MAX: usize = 10;

/// The reason for a refusal, followed by the way out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub String);

/// The members whose copies a guard can count on.
#[derive(Debug, Clone, Default)]
pub struct Holders {
    /// The members that are up.
    pub up: BTreeSet<String>,
    /// Those of them that another command is taking out.
    pub departing: BTreeSet<String>,
}

/// Returns the reason for refusing to remove `holder`, which has the last copies of these claims and snapshots.
pub fn describe_last_copies(holder: &str, titles: &[String]) -> String {
    let (named, rest) = titles.split_at(titles.len().min(TITLES_MAX));
    let more = match rest.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    format!("{holder} has the last good copy of {}{more}", named.join(", "))
}

fn refuse(holder: &str, titles: &[String], advice: &str) -> Result<(), Refusal> {
    match titles {
        [] => Ok(()),
        _ => Err(Refusal(format!("{}; {advice}", describe_last_copies(holder, titles)))),
    }
}

fn stakes<'a>(volumes: &'a [Volume], node: &str, up: &BTreeSet<String>) -> Vec<(&'a Volume, Stake)> {
    let stake = |volume| (volume, Stake::of(volume, node, |other| up.contains(other)));
    volumes.iter().map(stake).collect()
}

/// Fails if the voter `name` is needed for the quorum because another voter is unhealthy. With one or two voters, every
/// outage of a voter stops writes, so that alone is no reason.
pub fn check_quorum(machines: &[Machine], name: &str) -> Result<(), Refusal> {
    let Some(machine) = machines.iter().find(|it| it.name == name && it.role.votes()) else {
        return Ok(());
    };
    let voters = machines.iter().filter(|other| other.role.votes() && other.name != name);
    let failed = Vec::from_iter(voters.filter(|other| !other.stores_writes()).map(|other| &other.name));
    if failed.is_empty() || quorum::after(&Outage::new(machines, machine)) != Quorum::Lost {
        return Ok(());
    }
    let failed = listed(&failed, "and");
    Err(Refusal(format!(
        "the quorum needs {name} while {failed} is not healthy; start or repair {failed} first"
    )))
}

/// Checks a restart or a reboot.
pub fn check_outage(machines: &[Machine], volumes: &[Volume], name: &str) -> Result<(), Refusal> {
    if machines.iter().all(|machine| machine.name != name) {
        return Ok(());
    }
    check_quorum(machines, name)?;
    let is_up = |other: &str| machines.iter().any(|it| it.name == other && it.is_up());
    let waiting = volumes.iter().filter(|volume| volume.awaits_second_copy(name, is_up));
    let advice = format!(
        "wait until `engenho volume status` shows another copy in sync, or annotate the Volume with {ALLOW_RESTART}=true"
    );
    refuse(name, &Vec::from_iter(waiting.map(volume_title)), &advice)
}

/// Checks a drain, which precedes an outage. A volume that asks for one replica accepts that.
pub fn check_drain(volumes: &[Volume], node: &str, holders: &Holders) -> Result<(), Refusal> {
    let at_stake = |up: &BTreeSet<String>| {
        let stakes = stakes(volumes, node, up).into_iter();
        let last = stakes.filter(|(volume, stake)| volume.spec.replicas > 1 && stake.is_last_copy);
        Vec::from_iter(last.map(|(volume, _)| volume_title(volume)))
    };
    let advice = "wait until `engenho volume status` shows another copy in sync, or pass --force";
    refuse(node, &at_stake(&holders.up), advice)?;
    check_departing(volumes, node, holders, at_stake)
}

/// Checks a `leave` or an `expel` of `node`, which has the `local` volumes.
pub fn check_removal(volumes: &[Volume], local: &[LocalVolume], node: &str, holders: &Holders) -> Result<(), Refusal> {
    let at_stake = |up: &BTreeSet<String>| {
        let lost = |(volume, stake): (&Volume, Stake)| match stake.loses_data() {
            true => Some(volume_title(volume)),
            false => (stake.snapshots > 0).then(|| format!("snapshots of {}", volume_title(volume))),
        };
        let titles = stakes(volumes, node, up).into_iter().filter_map(lost);
        Vec::from_iter(titles.chain(local.iter().map(LocalVolume::title)))
    };
    let stakes = stakes(volumes, node, &holders.up);
    let advice = if !holders.up.contains(node) {
        format!("start {node} again, or pass --force if the machine is gone for good or stolen")
    } else if stakes.iter().any(|(_, stake)| stake.is_diverged) {
        "a diverged copy cannot move, so first choose a copy with `engenho volume recover`; \
         --force gives up the data"
            .to_owned()
    } else if stakes.iter().any(|(_, stake)| stake.is_last_copy) {
        format!(
            "run `engenho volume evacuate {node}` and wait for the replicas to move; replicate a single copy with \
             `engenho volume move`, and back up and delete what else stays; --force gives up the data"
        )
    } else if stakes.iter().any(|(_, stake)| stake.snapshots > 0) {
        format!("{SAVE_SNAPSHOTS}; --force gives up the data")
    } else {
        "run `engenho volume move` to replicate the claims that you need, and delete each claim or retained \
         PersistentVolume that you do not; --force gives up the data"
            .to_owned()
    };
    refuse(node, &at_stake(&holders.up), &advice)?;
    check_departing(volumes, node, holders, at_stake)
}

/// Repeats a check without the members that other commands are taking out.
fn check_departing(
    volumes: &[Volume],
    node: &str,
    holders: &Holders,
    at_stake: impl Fn(&BTreeSet<String>) -> Vec<String>,
) -> Result<(), Refusal> {
    let shares =
        |other: &&String| *other != node && volumes.iter().any(|one| one.concerns(node) && one.concerns(other));
    let others = Vec::from_iter(holders.departing.iter().filter(shares).map(String::as_str)).join(", ");
    let advice = format!(
        "the other copy is on {others}, which is drained or being removed; take out one machine at a time, \
         or pass --force"
    );
    refuse(node, &at_stake(&(&holders.up - &holders.departing)), &advice)
}

/// Fails if the evacuation of `node`, which moves `moving` replicas, leaves data there that exists nowhere else.
pub fn check_evacuation(volumes: &[Volume], node: &str, up: &BTreeSet<String>, moving: usize) -> Result<(), Refusal> {
    let mut titles = Vec::new();
    let mut remedies = BTreeSet::new();
    for (volume, stake) in stakes(volumes, node, up) {
        let title = volume_title(volume);
        if stake.snapshots > 0 {
            titles.push(format!("snapshots of {title}"));
            remedies.insert(SAVE_SNAPSHOTS);
        }
        if stake.is_diverged {
            titles.push(title);
            remedies.insert("end a divergence with `engenho volume recover`");
        } else if volume.spec.replicas == 1 && volume.holds_last_good_copy(node, |_| false) {
            titles.push(title);
            remedies.insert("replicate a single copy with `engenho volume move`");
        }
    }
    let refused = refuse(node, &titles, &Vec::from_iter(remedies).join("; "));
    refused.map_err(|why| {
        Refusal(format!(
            "the evacuation is incomplete (replicas that are moving: {moving}): {why}"
        ))
    })
}

/// Fails if `holder` has last copies of images. `purpose` ends the advice to pass `--force`.
pub fn check_images(holder: &str, references: &[String], purpose: &str) -> Result<(), Refusal> {
    let (noun, argument) = match references {
        [] => return Ok(()),
        [only] => ("image", only.as_str()),
        _ => ("images", "IMAGE"),
    };
    let mut titles = references.to_vec();
    titles[0] = format!("the {noun} {}", titles[0]);
    Err(Refusal(format!(
        "{}, which a workload may need; run `engenho image pull {argument}` on another member, or pass --force \
         to {purpose}",
        describe_last_copies(holder, &titles)
    )))
}

/// Refuses to remove a relay that the cluster depends on. Without a quorum, no other relay could join.
pub fn check_relay(machines: &[Machine], name: &str) -> Result<(), Refusal> {
    match machines.iter().find(|it| it.name == name).and_then(describe_relay) {
        Some(loss) => Err(Refusal(format!("{loss}: {RELAY_REMEDY} first, or pass --force"))),
        None => Ok(()),
    }
}

pub(crate) fn describe_relay(machine: &Machine) -> Option<String> {
    let effect = match machine.relay.as_ref()? {
        SoleRelay::CutsOff(names) => format!("cut off {}", names.join(", ")),
        SoleRelay::EndsQuorum => "end the quorum".to_owned(),
    };
    Some(format!("the loss of the relay {} would {effect}", machine.name))
}

/// Describes the failover that is lost if the formation's number of votes falls from `before` to `after`.
pub fn lost_failover(before: usize, after: usize) -> Option<String> {
    let spare = |votes: usize| votes.saturating_sub(1) / 2;
    match spare(after) {
        left if left >= spare(before) => None,
        0 => Some(format!(
            "the cluster can no longer fail over, and writes stop if its one voter fails: {FAILOVER_REMEDY}"
        )),
        left => Some(format!(
            "the cluster now survives the failure of {left} of its voters, and not of {}: {FAILOVER_REMEDY}",
            spare(before)
        )),
    }
}
