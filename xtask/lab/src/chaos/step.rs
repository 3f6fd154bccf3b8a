//! One step of a plan: its action, and the injection and repair of its fault.

use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use engenho_harness::Uplink;

use super::plan::{Action, Fault, Injection, Step};
use super::prediction::Prediction;
use super::tenant::Tenant;
use super::world::{DEADLINE, World, until};
use super::{addon, checks, membership, operator, tenant};
use crate::machine::Impaired;

/// Carries out a step. Afterwards all machines are on, and all members have been started.
pub(crate) async fn run(world: &mut World, step: &Step) -> anyhow::Result<()> {
    let (started, mut ongoing) = (SystemTime::now(), None);
    if let Some(injection) = step.injection.filter(|injection| injection.is_during) {
        ongoing = Some(Ongoing::inject(world, injection).await?);
        if let Some(ongoing) = ongoing.take_if(|ongoing| world.layout.is_only_relay(ongoing.machines[0])) {
            ongoing.repair(world, step).await?;
        }
        has_quorum(world).await?;
    }
    let tenant = Box::pin(act(world, step)).await?;
    if let Some(injection) = step.injection.filter(|injection| !injection.is_during) {
        ongoing = Some(Ongoing::inject(world, injection).await?);
    }
    if let Some(ongoing) = ongoing {
        ongoing.repair(world, step).await?;
    }
    if step.action == Action::Rotate {
        operator::finish_rotation(world, started).await?;
    }
    if let Some(tenant) = tenant {
        // The cluster must work while the tenant's objects exist, and be able to remove them.
        checks::all(world).await?;
        tenant.remove(world).await?;
    }
    Ok(())
}

/// Returns the tenant that acted, if any.
async fn act(world: &mut World, step: &Step) -> anyhow::Result<Option<Tenant>> {
    let done = match step.action {
        Action::Snapshot => operator::snapshot(world, step).await,
        Action::Restore => operator::restore(world, step).await,
        Action::Rotate => operator::rotate(world, step).await,
        Action::Revoke => operator::revoke(world).await,
        Action::Restart => operator::restart(world).await,
        Action::RollBack => operator::roll_back(world, step).await,
        Action::Upgrade => operator::upgrade(world, step).await,
        Action::Class => membership::class(world, step.machine).await,
        Action::Drain => membership::drain(world, step.machine).await,
        Action::Expel => membership::expel(world, step.machine).await,
        Action::Leave => membership::leave(world, step.machine).await,
        Action::Reset => membership::reset(world, step.machine).await,
        Action::EditAddon => addon::edit(world, step).await,
        Action::BreakAddon => addon::break_and_repair(world, step).await,
        Action::TakePorts
        | Action::TakeHost
        | Action::GuardedIngress
        | Action::LargeIngress
        | Action::ManyReferences
        | Action::OddObjects
        | Action::ForceDelete => return tenant::act(world, step).await.map(Some),
    };
    done.map(|()| None)
}

/// Waits until the healthy members have a leader among them, and no longer count on the faulty one.
async fn has_quorum(world: &World) -> anyhow::Result<()> {
    until("the other members accept writes", async || {
        for (_, machine) in world.healthy() {
            let patch = serde_json::json!({"metadata": {"labels": {"probe": world.unique("probe")}}});
            let api = machine.member.api()?;
            api.merge_patch("/api/v1/namespaces/shop", &patch).await?.want(200)?;
        }
        Ok(())
    })
    .await
}

/// A fault that has not been repaired yet.
struct Ongoing {
    fault: Fault,
    machines: Vec<usize>,
    impaired: Option<Impaired>,
    ends: Instant,
}

impl Ongoing {
    async fn inject(world: &mut World, injection: Injection) -> anyhow::Result<Self> {
        let machines = match (injection.fault, injection.machine) {
            (Fault::Blackout, _) => (0..world.machines.len()).collect(),
            (_, Some(index)) => vec![index],
            (_, None) => vec![leader(world).await?],
        };
        let prediction = match injection.fault {
            Fault::Kill | Fault::PowerCut => Some(Prediction::of(world, machines[0]).await?),
            _ => None,
        };
        let mut impaired = None;
        for index in &machines {
            let peer = world.other_than(*index).map(|peer| peer.name().to_owned());
            let machine = &mut world.machines[*index];
            match injection.fault {
                Fault::Kill => machine.member.kill().await?,
                Fault::PowerCut | Fault::Blackout => machine.power_off(&world.testbed).await?,
                Fault::Partition => world.testbed.link(machine.name(), false)?,
                Fault::Impaired(impairment) => impaired = Some(impairment.inject(&world.testbed, machine, &peer?)?),
            }
            world.faulty = Some(*index);
        }
        let ends = Instant::now() + Duration::from_millis(injection.hold_ms);
        if let Some(prediction) = prediction {
            prediction.compare(world, injection.fault == Fault::PowerCut).await?;
        }
        Ok(Self {
            fault: injection.fault,
            machines,
            impaired,
            ends,
        })
    }

    async fn repair(mut self, world: &mut World, step: &Step) -> anyhow::Result<()> {
        tokio::time::sleep_until(self.ends.into()).await;
        self.impaired.iter_mut().try_for_each(Impaired::end)?;
        for index in &self.machines {
            let machine = &mut world.machines[*index];
            match self.fault {
                Fault::Kill => machine.member.up()?,
                Fault::PowerCut | Fault::Blackout => {
                    machine.power_on(&world.testbed)?;
                    machine.member.up()?;
                }
                Fault::Partition => {
                    if let Some(nat) = world
                        .testbed
                        .uplink(&machine.host)
                        .filter(|uplink| *uplink != Uplink::Public)
                    {
                        world
                            .testbed
                            .reconnect_home(machine.name(), nat, 10 + (step.variant % 200) as u8)?;
                    }
                    world.testbed.link(machine.name(), true)?;
                }
                Fault::Impaired(impairment) if impairment.needs_reboot() => {
                    machine.reboot(&world.testbed).await?;
                    machine.member.up()?;
                }
                Fault::Impaired(_) => {}
            }
        }
        world.faulty = None;
        for index in self.machines {
            world.machines[index].member.ready(DEADLINE).await?;
        }
        Ok(())
    }
}

/// Returns the index of the leader's machine.
pub(crate) async fn leader(world: &World) -> anyhow::Result<usize> {
    until("a leader is known", async || {
        let status = world.any()?.member.status().await?;
        let mut names = world.machines.iter().map(|machine| machine.name());
        let found = names.position(|name| Some(name) == status.leader_name());
        found.context("none yet")
    })
    .await
}
