//! The survival model on a running member: its inputs, its cache, and what each caller sees of it.
//!
//! Each replica computes the model from its own store, so it also answers without a quorum. It does so only on demand.

mod machines;
mod reader;
pub(crate) mod viewer;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_admin::Call;
use engenho_admin::api::GetStatus;
use engenho_admin::remote::PREFIX;
use engenho_apiserver::Identity;
use engenho_client::read_body;
use engenho_control::{SchedulerConfig, Settings};
use engenho_features::Features;
use engenho_images::{ImageService, ImportedImages};
use engenho_member::api::{ApiRouter, LocalApi, MeshApi, Stores, member_name};
use engenho_store::Store;
use engenho_survival::{
    Machine, Report, State, Workloads, guard, predict, reboot, risks, unchecked_workloads, workloads,
};
use foundation::finding::Finding;
use revoada::Member;
use revoada_core::{Class, MemberId};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{sleep, timeout};

use self::reader::Reader;

/// Time that a request waits for the first pass over a large store.
const READ_DEADLINE: Duration = Duration::from_secs(5);
/// Time that a member without a replica waits for another's answer.
const ASK_DEADLINE: Duration = Duration::from_secs(2);
/// Time that a removal waits for an unhealthy voter, and the interval between its checks.
const VOTER_PATIENCE: Duration = Duration::from_secs(5);
const VOTER_RETRY: Duration = Duration::from_millis(200);
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// A result is reused for this multiple of the time that it took, so that polling cannot occupy a core.
const REST_FACTOR: u32 = 4;
/// Time from a look at the registry to a second refresh, which is then recent for a notifier that looks every 10 s.
const SECOND_REFRESH: Duration = Duration::from_secs(8);
/// Age at which the registry's findings are no longer shown.
const STALE: Duration = Duration::from_secs(300);
/// Numbers of workload problems in a reply and in the registry, and among the findings of the status.
const PROBLEMS_MAX: usize = 500;
const PROBLEM_FINDINGS_MAX: usize = 30;

/// Returns the members as the guards see them.
pub(crate) fn machines(member: &Member) -> Vec<Machine> {
    machines::list(member).into_iter().map(|(_, machine)| machine).collect()
}

/// Fails if a member must keep its vote, because another voter is unhealthy. Gossip gets time to report a voter that
/// has just started.
pub(crate) async fn check_quorum(member: &Member, id: MemberId) -> Result<(), String> {
    let deadline = Instant::now() + VOTER_PATIENCE;
    loop {
        match guard::check_quorum(&machines(member), &member_name(member, &id)) {
            // Without a quorum, the removal fails with an error of its own.
            Err(_) if !member.status().quorum => return Ok(()),
            Err(_) if Instant::now() < deadline => sleep(VOTER_RETRY).await,
            checked => return checked.map_err(|refusal| format!("{refusal}, or pass --force")),
        }
    }
}

/// Describes the failover that the cluster would lose without the vote of a member.
pub(crate) fn failover_lost_without(member: &Member, id: MemberId) -> Option<String> {
    let status = member.status();
    let subject = status.members.iter().find(|it| it.id == id)?;
    let view = member.membership_view();
    let mut eligible = view.eligible();
    let kind = match subject.class {
        Class::Control => &mut eligible.voters,
        Class::Witness => &mut eligible.witnesses,
        Class::Node => return None,
    };
    // A member that is held below voter is not counted.
    let is_counted = matches!(subject.hold.as_deref(), None | Some("voter" | "witness"));
    *kind = kind.saturating_sub(usize::from(is_counted));
    guard::lost_failover(
        status.formation.voters,
        view.state().formation().resolve(eligible).votes(),
    )
}

/// Returns the reason why the member `name` must not restart or reboot yet.
pub fn restart_obstacle(member: &Member, stores: &Stores, name: &str) -> Option<String> {
    restart_obstacle_without(member, stores, name, &[])
}

/// Like [`restart_obstacle`], for a caller that has found the replicas of some members not to answer.
pub fn restart_obstacle_without(member: &Member, stores: &Stores, name: &str, silent: &[MemberId]) -> Option<String> {
    let machines = machines::list(member).into_iter().map(|(id, machine)| Machine {
        has_replica: machine.has_replica && !silent.contains(&id),
        ..machine
    });
    let volumes = crate::volumes::stored(stores).unwrap_or_default();
    let checked = guard::check_outage(&Vec::from_iter(machines), &volumes, name);
    checked.err().map(|refusal| refusal.0)
}

/// The model's inputs besides the store.
#[derive(Clone, PartialEq)]
struct Members {
    machines: Vec<(MemberId, Machine)>,
    imported: ImportedImages,
    /// True while a member that is up runs a release that does not report its images.
    has_unreported_images: bool,
    has_quorum: bool,
}

/// The model's results, for a caller who may see everything.
struct Assessment {
    members: Members,
    report: Report,
    /// `None` if the cluster's objects are not known.
    workloads: Option<Workloads>,
    /// The finding about a drain or a reboot in progress, if it comes from another member's replica.
    maintenance: Option<Finding>,
}

