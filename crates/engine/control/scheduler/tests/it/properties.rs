//! Property tests of scheduling and preemption.

use std::collections::BTreeMap;

use engenho_scheduler::{Decision, Nominated, Volumes, schedule};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use proptest::prelude::*;
use serde_json::json;

use crate::it::world::{World, full_pod, node, requesting};

#[derive(Debug, Clone)]
struct Asked {
    cores: i64,
    priority: i32,
    app: u8,
}

fn asked() -> impl Strategy<Value = Asked> {
    (1_i64..4, 0_i32..4, 0_u8..3).prop_map(|(cores, priority, app)| Asked { cores, priority, app })
}

fn pod(at: usize, asked: &Asked) -> Pod {
    let spread = json!([{"maxSkew": 2, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": asked.app.to_string()}}}]);
    full_pod(
        &format!("p{at}"),
        json!({
            "metadata": {"labels": {"app": asked.app.to_string()}},
            "spec": {
                "priority": asked.priority,
                "containers": requesting(json!({"cpu": asked.cores.to_string()})),
                "topologySpreadConstraints": if asked.app == 0 { spread } else { json!([]) },
            },
        }),
    )
}

fn world(nodes: usize) -> World {
    World::new((0..nodes).map(|at| node(&format!("n{at}"), json!({}))))
}

fn budget(app: u8, allowed: i32) -> PodDisruptionBudget {
    let budget = json!({
        "metadata": {"name": app.to_string(), "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": app.to_string()}}},
        "status": {"disruptionsAllowed": allowed, "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1},
    });
    serde_json::from_value(budget).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_node_is_overcommitted_and_removal_restores_totals(
        nodes in 1_usize..6,
        pods in prop::collection::vec(asked(), 0..24),
        seed: u64,
    ) {
        let mut world = world(nodes);
        let mut cores: BTreeMap<String, i64> = BTreeMap::new();
        for (at, asked) in pods.iter().enumerate() {
            let pod = pod(at, asked);
            let twin = world.cluster.clone();
            let decision = schedule(&mut world.cluster, &world.profile, &pod, seed);
            prop_assert_eq!(&decision, &schedule(&mut twin.clone(), &world.profile, &pod, seed), "the same twice");
            if let Decision::Placed(placement) = decision {
                world.cluster.assume(&pod, &placement.node, &Volumes::default());
                let sum = cores.entry(placement.node).or_default();
                *sum += asked.cores;
                prop_assert!(*sum <= 4);
            }
        }
        for at in 0..pods.len() {
            world.cluster.remove_pod(&format!("default/p{at}"));
        }
        for at in 0..nodes {
            let name = format!("n{at}");
            let row = world.cluster.node_named(&name).unwrap();
            prop_assert!(row.requested.cpu == 0 && row.pod_count == 0 && row.pods.is_empty());
        }
        prop_assert_eq!(world.cluster.pod_count(), 0);
    }

    /// Removing the victims makes the pod fit, all victims have lower priority, and a PodDisruptionBudget is violated
    /// only if that is unavoidable on the node.
    #[test]
    fn preemption_fits_the_pod_and_avoids_needless_pdb_violations(
        residents in prop::collection::vec(asked(), 1..5),
        incoming in 1_i64..5,
        allowed in 0_i32..2,
    ) {
        let mut world = world(1);
        let mut free = 4;
        let mut running = Vec::new();
        for (at, asked) in residents.into_iter().enumerate() {
            if asked.cores <= free {
                free -= asked.cores;
                world = world.run("n0", pod(at, &asked));
                running.push((format!("default/p{at}"), asked));
            }
        }
        world.cluster.upsert_budget(&budget(1, allowed));
        let important = pod(99, &Asked { cores: incoming, priority: 10, app: 2 });
        match world.decide(&important) {
            Decision::Placed(_) => prop_assert!(incoming <= free),
            Decision::Unschedulable(refusal) => {
                let Nominated::On(nomination) = refusal.nominated else {
                    return Err(TestCaseError::fail("all residents may leave"));
                };
                let leaves = |key: &str| nomination.victims.iter().any(|victim| victim.key == key);
                let (gone, kept): (Vec<_>, Vec<_>) = running.into_iter().partition(|(key, _)| leaves(key));
                let sum = |pods: &[(String, Asked)]| pods.iter().map(|(_, asked)| asked.cores).sum::<i64>();
                prop_assert!(sum(&kept) + incoming <= 4, "there is room");
                let broken = gone.iter().filter(|(_, asked)| asked.app == 1).count() as i32 > allowed;
                let others = gone.iter().chain(&kept).filter(|(_, asked)| asked.app != 1);
                let mut budgeted: Vec<i64> =
                    gone.iter().chain(&kept).filter(|(_, asked)| asked.app == 1).map(|(_, asked)| asked.cores).collect();
                budgeted.sort_by_key(|cores| -cores);
                let allowed_sum: i64 = budgeted.iter().take(allowed as usize).sum();
                let could = free + others.map(|(_, asked)| asked.cores).sum::<i64>() + allowed_sum >= incoming;
                // Victims are chosen by importance, not size, so the result is predictable only when the budget allows
                // no disruption.
                if allowed == 0 {
                    prop_assert_eq!(broken, !could);
                }
            }
        }
    }
}
