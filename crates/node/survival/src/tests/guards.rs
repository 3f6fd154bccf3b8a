//! Tests of the guards.

use engenho_volume_api::ALLOW_RESTART;
use serde_json::json;

use super::*;
use crate::SoleRelay;
use crate::guard::{Holders, check_drain, check_evacuation, check_outage, check_relay, check_removal, lost_failover};

fn names(letters: &str) -> BTreeSet<String> {
    letters.chars().map(String::from).collect()
}

#[test]
fn voter_restarts_unless_that_loses_a_quorum_that_waiting_would_keep() {
    for (roles, failed, may_restart) in [
        ("v", 0, true),
        ("vv", 0, true),
        ("vvv", 0, true),
        ("vvvvv", 1, true),
        ("svvv", 1, true),
        ("vv", 1, false),
        ("vvW", 1, false),
        ("vvvvv", 2, false),
    ] {
        let mut machines = machines(roles);
        for machine in machines.iter_mut().rev().take(failed) {
            machine.has_replica = false;
        }
        assert_eq!(
            check_outage(&machines, &[], "a").is_ok(),
            may_restart,
            "{roles} {failed}"
        );
    }
}

#[test]
fn last_copy_blocks_a_removal_and_blocks_a_restart_only_if_waiting_helps() {
    for (states, up, may_leave, may_restart) in [
        (&["InSync", "InSync"][..], "ab", true, true),
        (&["InSync", "InSync"], "a", false, false),
        (&["InSync", "Syncing"], "ab", false, false),
        (&["Away", "InSync"], "a", true, true),
        (&["InSync", "Removing"], "ab", false, true),
        (&["InSync"], "a", false, true),
    ] {
        let mut volumes = [volume(states)];
        let machines = machines(&"w".repeat(up.len()));
        let holders = Holders {
            up: names(up),
            ..Holders::default()
        };
        assert_eq!(
            check_outage(&machines, &volumes, "a").is_ok(),
            may_restart,
            "{states:?}"
        );
        assert_eq!(
            check_drain(&volumes, "a", &holders).is_ok(),
            may_leave || states.len() == 1
        );
        volumes[0].metadata.annotations = Some([(ALLOW_RESTART.into(), "true".into())].into());
        assert_eq!(check_outage(&machines, &volumes, "a"), Ok(()));
        assert_eq!(check_removal(&volumes, &[], "a", &holders).is_ok(), may_leave);
    }
}

#[test]
fn evacuation_fails_if_a_last_copy_cannot_move() {
    let refusal = |volume: &Volume, up: &str| {
        let checked = check_evacuation(std::slice::from_ref(volume), "a", &names(up), 1);
        checked.err().map(|refusal| refusal.0).unwrap_or_default()
    };
    assert_eq!(refusal(&volume(&["InSync", "Away"]), "a"), "");
    assert!(refusal(&volume(&["InSync"]), "a").contains("volume move"));
    assert!(refusal(&volume(&["Diverged", "InSync"]), "ab").contains("volume recover"));
    let mut pair = json!(volume(&["InSync", "InSync"]));
    pair["spec"]["snapshots"] = json!({"s": {}});
    pair["spec"]["record"]["snapshots"] = json!({"s": {"state": "Ready", "holders": ["a", "b"]}});
    pair["status"]["nodes"]["b"]["report"]["snapshots"] = json!([{"id": "s", "finished": true}]);
    let pair = serde_json::from_value(pair).unwrap();
    assert_eq!(refusal(&pair, "ab"), "");
    assert!(refusal(&pair, "a").contains("snapshots of shop/db; "));
}

#[test]
fn sole_relay_is_reported_and_cannot_be_removed() {
    let mut world = World::new("wvvvw");
    world.machines[0].relay = Some(SoleRelay::CutsOff(vec!["e".to_owned()]));
    assert_eq!(world.effects("a"), ["member/e Stops CutOff []"]);
    assert_eq!(codes(&world.risks()), ["SoleRelay"]);
    assert!(
        check_relay(&world.machines, "a")
            .unwrap_err()
            .0
            .contains("would cut off e")
    );
    assert_eq!(check_relay(&world.machines, "b"), Ok(()));
}

#[test]
fn removal_names_the_failover_that_it_ends() {
    assert!(lost_failover(3, 1).unwrap().contains("can no longer fail over"));
    assert!(lost_failover(5, 3).unwrap().contains("1 of its voters, and not of 2"));
    assert_eq!((lost_failover(3, 3), lost_failover(1, 1)), (None, None));
}
