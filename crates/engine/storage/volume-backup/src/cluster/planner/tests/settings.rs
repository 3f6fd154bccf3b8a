//! The schedule in the settings, with and without rounds.

use engenho_volume_api::backups::LastBackup;

use super::*;
use crate::cluster::rounds::plan::{Rules, end};
use crate::cluster::rounds::{Reason, Status};
use crate::identity::Identity;
use crate::notice::{Check, OrderState};
use crate::orders::{Chore, Duties, Order, Receipt};

const SHARE: &str = "/share";

fn rules() -> Rules {
    Rules {
        location: SHARE.into(),
        interval_ms: Some(HOUR_MS),
        timeout_ms: HOUR_MS,
    }
}

impl World {
    /// Returns a world in which n2 has an hourly schedule, and takes orders.
    fn ordering(has_rounds: bool) -> Self {
        let mut world = Self::new();
        let notice = &mut world.view.peers[1].notice;
        notice.interval_seconds = 3_600;
        notice.repository = Some(Identity {
            location: SHARE.into(),
            ..Identity::default()
        });
        notice.orders = Some(OrderState {
            destination: has_rounds.then(|| SHARE.into()),
            ..OrderState::default()
        });
        world.pass(0);
        world
    }

    fn add_claim(&mut self, namespace: &str, name: &str) {
        let id = format!("{namespace}-{name}");
        let mut claim = self.claim_mut().clone();
        (claim.metadata.namespace, claim.metadata.name) = (Some(namespace.into()), Some(name.into()));
        claim.spec.as_mut().unwrap().volume_name = Some(id.clone());
        let mut volume = (*self.view.persistent_volumes["pvc-data"]).clone();
        volume.metadata.name = Some(id.clone());
        volume.spec.as_mut().unwrap().local.as_mut().unwrap().path = format!("/v/{id}");
        self.view.claims.insert(crate::ClaimName::of(&claim), claim.into());
        self.view.persistent_volumes.insert(id, volume.into());
    }

    fn duties(&self) -> Duties {
        Duties::of(&self.view.nodes["n2"]).unwrap_or_default()
    }

    fn order_state(&mut self) -> &mut OrderState {
        self.view.peers[1].notice.orders.as_mut().unwrap()
    }

    fn answer(&mut self, receipt: Receipt) {
        let id = self.duties().order.expect("n2 has an order").id;
        self.order_state().receipt = Some(Receipt { id, ..receipt });
        self.pass(0);
    }

    fn save(&mut self, id: &str) {
        let backup = LastBackup {
            id: id.into(),
            time_ms: self.view.now_ms,
            ..LastBackup::default()
        };
        self.answer(Receipt {
            backup: Some(backup),
            ..Receipt::default()
        });
    }

    /// Asserts that the next order comes after exactly this time.
    #[track_caller]
    fn await_order(&mut self, ms: u64) -> Chore {
        self.pass(ms - 1);
        assert_eq!(self.duties().order, None);
        self.pass(1);
        self.duties().order.expect("an order is due").chore
    }

    /// Starts or resumes a round, as a leader does.
    fn open(&mut self, is_requested: bool) {
        let status = self.view.rounds.take().unwrap_or_default();
        let requested = status.last.as_ref().map_or(0, |last| last.round.number) + u64::from(is_requested);
        let mut status = rules().start(status, requested, self.view.now_ms).unwrap();
        status.repository_id = "id".into();
        status.running.as_mut().unwrap().is_open = true;
        self.view.rounds = Some(status);
        self.pass(0);
    }

    fn close(&mut self) {
        end(self.view.rounds.as_mut().unwrap(), Ok("point".into()), self.view.now_ms);
        self.pass(0);
    }

    /// Returns the ID of the backup of shop/data and the reason of its lack, or `None` while the round waits.
    fn outcome(&self) -> Option<(String, Option<Reason>)> {
        let running = self.view.rounds.as_ref().unwrap().running.as_ref().unwrap();
        let outcome = rules().outcome(&self.view, running, (&"shop/data".parse().unwrap(), "data"))?;
        Some((
            outcome.backup.unwrap_or_default().id,
            outcome.lack.map(|lack| lack.reason),
        ))
    }
}

#[test]
fn backup_is_ordered_after_five_minutes_each_interval_and_fifteen_minutes_after_a_failure() {
    let mut world = World::ordering(false);
    world.await_order(300_000);
    world.pass(1_000);
    world.save("1");
    world.await_order(HOUR_MS - 1_000);
    world.answer(Receipt::default());
    world.await_order(900_000);
    world.save("2");
    world.view.peers[0].notice.damaged.push("2".into());
    world.await_order(900_000);
}

