//! Findings about a store that is outgrowing its quota, or the memory of a control member.

use engenho_host::machine_info;
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::{QUOTA_MEMORY_DIVISOR, member_name};
use foundation::finding::Finding;
use foundation::human::bytes;
use revoada_core::Class;

use crate::AdminService;

/// A warning starts when the store has this share of a limit.
const WARNING_PERCENT: u64 = 80;

/// A control member. Any of them can be promoted.
struct Machine {
    name: String,
    memory_bytes: u64,
    is_replica: bool,
}

impl Machine {
    fn quota(&self) -> u64 {
        self.memory_bytes / QUOTA_MEMORY_DIVISOR
    }
}

impl AdminService {
    pub(crate) fn store_size_findings(&self) -> Vec<Finding> {
        let (Some(store), Some(server)) = (self.stores.current(), self.local.server()) else {
            return Vec::new();
        };
        let Some(quota) = server.options().store_quota.get() else {
            return Vec::new();
        };
        let view = self.member.membership_view();
        let replicas = view.replicas();
        let peers = self.member.watch_peer_states().borrow().clone();
        let machines = peers
            .iter()
            .filter(|(id, _)| view.chain().class(id) == Some(Class::Control))
            .map(|(id, peer)| Machine {
                name: member_name(&self.member, id),
                memory_bytes: NodeAnnouncement::of(&peer.announcement).memory_bytes,
                is_replica: replicas.contains(id),
            });
        let machines = Vec::from_iter(machines.filter(|machine| machine.memory_bytes > 0));
        describe(store.live_bytes(), quota, &machines, machine_info::own_memory_limit())
    }
}

fn describe(stored: u64, quota: u64, machines: &[Machine], cgroup_limit: Option<u64>) -> Vec<Finding> {
    let is_near = |limit: u64| stored >= limit / 100 * WARNING_PERCENT;
    let smallest = |is_replica: bool| {
        let group = machines.iter().filter(|machine| machine.is_replica == is_replica);
        group.min_by_key(|machine| machine.memory_bytes)
    };
    // There is none if `--store-quota` is set.
    let source = smallest(true).filter(|replica| replica.quota() == quota);
    let size = bytes(stored);
    let mut findings = Vec::new();
    if is_near(quota) {
        let remedy = match source {
            Some(replica) => format!("add memory to {}, the replica with the least", replica.name),
            None => "raise it with `engenho config set store-quota`".to_owned(),
        };
        let message = format!(
            "the store has {size}, and writes are refused above its quota of {}",
            bytes(quota)
        );
        findings
            .push(Finding::warning("StoreNearQuota", message, format!("delete objects, or {remedy}")).about_cluster());
    }
    if let Some(worker) = source.and(smallest(false))
        && worker.quota() < quota
        && is_near(worker.quota())
    {
        let name = &worker.name;
        let message = format!(
            "the store has {size}, and a promotion of {name} would lower its quota to {}",
            bytes(worker.quota())
        );
        let remedy = format!("add memory to {name}, or give it the class node");
        findings.push(Finding::warning("StoreOutgrowsMemory", message, remedy).about_member(name));
    }
    if let Some(limit) = cgroup_limit
        && limit / QUOTA_MEMORY_DIVISOR < quota
        && is_near(limit / QUOTA_MEMORY_DIVISOR)
    {
        let message = format!(
            "the store has {size}, and can outgrow the memory limit of this member's cgroup, {}",
            bytes(limit)
        );
        let remedy = "raise that limit, or give `engenho config set store-quota` an eighth of it";
        findings.push(Finding::warning("StoreOutgrowsMemory", message, remedy));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the warnings of a cluster with two replicas and a small worker. The sizes are in MiB.
    fn warnings(stored: u64, quota: u64, cgroup_limit: Option<u64>) -> Vec<String> {
        let machines = [("big", 16_000, true), ("mid", 8_000, true), ("pi", 800, false)];
        let machines = machines.map(|(name, memory, is_replica)| Machine {
            name: name.to_owned(),
            memory_bytes: memory * MIB,
            is_replica,
        });
        let cgroup_limit = cgroup_limit.map(|limit| limit * MIB);
        let found = describe(stored * MIB, quota * MIB, &machines, cgroup_limit);
        Vec::from_iter(found.iter().map(Finding::to_string))
    }

    #[test]
    fn small_worker_is_named_before_its_promotion_unless_the_quota_is_set() {
        assert!(warnings(79, 1_000, None).is_empty());
        let found = warnings(80, 1_000, None);
        assert_eq!(found.len(), 1);
        assert!(found[0].contains("a promotion of pi would lower its quota to 100.0 MiB"));
        assert!(warnings(80, 500, None).is_empty());
    }

    #[test]
    fn nearly_full_store_names_the_source_of_its_quota() {
        assert!(warnings(800, 1_000, None)[0].contains("add memory to mid"));
        assert!(warnings(399, 500, None).is_empty());
        assert!(warnings(400, 500, None)[0].ends_with("raise it with `engenho config set store-quota`"));
    }

    #[test]
    fn cgroup_limit_is_reported_unless_the_quota_fits_it() {
        assert!(warnings(39, 500, Some(400)).is_empty());
        assert!(warnings(40, 500, Some(400))[0].contains("this member's cgroup, 400.0 MiB"));
        assert!(!warnings(40, 50, Some(400)).concat().contains("cgroup"));
    }
}
