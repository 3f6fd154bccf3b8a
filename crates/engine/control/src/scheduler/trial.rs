//! Trial scheduling of the replacements of pods, on a copy of the scheduler's snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_controller_runtime::times;
use engenho_lifecycle::{Misfit, Placer};
use engenho_scheduler::{Cluster, NodeVerdict, Verdict, Volumes, explain, key_of, spreads_replicas};
use k8s_openapi::api::core::v1::Pod;

use super::Scheduler;

/// Maximum number of pending pods that a trial places first.
const PENDING_MAX: usize = 250;

impl Placer for Scheduler {
    fn place(&self, expected: &[Arc<Pod>], leaving: &[Arc<Pod>], avoided: &BTreeSet<&str>) -> Vec<Result<(), Misfit>> {
        let (mut cluster, now_unix_ms) = (self.state.lock().cluster.clone(), self.context.now_unix_ms());
        cluster.set_time(now_unix_ms);
        let mut pending = self.context.cache.all::<Pod>();
        pending.retain(|pod| is_pending(pod) && !cluster.holds(&key_of(pod)));
        // The newest are the most likely to fit.
        pending.sort_by_cached_key(|pod| pod.metadata.creation_timestamp.as_ref().map(times::unix_ms));
        for pod in pending.iter().rev().take(PENDING_MAX).chain(expected) {
            let _ = self.assume_copy(&mut cluster, pod, &BTreeSet::new());
        }
        let results = leaving.iter().map(|pod| {
            // A terminating pod still counts for anti-affinity, but not for topology spread.
            let mut terminating = Pod::clone(pod);
            terminating.metadata.deletion_timestamp = Some(times::typed(now_unix_ms));
            cluster.upsert_pod(&terminating);
            let result = self.assume_copy(&mut cluster, pod, avoided);
            result.inspect_err(|_| cluster.upsert_pod(pod))
        });
        results.collect()
    }

    fn destinations(&self, pods: &[(&Pod, bool)]) -> Vec<Vec<String>> {
        let mut cluster = self.state.lock().cluster.clone();
        let now_unix_ms = self.context.now_unix_ms();
        cluster.set_time(now_unix_ms);
        let best = |&(pod, is_gone): &(&Pod, bool)| {
            let profile = self.config.profile(pod.spec.as_ref()?.scheduler_name.as_deref());
            let profile = profile.filter(|profile| spreads_replicas(profile))?;
            if is_gone {
                cluster.remove_pod(&key_of(pod));
            } else {
                let mut terminating = pod.clone();
                terminating.metadata.deletion_timestamp = Some(times::typed(now_unix_ms));
                cluster.upsert_pod(&terminating);
            }
            let nodes = explain(&mut cluster, profile, &unbound_copy(pod));
            cluster.upsert_pod(pod);
            let total = |node: &NodeVerdict| match node.verdict {
                Verdict::Feasible { total, .. } => Some(total),
                Verdict::Rejected { .. } => None,
            };
            let highest = total(nodes.first()?)?;
            let tied = nodes.into_iter().take_while(|node| total(node) == Some(highest));
            Some(Vec::from_iter(tied.map(|node| node.node)))
        };
        pods.iter().map(best).map(Option::unwrap_or_default).collect()
    }
}

impl Scheduler {
    /// Assumes an unbound copy of a pod on its best node.
    fn assume_copy(&self, cluster: &mut Cluster, pod: &Pod, avoided: &BTreeSet<&str>) -> Result<(), Misfit> {
        let copy = unbound_copy(pod);
        let profile = self
            .config
            .profile(copy.spec.as_ref().and_then(|spec| spec.scheduler_name.as_deref()));
        let mut nodes = explain(cluster, profile.ok_or(Misfit::OtherScheduler)?, &copy);
        nodes.retain(|node| matches!(node.verdict, Verdict::Feasible { .. }));
        if nodes.iter().any(|node| avoided.contains(node.node.as_str())) {
            return Err(Misfit::FailingNode);
        }
        cluster.assume(&copy, &nodes.first().ok_or(Misfit::NoRoom)?.node, &Volumes::default());
        Ok(())
    }
}

fn unbound_copy(pod: &Pod) -> Pod {
    let mut copy = pod.clone();
    for id in [&mut copy.metadata.name, &mut copy.metadata.uid] {
        id.get_or_insert_default().push('+');
    }
    copy.spec.get_or_insert_default().node_name = None;
    copy.status = None;
    copy
}

fn is_pending(pod: &Pod) -> bool {
    let is_waiting = pod.spec.as_ref().is_some_and(|spec| {
        spec.node_name.as_deref().is_none_or(str::is_empty) && spec.scheduling_gates.as_ref().is_none_or(Vec::is_empty)
    });
    is_waiting && pod.metadata.deletion_timestamp.is_none()
}
