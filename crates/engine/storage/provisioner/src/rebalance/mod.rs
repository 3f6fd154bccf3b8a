//! Rebalancing: spreads the copies of replicated volumes again after a machine has returned or joined, one at a time.
//!
//! An annotation makes the planner evacuate one copy. It deletes that only after its replacement is in sync.

mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::EventKind::Normal;
use engenho_controller_runtime::rebalancing::{Availability, Rounds, Turn};
use engenho_controller_runtime::{ControlError, Key, Reconciler, Requeue, Watches};
use engenho_replication::{Record, ReplicaState};
use engenho_volume_api::{DRIVER, Volume};
use engenho_volumes::storage::{annotation, is_terminating};
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use self::plan::{Load, Loads};
use crate::cached::CachedVolume;
use crate::cluster::{Cluster, named};
use crate::volume::inputs;

/// Annotation of a Volume with the node whose copy is being moved.
const REBALANCING: &str = "storage.engenho.io/rebalancing-from";
/// Time between two moves, and between two looks at volumes that cannot move yet.
const PAUSE: Duration = Duration::from_secs(10);
/// Interval between checks of a move.
const MOVING: Duration = Duration::from_secs(2);
/// Divisor of a node's capacity for the space that rebalancing leaves to new claims.
const RESERVE_DIVISOR: u64 = 10;

/// Returns the node whose copy of a volume is being moved.
pub(crate) fn leaving_node(volume: &Volume) -> Option<&str> {
    annotation(&volume.metadata, REBALANCING)
}

fn only_key(is_due: bool) -> Vec<Key> {
    Vec::from_iter(is_due.then(|| named(DRIVER)))
}

fn is_sound(volume: &Volume) -> bool {
    volume.status.state == "Healthy" && volume.status.message.is_empty() && volume.spec.evict.is_empty()
}

pub(crate) struct Rebalancer {
    cluster: Arc<Cluster>,
    rounds: Mutex<Rounds>,
    /// The number of the round, and the volumes that it has moved or given up.
    examined: Mutex<(u64, BTreeSet<String>)>,
}

