//! Named scenarios: failures reported by users of other distributions, and attempts to cause a split brain.
//!
//! Each of the [known problems](PROBLEMS) has a scenario, or is listed in [`UNCOVERED`] with the reason. A scenario is
//! a script whose exact times, latencies and choices depend on the seed.

mod script;

use crate::founding::FoundingStep;
use crate::health::HealthPlan;
use crate::layout::Layout;
use crate::plan::Plan;
use crate::rng::Rng;

/// A named, scripted plan.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// Name used on the command line.
    pub name: &'static str,
    /// Numbers of the [known problems](PROBLEMS) that the scenario covers.
    pub problems: &'static [u8],
    /// Issues in other projects that report those problems.
    pub issues: &'static str,
    /// The injected faults and the expected result.
    pub description: &'static str,
    /// Builds the plan for a seed.
    pub plan: fn(u64) -> Plan,
}

/// Number of known problems of other distributions that engenho aims to avoid:
///
/// 1. A dead server is not replaced, or a promotion hangs.
/// 2. One dead node stalls the others.
/// 3. Quorum loss needs manual repair, or a reset causes a split brain.
/// 4. Two-machine clusters tolerate no failure.
/// 5. An address change evicts a member.
/// 6. A stuck learner blocks all joins.
/// 7. A member that left lingers, or a restart undoes its departure.
/// 8. Clients depend on a single API server address.
/// 9. Joins fail after a token or CA change.
/// 10. Certificates expire and need a restart.
/// 11. Image distribution fails without a registry.
/// 12. Memory growth, datastore stalls and upgrades that drop members.
/// 13. A lost gossip message strands workers.
pub const PROBLEMS: u8 = 13;

/// Known problems without a scenario, each with the reason.
pub const UNCOVERED: &[(u8, &str)] = &[(
    11,
    "images without a registry: iroh is not deterministic; see crates/node/tests/it/images.rs",
)];

macro_rules! scenarios {
    ($($module:ident)*) => {
        $(mod $module;)*

        /// Returns all scenarios, sorted by name.
        pub fn scenarios() -> &'static [Scenario] {
            const ALL: &[Scenario] = &[$($module::SCENARIO),*];
            ALL
        }
    };
}

scenarios! {
    all_addresses_change
    certificates_end
    clock_jumps
    dead_node_stalls_nobody
    dead_server_is_replaced
    dishonest_node
    dishonest_witness
    disk_full_leader
    etcd_clients
    expelled_returns
    fair_weather
    flapping_voter
    gossip_lost
    hung_leader
    hung_majority
    hung_voter
    hung_voter_and_drain
    kubernetes_upgrade
    leader_dies_in_each_phase
    leader_dies_mid_rollout
    leader_is_killed
    learner_and_snapshot
    lost_log
    majority_comes_back
    member_that_left_stays_gone
    minority_leader_keeps_writing
    mixed_levels
    newcomer_dies_while_it_learns
    nobody_has_a_majority
    nodes_lie_about_health
    power_cut_everywhere
    promotion_that_hangs
    reads_by_lease
    recover_after_lost_majority
    recover_beside_a_quorum
    relay_and_recovery
    relay_is_far_away
    relay_is_lost
    relay_is_replaced
    relay_stops_mattering
    restore_from_snapshot
    secret_boot_orders
    secret_crashes_while_forming
    secret_founder_is_lost_early
    secret_founder_is_reinstalled
    servers_go_down_in_turn
    slow_disks
    slow_disks_keep_roles
    slow_network
    smaller_formation_with_dead_voters
    standbys_do_not_vote
    stuck_learner
    supervisor_outlives_leaders
    ticket_after_everything_changed
    torn_logs
    two_machines_and_a_witness
    two_partitions
    two_partitions_one_way
    upgrade_under_load
    witness_hands_over_entries
}

/// Returns the layout of a scenario with NAT.
pub(crate) fn layout(name: &str, seed: u64) -> Option<Layout> {
    let all = [
        (relay_and_recovery::SCENARIO.name, relay_and_recovery::layout(seed)),
        (relay_is_far_away::SCENARIO.name, relay_is_far_away::layout(seed)),
        (relay_is_lost::SCENARIO.name, relay_is_lost::layout(seed)),
        (relay_is_replaced::SCENARIO.name, relay_is_replaced::layout(seed)),
        (
            relay_stops_mattering::SCENARIO.name,
            relay_stops_mattering::layout(seed),
        ),
    ];
    all.into_iter().find(|(of, _)| *of == name).map(|(_, layout)| layout)
}

/// Returns the health faults of a scenario.
pub(crate) fn health(name: &str, seed: u64) -> HealthPlan {
    let all = [
        hung_leader::script,
        hung_majority::script,
        hung_voter::script,
        hung_voter_and_drain::script,
        nodes_lie_about_health::script,
    ];
    (all.into_iter().find_map(|script| script(seed).health_of(name))).unwrap_or_default()
}

/// Returns the script of a scenario with a join secret.
pub(crate) fn founding(name: &str, seed: u64) -> Option<Vec<FoundingStep>> {
    let steps = match name {
        _ if name == secret_boot_orders::SCENARIO.name => secret_boot_orders::steps,
        _ if name == secret_crashes_while_forming::SCENARIO.name => secret_crashes_while_forming::steps,
        _ if name == secret_founder_is_lost_early::SCENARIO.name => secret_founder_is_lost_early::steps,
        _ if name == secret_founder_is_reinstalled::SCENARIO.name => secret_founder_is_reinstalled::steps,
        _ => return None,
    };
    Some(steps(&mut Rng::new(seed)))
}

/// Returns the scenario called `name`.
pub fn scenario(name: &str) -> Option<&'static Scenario> {
    scenarios().iter().find(|scenario| scenario.name == name)
}
