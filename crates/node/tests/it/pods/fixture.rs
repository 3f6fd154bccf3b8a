//! The cluster that the tests of `shared_cluster` share, each in a namespace of its own.
//!
//! libtest has no teardown hook, so the cluster is reference-counted: a test starts it if none is running, and the last test
//! to finish removes it and fails if anything is left. libtest runs tests in the order of their names, so with two or more
//! threads their runs overlap and one cluster serves all of them. With one thread, or with nextest, each test gets a new one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use anyhow::Context;
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::namespaced::Namespaced;
use super::world::{HostKind, World, missing, with_deadline};
use crate::support::slot;

/// `n2` runs no pods and has no replica, so requests through it cross the mesh.
const HOSTS: [HostKind; 2] = [HostKind::RunsPods, HostKind::Serves];

/// Locked during start and teardown, so that at most one shared cluster exists.
static CURRENT: Mutex<Weak<Fixture>> = Mutex::new(Weak::new());

struct Fixture {
    world: World,
    /// Reads the members' output, so it outlives each test. Its threads are in the network outside the hosts.
    runtime: Runtime,
    /// Keeps the members' logs and data directories after teardown.
    has_failed: AtomicBool,
}

/// Runs a scenario in a new namespace of the shared cluster, possibly at the same time as others.
///
/// The scenario must not restart members, put the node under pressure or change what other namespaces use.
pub(crate) fn on_shared_cluster(scenario: impl AsyncFnOnce(&Namespaced<'_>) -> anyhow::Result<()> + Send) {
    if let Some(reason) = missing() {
        eprintln!("skipped: {reason}");
        return;
    }
    // Taken first, so that the cluster runs only while one of its tests holds a slot.
    let _slot = slot();
    let fixture = Fixture::acquire().unwrap_or_else(|error| panic!("failed to start the shared cluster: {error:#}"));
    let result = fixture.run(scenario);
    let released = fixture.release().context("failed to remove the shared cluster");
    let errors: Vec<_> = [result, released]
        .into_iter()
        .filter_map(Result::err)
        .map(|error| format!("{error:#}"))
        .collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

impl Fixture {
    fn acquire() -> anyhow::Result<Arc<Self>> {
        let mut current = CURRENT.lock();
        if let Some(fixture) = current.upgrade() {
            return Ok(fixture);
        }
        let mut world = World::new(HOSTS.len())?;
        let outside = world.ground.outside().clone();
        let runtime = outside.run(|| {
            let runtime = Runtime::new()?;
            runtime.block_on(world.start(&HOSTS, Some(1)))?;
            Ok(runtime)
        })?;
        let fixture = Arc::new(Self {
            world,
            runtime,
            has_failed: AtomicBool::new(false),
        });
        *current = Arc::downgrade(&fixture);
        Ok(fixture)
    }

    /// Runs the scenario on a thread outside the hosts. A panic becomes an error, so that teardown still happens.
    fn run(&self, scenario: impl AsyncFnOnce(&Namespaced<'_>) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
        let world = &self.world;
        let result = world.ground.outside().run(move || {
            self.runtime.block_on(async move {
                let view = world.new_namespace().await?;
                let result = with_deadline(scenario(&view)).await;
                let delete = format!("delete namespace {} --wait=false", view.session().namespace());
                let deleted = world.session().ok(&delete).await;
                result.and(deleted.map(drop))
            })
        });
        if result.is_err() {
            self.has_failed.store(true, Ordering::Relaxed);
            eprintln!("{}", world.cluster.tails(20));
        }
        result
    }

    /// Tears the cluster down if no other test uses it.
    fn release(self: Arc<Self>) -> anyhow::Result<()> {
        let _current = CURRENT.lock();
        let Some(Self {
            world,
            runtime,
            has_failed,
        }) = Arc::into_inner(self)
        else {
            return Ok(());
        };
        runtime.block_on(async move {
            if has_failed.into_inner() {
                // Dropping removes processes, mounts and cgroups too, but keeps the files and prints their path.
                drop(world);
                return Ok(());
            }
            world.finish().await
        })
    }
}