impl Rebalancer {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            rounds: Mutex::default(),
            examined: Mutex::default(),
        }
    }

    fn loads(&self, volumes: &[Arc<CachedVolume>]) -> Loads {
        let mut loads = Loads::new();
        for (name, offer) in self.cluster.storage_nodes("") {
            let reserve_bytes = offer.storage.capacity_bytes / RESERVE_DIVISOR;
            let is_open = offer.is_usable() && !offer.is_cordoned();
            let load = Load {
                copies: 0,
                zone: inputs::zone_of(&offer.node),
                spare_bytes: if is_open {
                    offer.available_bytes.saturating_sub(reserve_bytes)
                } else {
                    0
                },
            };
            loads.insert(name, load);
        }
        for node in volumes.iter().flat_map(|volume| volume.replica_nodes()) {
            if let Some(load) = loads.get_mut(node) {
                load.copies += 1;
            }
        }
        loads
    }

    /// Returns the node on which the planner would replace the copy on `from`.
    fn destination(&self, volume: &Volume, record: &Record, from: &str) -> Option<String> {
        let wish = inputs::wish(&self.cluster, volume, record, 0);
        let mut facts = inputs::facts(&self.cluster, volume, record, self.cluster.incarnation()?);
        facts.nodes.get_mut(from)?.evacuate = true;
        let reports = volume.status.nodes.iter();
        let reports = reports.filter_map(|(node, status)| Some((node.clone(), status.report.clone()?)));
        let trial = engenho_replication::plan(record, &reports.collect(), &wish, &facts);
        trial
            .record
            .replicas
            .into_keys()
            .find(|node| record.state_of(node).is_none())
    }

    async fn annotate(&self, volume: &Volume, from: Option<&str>) -> Result<(), ControlError> {
        let metadata = json!({"uid": volume.metadata.uid, "annotations": {REBALANCING: from}});
        let patch = json!({"metadata": metadata});
        let objects = &self.cluster.objects;
        objects.merge::<CachedVolume>(&named(volume.name()), "", &patch).await?;
        Ok(())
    }

    /// Starts a move if there is one. Returns false if the round has nothing left to do.
    async fn step(&self, volumes: &[Arc<CachedVolume>]) -> Result<bool, ControlError> {
        // A repair needs the bandwidth more.
        let mut records = volumes.iter().filter_map(|volume| volume.spec.record.as_ref());
        if records.any(|record| record.nodes_in(ReplicaState::Syncing).next().is_some()) {
            self.rounds.lock().note_move(Instant::now(), PAUSE);
            return Ok(true);
        }
        let loads = self.loads(volumes);
        let mut is_waiting = false;
        for volume in volumes {
            let Some(record) = &volume.spec.record else {
                continue;
            };
            let sources = plan::sources(record, &loads);
            if sources.is_empty() || self.examined.lock().1.contains(volume.name()) {
                continue;
            }
            if !is_sound(volume) || crate::revert::is_replaced(volume) || crate::switch::holds(&self.cluster, volume) {
                is_waiting = true;
                continue;
            }
            self.examined.lock().1.insert(volume.name().to_owned());
            let found = sources.into_iter().find_map(|from| {
                let to = self.destination(volume, record, from)?;
                plan::is_improved(record, &loads, from, &to).then_some((from, to))
            });
            if let Some((from, to)) = found {
                self.annotate(volume, Some(from)).await?;
                tracing::info!(volume = volume.name(), from, to, "moving a copy of a volume");
                if let Some(claim) = volume.spec.claim.as_ref().and_then(|claim| self.cluster.claim(claim)) {
                    let message = format!("moving the copy on node {from} to node {to}, to spread the copies");
                    self.cluster.event(&*claim, Normal, "VolumeRebalancing", message);
                }
                return Ok(true);
            }
        }
        Ok(is_waiting)
    }
}

impl Reconciler for Rebalancer {
    const NAME: &'static str = "volume-rebalancer";
    const WORKERS: usize = 1;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Node>(|change, _| {
            let availability = |node: &Option<Arc<Node>>| node.as_deref().map(Availability::of);
            only_key(availability(&change.before) != availability(&change.after))
        });
        on.watches::<CachedVolume>(|change, _| only_key(change.states().any(|it| leaving_node(it).is_some())));
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let nodes = self.cluster.cache.all::<Node>();
        let turn = self.rounds.lock().observe(&nodes, Instant::now());
        let mut volumes = self.cluster.cache.all::<CachedVolume>();
        if let Some((volume, from)) = volumes.iter().find_map(|volume| Some((volume, leaving_node(volume)?))) {
            let record = volume.spec.record.as_ref();
            let is_under_way = record.is_some_and(|it| it.state_of(from).is_some() && !it.is_attached_to(from));
            // The planner then keeps the number of copies that the volume asks for, on whichever nodes.
            if !is_under_way || !is_sound(volume) {
                self.annotate(volume, None).await?;
            }
            self.rounds.lock().note_move(Instant::now(), PAUSE);
            return Ok(Requeue::After(MOVING));
        }
        let number = match turn {
            Turn::Idle => return Ok(Requeue::OnChange),
            Turn::Wait(time) => return Ok(Requeue::After(time)),
            Turn::Round(number) => number,
        };
        if self.examined.lock().0 != number {
            *self.examined.lock() = (number, BTreeSet::new());
        }
        volumes.retain(|it| it.spec.replicas > 1 && !it.is_kept() && !it.is_deleted() && !is_terminating(&it.metadata));
        // A leader of 0.4.0 ignores the annotation.
        if self.cluster.has_custody() && self.step(&volumes).await? {
            return Ok(Requeue::After(PAUSE));
        }
        self.rounds.lock().finish();
        Ok(Requeue::OnChange)
    }
}