#[test]
fn member_of_the_previous_release_gets_no_orders_and_its_backup_counts_after_the_upgrade() {
    let mut world = World::ordering(false);
    let orders = world.view.peers[1].notice.orders.take();
    world.pass(2 * HOUR_MS);
    assert_eq!(Duties::of(&world.view.nodes["n2"]), None);
    world.view.peers[1].notice.orders = orders;
    world.pass(0);
    world.answer(Receipt {
        covered_ms: Some(world.view.now_ms - 1_000),
        ..Receipt::default()
    });
    world.await_order(HOUR_MS - 1_000);
}

#[test]
fn claim_that_opts_out_is_excluded_and_a_node_that_is_down_loses_its_order() {
    let mut world = World::ordering(false);
    world.await_order(300_000);
    world.view.peers[1].is_ready = false;
    world.pass(0);
    assert_eq!(world.duties(), Duties::default());
    world.view.peers[1].is_ready = true;
    let annotations = world.claim_mut().annotations_mut();
    annotations.insert(catalog::BACKUP_ANNOTATION.into(), "false".into());
    world.pass(HOUR_MS);
    assert_eq!(
        (world.duties().order, world.duties().excluded),
        (None, vec!["pvc-data".into()])
    );
}

#[test]
fn receipt_of_a_node_without_the_volume_is_ignored() {
    let mut world = World::ordering(false);
    let chore = world.await_order(300_000);
    let forged = Duties {
        order: Some(Order { id: 1, chore }),
        ..Duties::default()
    };
    let annotations = Arc::make_mut(world.view.nodes.get_mut("n1").unwrap()).annotations_mut();
    annotations.insert(crate::orders::ANNOTATION.into(), json!(forged).to_string());
    world.view.peers[0].notice.orders = serde_json::from_value(json!({"receipt": {"id": 1, "backup": {}}})).unwrap();
    world.pass(0);
    assert!(
        !world
            .volume_mut()
            .annotations()
            .contains_key(crate::cluster::turn::ANNOTATION)
    );
}

#[test]
fn order_of_a_node_without_the_volume_delays_no_backup() {
    let chore = World::ordering(false).await_order(300_000);
    let mut world = World::ordering(false);
    let forged = json!({"order": {"id": world.view.now_ms, "chore": chore}});
    let annotations = Arc::make_mut(world.view.nodes.get_mut("n1").unwrap()).annotations_mut();
    annotations.insert(crate::orders::ANNOTATION.into(), forged.to_string());
    world.view.peers[0].notice.orders = Some(OrderState::default());
    assert_eq!(world.await_order(300_000), chore);
}

#[test]
fn namespace_with_slow_backups_yields_to_the_others() {
    let mut world = World::ordering(false);
    ["1", "2", "3"].into_iter().for_each(|name| world.add_claim("a", name));
    world.pass(HOUR_MS);
    let mut namespaces = String::new();
    for _ in 0..10 {
        let Some(Chore::Backup { claim, .. }) = world.duties().order.map(|order| order.chore) else {
            panic!("no backup is ordered after {namespaces}");
        };
        world.pass(if claim.namespace == "a" { 5 * HOUR_MS } else { HOUR_MS });
        world.save("1");
        namespaces.push_str(&claim.namespace[..1]);
    }
    assert_eq!(namespaces, "assssassss");
}

#[test]
fn failed_check_is_repeated_after_a_rest_and_a_prune_waits_for_its_time() {
    let mut world = World::ordering(false);
    world.view.claims.clear();
    let now_ms = world.view.now_ms;
    let notice = &mut world.view.peers[1].notice;
    let identity = notice.repository.as_mut().unwrap();
    (identity.id, identity.since_ms) = ("id".into(), now_ms);
    notice.check = Some(Check::default());
    world.order_state().check_interval_ms = Some(24 * HOUR_MS);
    assert_eq!(world.await_order(24 * HOUR_MS), Chore::Check(0));
    world.answer(Receipt::default());
    assert_eq!(world.await_order(HOUR_MS), Chore::Check(0));
    world.order_state().check_interval_ms = None;
    world.order_state().prune_ms = Some(world.view.now_ms + HOUR_MS);
    world.answer(Receipt::default());
    assert_eq!(world.await_order(HOUR_MS), Chore::Prune);
}

#[test]
fn round_backs_a_claim_up_once_also_across_a_change_of_leader() {
    let mut world = World::ordering(true);
    world.pass(HOUR_MS);
    assert_eq!(world.duties().order, None, "the repository has not been opened");
    world.open(false);
    assert_eq!(world.duties().destination.unwrap().id, "id");
    let order = world.duties().order;
    world.pass(1_000);
    world.open(false);
    assert_eq!((world.outcome(), world.duties().order), (None, order));
    world.save("1");
    world.open(false);
    assert_eq!(
        (world.outcome(), world.duties().order),
        (Some(("1".into(), None)), None)
    );
    world.close();
    world.pass(2 * HOUR_MS);
    assert_eq!(world.duties().order, None, "only a round replaces a good backup");
}