/// The results that one caller may see.
pub(crate) struct View {
    pub report: Report,
    pub workloads: Option<Workloads>,
    pub findings: Vec<Finding>,
}

impl Assessment {
    fn without_objects(members: Members, reason: &str) -> Arc<Self> {
        let machines = Vec::from_iter(members.machines.iter().map(|(_, machine)| machine.clone()));
        Arc::new(Self {
            report: predict(&machines, members.has_quorum, Err(reason)),
            workloads: None,
            maintenance: None,
            members,
        })
    }

    /// `visible` is `None` for all namespaces.
    fn view(&self, visible: Option<&BTreeSet<String>>, findings_max: usize) -> View {
        let mut report = self.report.clone();
        let mut workloads = self.workloads.clone();
        if let Some(visible) = visible {
            report.restrict(|namespace| visible.contains(namespace));
            if let Some(workloads) = &mut workloads {
                workloads.restrict(|namespace| visible.contains(namespace));
            }
        }
        let machines = Vec::from_iter(self.members.machines.iter().map(|(_, machine)| machine.clone()));
        let mut findings = risks(&machines, self.members.has_quorum, &report);
        findings.extend(self.maintenance.clone());
        if let Some((workloads, all)) = workloads.as_mut().zip(self.workloads.as_ref()) {
            findings.extend(workloads.findings(all, findings_max));
            workloads.truncate(PROBLEMS_MAX);
        }
        View {
            report,
            workloads,
            findings,
        }
    }
}

/// The state that was read from one store, and the last result.
struct Cache {
    store: Weak<Store>,
    features: Features,
    reader: Reader,
    last: Option<Last>,
}

struct Last {
    assessment: Arc<Assessment>,
    rests_until: Instant,
    /// The Unix time at which a grace period ends.
    expires_ms: i64,
}

impl Cache {
    /// Blocks while it decodes objects.
    fn assess(&mut self, store: &Arc<Store>, members: Members, now_ms: i64) -> Arc<Assessment> {
        let started = Instant::now();
        let last = self.last.take().filter(|last| last.assessment.members == members);
        let is_resting = last.as_ref().is_some_and(|last| started < last.rests_until);
        let is_changed = match is_resting {
            true => Ok(false),
            false => self.reader.read(store),
        };
        match (is_changed, last) {
            (Err(reason), _) => return Assessment::without_objects(members, &reason),
            (Ok(false), Some(last)) if is_resting || now_ms < last.expires_ms => {
                return Arc::clone(&self.last.insert(last).assessment);
            }
            _ => {}
        }
        let started = Instant::now();
        let state = &self.reader.state;
        let machines = machines::with_images(&members, &state.images());
        let (workloads, expires_ms) = workloads(state, &machines, now_ms);
        let assessment = Arc::new(Assessment {
            report: predict(&machines, members.has_quorum, Ok(state)),
            workloads: Some(workloads),
            maintenance: None,
            members,
        });
        let took = started.elapsed();
        tracing::debug!(took_ms = took.as_millis(), "computed the survival model");
        self.last = Some(Last {
            assessment: Arc::clone(&assessment),
            rests_until: Instant::now() + took * REST_FACTOR,
            expires_ms,
        });
        assessment
    }
}

/// Runs the survival model for one member.
pub struct Observer {
    member: Member,
    stores: Arc<Stores>,
    local: Arc<LocalApi>,
    images: Arc<ImageService>,
    scheduler: Option<Arc<SchedulerConfig>>,
    cache: Arc<Mutex<Option<Cache>>>,
    /// The findings for the registry, whose checks cannot wait, with the time of their refresh.
    latest: watch::Sender<Option<(Instant, Vec<Finding>)>>,
    demand: Notify,
}

impl Observer {
    /// Creates the observer. [`Observer::run`] is its task.
    pub fn new(
        member: &Member,
        stores: &Arc<Stores>,
        local: &Arc<LocalApi>,
        images: &Arc<ImageService>,
        control: &Settings,
    ) -> Arc<Self> {
        let is_built_in = !control.without_scheduler && !control.without_controllers;
        Arc::new(Self {
            member: member.clone(),
            stores: Arc::clone(stores),
            local: Arc::clone(local),
            images: Arc::clone(images),
            scheduler: is_built_in.then(|| Arc::clone(&control.scheduler)),
            cache: Arc::default(),
            latest: watch::Sender::default(),
            demand: Notify::new(),
        })
    }

