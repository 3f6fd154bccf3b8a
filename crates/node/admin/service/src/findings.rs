//! The checks that compute findings from the cluster's state and the member's own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_admin::api::ControllerStatus;
use engenho_apiserver::grants;
use engenho_member::announce::NodeAnnouncement;
use engenho_member::api::member_name;
use foundation::finding::Finding;

use crate::memo::Memo;
use crate::nodes::StoredNodes;
use crate::{AdminService, BackupReports, controllers, recovery};

/// The last results of the checks that read the store.
#[derive(Default)]
pub struct CheckCaches {
    pub(crate) backups: BackupReports,
    pub(crate) nodes: Memo<Arc<StoredNodes>>,
    /// By the names of the members that are alive, and of all members.
    pub(crate) volumes: Memo<Vec<Finding>, [BTreeSet<String>; 2]>,
    pub(crate) switches: Memo<Vec<Finding>>,
}

type Check = fn(&AdminService) -> Vec<Finding>;

/// The checks of the state that members share.
const CHECKS: &[Check] = &[
    AdminService::membership_findings,
    |service| service.member.findings(),
    |service| service.attestation.findings(),
    |service| service.backup_report().findings(),
    |service| {
        grants::findings(
            &service
                .stores
                .current()
                .map(|store| grants::listed(&store))
                .unwrap_or_default(),
        )
    },
    |service| recovery::findings(&service.member),
    |service| service.observer.findings(),
    AdminService::virtual_ip_findings,
    AdminService::node_findings,
    AdminService::drain_findings,
    AdminService::store_size_findings,
    AdminService::volume_findings,
    AdminService::switch_findings,
    AdminService::upgrade_findings,
    |service| Vec::from_iter(engenho_import_target::finding(service.stores.current().as_deref(), &[])),
    |service| {
        let obstacle = service.member.base_level_obstacle();
        let remedy = "start, upgrade or expel the members that keep it from rising";
        Vec::from_iter(obstacle.map(|obstacle| Finding::warning("FormatLevelWaits", obstacle, remedy).about_cluster()))
    },
];

impl AdminService {
    /// Adds the checks to the registry. The settings in `control_keys` are compared only between control members.
    pub fn add_checks(self: &Arc<Self>, control_keys: BTreeSet<String>) {
        for &check in CHECKS {
            self.findings.add_check(self.bind(check));
        }
        self.findings
            .add_check(self.bind(move |service| service.setting_findings(&control_keys)));
        self.findings.add_own_check(self.bind(Self::own_findings));
        self.findings.add_own_check(self.bind(Self::leader_findings));
    }

    /// The reference is weak, because the service owns the registry.
    fn bind<C: Fn(&Self) -> Vec<Finding>>(self: &Arc<Self>, check: C) -> impl Fn() -> Vec<Finding> + use<C> {
        let service = Arc::downgrade(self);
        move || service.upgrade().map(|service| check(&service)).unwrap_or_default()
    }

    /// Returns the registry's findings, and those that follow from the leader's list of controllers.
    /// `of_model` are the survival model's current findings, as the caller may see them.
    pub(crate) fn findings_with(
        &self,
        answer: Option<&[ControllerStatus]>,
        has_quorum: bool,
        of_model: Vec<Finding>,
    ) -> Vec<Finding> {
        let mut findings = self.findings.all();
        findings.retain(|finding| !engenho_survival::is_own(finding));
        findings.extend(of_model);
        if !self.leads() {
            findings.extend(controller_findings(answer, || has_quorum));
        }
        if self.stores.current().is_none() {
            let running = Vec::from_iter(answer.unwrap_or_default().iter().map(|it| it.name.as_str()));
            findings.extend(engenho_import_target::finding(None, &running));
        }
        engenho_survival::reboot::excuse(&mut findings);
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        findings
    }

    fn leads(&self) -> bool {
        self.member.watch_leadership().borrow().is_some()
    }

    fn leader_findings(&self) -> Vec<Finding> {
        let own = self.leads().then(|| controllers::own(&self.local));
        controller_findings(own.as_deref(), || self.member.status().quorum)
    }

    fn membership_findings(&self) -> Vec<Finding> {
        let status = self.member.status();
        let mut findings = Vec::new();
        if !status.quorum {
            let message = match self.names(&self.member.missing_voters()).join(", ").as_str() {
                "" => "the cluster has no quorum, so nothing can be changed".to_owned(),
                missing => format!("the cluster has no quorum without {missing}, so nothing can be changed"),
            };
            let remedy = "start the missing voters, or run `engenho recover` on a replica if they are lost for good";
            findings.push(Finding::alarm("QuorumLost", message, remedy).about_cluster());
        }
        for member in status.members.iter().filter(|member| member.state == "dead") {
            let name = &member.name;
            let remedy = format!("start it, or run `engenho expel {name}` if it is lost for good");
            findings.push(Finding::alarm("MemberDead", format!("{name} is dead"), remedy).about_member(name));
        }
        findings
    }