#[test]
fn round_that_repeats_a_number_takes_no_earlier_backup_for_its_own() {
    let mut world = World::ordering(true);
    world.open(false);
    world.save("1");
    world.view.rounds = None;
    world.pass(1);
    world.open(false);
    assert_eq!(world.outcome(), None);
}

#[test]
fn check_gives_way_only_to_a_requested_round() {
    for is_requested in [false, true] {
        let mut world = World::ordering(true);
        let checking = json!({"order": {"id": world.view.now_ms, "chore": {"check": 0}}});
        let annotations = Arc::make_mut(world.view.nodes.get_mut("n2").unwrap()).annotations_mut();
        annotations.insert(crate::orders::ANNOTATION.into(), checking.to_string());
        world.open(is_requested);
        assert_eq!(world.duties().order.unwrap().chore != Chore::Check(0), is_requested);
    }
}

#[test]
fn failed_claim_gets_a_second_attempt_and_then_its_earlier_backup() {
    let mut world = World::ordering(true);
    world.open(false);
    world.save("1");
    world.close();
    world.pass(1);
    world.open(true);
    world.answer(Receipt::default());
    world.await_order(10_000);
    assert_eq!(world.outcome(), None);
    world.answer(Receipt::default());
    assert_eq!(world.outcome(), Some(("1".into(), Some(Reason::Failed))));
    world.close();
    world.await_order(900_000);
}

#[test]
fn round_names_the_reason_for_each_lack_in_bounded_time() {
    fn annotate(world: &mut World, key: &str, value: &str) {
        world.volume_mut().annotations_mut().insert(key.into(), value.into());
    }
    let cases: [(fn(&mut World), bool, u64, Reason); 10] = [
        (|_| (), true, 2 * HOUR_MS, Reason::TimedOut),
        (|it| it.view.peers[1].is_ready = false, true, 0, Reason::NodeDown),
        (|it| it.view.peers[1].is_ready = false, false, 120_000, Reason::NodeDown),
        (
            |it| it.order_state().destination = None,
            true,
            120_000,
            Reason::NodeDown,
        ),
        (|it| it.view.claims.clear(), false, 0, Reason::Deleted),
        (
            |it| annotate(it, catalog::BACKUP_ANNOTATION, "false"),
            false,
            0,
            Reason::OptedOut,
        ),
        (
            |it| annotate(it, "engenho.io/import-pending", "true"),
            false,
            0,
            Reason::Importing,
        ),
        (|it| it.view.persistent_volumes.clear(), false, 0, Reason::NeverUsed),
        (
            |it| it.volume_mut().spec.as_mut().unwrap().local = None,
            false,
            0,
            Reason::Unsupported,
        ),
        (
            |it| {
                it.claim_mut().status.get_or_insert_default().phase = Some("Lost".into());
                it.view.persistent_volumes.clear();
            },
            false,
            0,
            Reason::Lost,
        ),
    ];
    for (fault, is_requested, wait_ms, reason) in cases {
        let mut world = World::ordering(true);
        fault(&mut world);
        world.open(is_requested);
        if wait_ms > 0 {
            world.pass(wait_ms - 1);
            assert_eq!(world.outcome(), None, "{reason:?}");
            world.pass(1);
        }
        assert_eq!(world.outcome(), Some((String::new(), Some(reason))));
    }
}

#[test]
fn round_starts_by_interval_request_failure_or_new_destination() {
    let started = |status: &Status, requested, now_ms| {
        let status = rules().start(status.clone(), requested, now_ms);
        status.map(|status| status.running.unwrap().round.number)
    };
    let mut status = rules().start(Status::default(), 0, 0).unwrap();
    assert_eq!(started(&status, 2, 5), Ok(1), "a new leader goes on");
    let resumed = rules().start(status.clone(), 2, 5).unwrap().running.unwrap();
    assert!(!resumed.round.is_requested, "the request is for the next round");
    assert_eq!(started(&status, 0, HOUR_MS), Ok(2), "its backups would be too old");
    end(&mut status, Ok("point".into()), 5);
    assert_eq!(started(&status, 1, 10), Err(HOUR_MS - 10));
    assert_eq!(started(&status, 2, 10), Ok(2));
    assert_eq!(started(&status, 1, HOUR_MS), Ok(2));
    for delay_ms in [60_000, 300_000, 900_000, 900_000] {
        status = rules().start(status, 0, 10 * HOUR_MS).unwrap();
        end(&mut status, Err("the disk is full".into()), 0);
        assert_eq!(started(&status, 0, 0), Err(delay_ms));
    }
    status.location = "/earlier".into();
    assert_eq!(started(&status, 0, 0), Ok(6));
}