    /// Refreshes the registry's findings after each look at them. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.demand.notified().await;
            self.refresh().await;
            while timeout(SECOND_REFRESH, self.demand.notified()).await.is_ok() {
                self.refresh().await;
            }
            self.refresh().await;
        }
    }

    async fn refresh(&self) {
        let assessment = self.assess_locally(self.members()).await;
        let mut findings = assessment.view(None, PROBLEMS_MAX).findings;
        if assessment.workloads.is_none() && self.is_control() && self.stores.current().is_some() {
            // A problem that cannot be checked has not ended.
            let unchecked = unchecked_workloads(&assessment.report);
            findings = self.latest_findings();
            findings.retain(|finding| finding.code != unchecked.code);
            findings.push(unchecked);
        }
        self.latest.send_replace(Some((Instant::now(), findings)));
    }

    fn latest_findings(&self) -> Vec<Finding> {
        let latest = self.latest.borrow();
        let recent = latest.as_ref().filter(|(at, _)| at.elapsed() < STALE);
        recent.map(|(_, findings)| findings.clone()).unwrap_or_default()
    }

    /// Returns the latest findings without waiting, and has them refreshed.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.demand.notify_one();
        self.latest_findings()
    }

    fn is_control(&self) -> bool {
        self.member.class() == Some(Class::Control)
    }

    /// Returns what the caller of the current request may see.
    pub(crate) async fn view(&self) -> View {
        let assessment = self.assess().await;
        let effects = assessment.report.machines.iter().flat_map(|loss| &loss.effects);
        let mut namespaces = BTreeSet::from_iter(effects.map(|effect| effect.namespace.clone()));
        let rows = assessment.workloads.iter().flat_map(|workloads| &workloads.namespaces);
        namespaces.extend(rows.map(|row| row.name.clone()));
        namespaces.remove("");
        let visible = viewer::visible(namespaces).await;
        let mut view = assessment.view(visible.as_ref(), PROBLEM_FINDINGS_MAX);
        if view.workloads.is_none() && self.is_control() {
            view.findings.retain(|finding| finding.code != "SurvivalUnchecked");
            view.findings.push(unchecked_workloads(&view.report));
        }
        view
    }

    fn members(&self) -> Members {
        Members {
            machines: machines::list(&self.member),
            imported: self.images.imported_images(),
            has_unreported_images: machines::has_unreported_images(&self.member),
            has_quorum: self.member.status().quorum,
        }
    }

    async fn assess(&self) -> Arc<Assessment> {
        let members = self.members();
        let is_worker = self.is_control() && self.stores.current().is_none();
        // A request that another member has sent here must not be sent on.
        if is_worker
            && members.has_quorum
            && !viewer::is_remote()
            && let Ok(Some(assessment)) = timeout(ASK_DEADLINE, self.ask_replica(&members)).await
        {
            return Arc::new(assessment);
        }
        self.assess_locally(members).await
    }

    /// Returns `None` if no replica answers, or if that one runs 0.4.0.
    async fn ask_replica(&self, members: &Members) -> Option<Assessment> {
        let router = ApiRouter::new(Arc::clone(&self.local), Arc::new(MeshApi::new(self.member.clone())));
        let client = Arc::new(router).client(Identity {
            user: "system:engenho:status".into(),
            groups: vec!["system:masters".into()],
            ..Identity::default()
        });
        let request = http::Request::get(format!("{PREFIX}{}", GetStatus::ROUTE.path));
        let request = request.body(Bytes::new()).ok()?;
        let response = client.send(request).await.ok()?;
        let body = read_body(response.into_body(), ANSWER_BYTES_MAX).await.ok()?;
        let status = GetStatus::decode_reply(&body).ok()?;
        Some(Assessment {
            members: members.clone(),
            report: status.survives?,
            workloads: status.workloads,
            maintenance: status.findings.into_iter().find(reboot::is_maintenance),
        })
    }

    async fn assess_locally(&self, members: Members) -> Arc<Assessment> {
        let features = self.local.server().map(|server| server.options().features);
        let Some((store, features)) = self.stores.current().zip(features) else {
            if let Ok(mut cache) = self.cache.try_lock() {
                *cache = None;
            }
            let reason = match self.member.class() {
                Some(Class::Control) => "workloads and data are not checked, because no replica has answered",
                _ => "workloads and data are checked only on control members",
            };
            return Assessment::without_objects(members, reason);
        };
        let now_ms = i64::try_from(self.member.clock().unix_ms()).unwrap_or(i64::MAX);
        let scheduler = self.scheduler.clone();
        let inputs = members.clone();
        let assessing = async {
            let mut slot = Arc::clone(&self.cache).lock_owned().await;
            let assess = move || {
                let store_ref = Arc::downgrade(&store);
                // A panic leaves the slot empty, and not half updated.
                let known = slot
                    .take()
                    .filter(|it| it.store.ptr_eq(&store_ref) && it.features == features);
                let mut cache = known.unwrap_or_else(|| Cache {
                    store: store_ref,
                    features,
                    reader: Reader::new(State::new(features, scheduler)),
                    last: None,
                });
                let assessment = cache.assess(&store, inputs, now_ms);
                *slot = Some(cache);
                assessment
            };
            tokio::task::spawn_blocking(assess).await
        };
        match timeout(READ_DEADLINE, assessing).await {
            Ok(Ok(assessment)) => assessment,
            Ok(Err(error)) => {
                tracing::error!(%error, "failed to compute the survival model");
                Assessment::without_objects(members, "the check of workloads and data has failed")
            }
            Err(_) => Assessment::without_objects(members, "workloads and data are still being read"),
        }
    }
}