    fn upgrade_findings(&self) -> Vec<Finding> {
        let view = self.member.membership_view();
        // The level rises only after the members were upgraded in another way.
        let is_overtaken = |start: u64| {
            let mut later = view.state().blocks().iter().filter(|block| block.index > start);
            later.any(|block| matches!(block.event, revoada_core::chain::Event::Level { .. }))
        };
        let upgrade = self.upgrades.status();
        let stopped = upgrade.filter(|upgrade| upgrade.phase == "Stopped" && !is_overtaken(upgrade.block));
        Vec::from_iter(stopped.map(|upgrade| {
            let message = format!("the upgrade has stopped: {}", upgrade.reason.unwrap_or_default());
            Finding::warning("UpgradeStopped", message, "see `engenho upgrade status`").about_cluster()
        }))
    }

    fn own_findings(&self) -> Vec<Finding> {
        let snapshot = self.snapshots.last().error.map(|error| {
            Finding::alarm(
                "SnapshotFailed",
                format!("the latest snapshot failed: {error}"),
                "fix the cause; the member tries again by itself",
            )
        });
        let unsaved = self.member.save_failure().map(|cause| {
            let message = format!("this member failed to save the cluster's members and release keys ({cause})");
            Finding::warning("MemberFileNotSaved", message, "check its disk")
        });
        let skewed = self.names(&self.member.skewed_peers()).join(", ");
        let skew = (!skewed.is_empty()).then(|| {
            let message = format!("clock skew keeps this member from connecting to {skewed}");
            Finding::warning("ClockSkew", message, "correct the clocks, for example with NTP")
        });
        let kubelet = self
            .announcer
            .extra()
            .agent
            .filter(|agent| !agent.starting && !agent.is_shutting_down());
        let not_ready = kubelet.and_then(|agent| agent.not_ready).map(|reason| {
            Finding::warning(
                "NodeNotReady",
                format!("pods cannot run here: {reason}"),
                "run `engenho doctor`",
            )
        });
        // A member also halts when it leaves, or learns that it was expelled.
        let halted = self.member.watch_halted().borrow().clone();
        let halted = halted.filter(|_| !self.leave.is_under_way() && !self.member.is_removed());
        let halted = halted.map(|reason| {
            let message = format!("{} is halted: {reason}", member_name(&self.member, &self.member.id()));
            Finding::alarm("MemberHalted", message, "see its log")
        });
        [halted, snapshot, unsaved, skew, not_ready]
            .into_iter()
            .flatten()
            .collect()
    }

    fn setting_findings(&self, control_keys: &BTreeSet<String>) -> Vec<Finding> {
        let peers = self.member.watch_peer_states().borrow().clone();
        let serving = peers
            .values()
            .filter(|peer| peer.liveness.is_alive() && !peer.announcement.api.is_empty());
        let settings = serving.filter_map(|peer| {
            let digests = NodeAnnouncement::of(&peer.announcement).settings?;
            Some((peer.announcement.name.as_str(), digests))
        });
        let view = self.member.membership_view();
        let nodes = view.chain().nodes().iter().filter_map(|id| peers.get(id));
        let nodes = BTreeSet::from_iter(nodes.map(|peer| peer.announcement.name.as_str()));
        let is_unused = |name: &str, key: &str| control_keys.contains(key) && nodes.contains(name);
        differences(&settings.collect(), is_unused)
    }
}

/// Returns the findings about the leader's controllers.
fn controller_findings(answer: Option<&[ControllerStatus]>, has_quorum: impl FnOnce() -> bool) -> Vec<Finding> {
    let mut findings = controllers::stuck_findings(answer.unwrap_or_default());
    // Controllers cannot start without a quorum, and a restart would not help.
    findings.extend(controllers::finding(answer).filter(|_| has_quorum()));
    findings
}

/// Returns a finding for each setting whose digest differs between the members that use it.
fn differences(
    members: &BTreeMap<&str, BTreeMap<String, String>>,
    is_unused: impl Fn(&str, &str) -> bool,
) -> Vec<Finding> {
    let keys: BTreeSet<&String> = members.values().flat_map(BTreeMap::keys).collect();
    let describe = |key: &String| {
        let mut groups: BTreeMap<Option<&String>, Vec<&str>> = BTreeMap::new();
        for (name, settings) in members.iter().filter(|(name, _)| !is_unused(name, key)) {
            groups.entry(settings.get(key)).or_default().push(name);
        }
        let groups: Vec<String> = groups.values().map(|names| names.join(", ")).collect();
        (groups.len() > 1).then(|| {
            let message = format!("--{key} differs between members ({})", groups.join(" versus "));
            Finding::warning("FlagsDiffer", message, "choose one value with `engenho config set`").about("setting", key)
        })
    };
    keys.into_iter().filter_map(describe).collect()
}
