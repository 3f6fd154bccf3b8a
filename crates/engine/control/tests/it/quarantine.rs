//! Quarantine, with controllers that really end their process. Each leader is this test binary, run again.

use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use engenho_control::runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, Watches, quarantine};
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};

use crate::it::world::{Term, World, until};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const RECORD: &str = "/api/v1/namespaces/kube-system/configmaps/engenho-quarantine";
/// Variables for a leader: its directory of crash reports, and the way in which it ends.
const DIR: &str = "ENGENHO_TEST_CRASH_DIR";
const END: &str = "ENGENHO_TEST_CRASH_END";
const SIGABRT: i32 = 6;
const SIGKILL: i32 = 9;

fn recurse(depth: u64) -> u64 {
    let frame = std::hint::black_box([depth; 512]);
    if frame[0] == u64::MAX {
        0
    } else {
        recurse(depth + 1) + frame[1]
    }
}

fn kill_self() -> ! {
    let _ = Command::new("sh").args(["-c", "kill -9 $PPID"]).status();
    loop {
        std::thread::park();
    }
}

/// Ends the process in the way that `END` names.
fn crash() {
    match std::env::var(END).unwrap().as_str() {
        "allocation" => drop(std::hint::black_box(Vec::<u8>::with_capacity(1 << 60))),
        "stack" => drop(std::hint::black_box(recurse(0))),
        "kill" => kill_self(),
        // Plays the OOM killer. The process grows until its own report, which has the newest name, is written.
        _ => {
            let reports = std::fs::read_dir(std::env::var_os(DIR).unwrap()).unwrap();
            let own = reports.map(|entry| entry.unwrap().path()).max().unwrap();
            let mut held = Vec::new();
            while own.metadata().unwrap().len() == 0 {
                assert!(held.len() < 512, "no report was written");
                held.push(std::hint::black_box(vec![1_u8; 1 << 20]));
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
            kill_self()
        }
    }
}

/// Crashes on a ConfigMap that has the key `crash`.
struct Keyed(ControllerContext);

impl Reconciler for Keyed {
    const NAME: &'static str = "keyed";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<ConfigMap>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let data = self.0.cache.get::<ConfigMap>(key).and_then(|map| map.data.clone());
        if data.is_some_and(|data| data.contains_key("crash")) {
            crash();
        }
        Ok(Requeue::OnChange)
    }
}

/// Crashes on another thread, where routing does its work too.
struct Singleton;

impl Reconciler for Singleton {
    const NAME: &'static str = "singleton";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton();
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        tokio::task::spawn_blocking(crash).await.unwrap();
        Ok(Requeue::Done)
    }
}

async fn start(is_singleton: bool) -> (World, Term) {
    let world = World::new(Vec::new());
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    world.clock.0.store(now.as_millis() as u64, Ordering::SeqCst);
    engenho_apiserver::bootstrap(&world.api, None).await.unwrap();
    world
        .create(MAPS, json!({"metadata": {"name": "bad"}, "data": {"crash": ""}}))
        .await;
    world.create(MAPS, json!({"metadata": {"name": "good"}})).await;
    let term = world.run(1, |manager| match is_singleton {
        true => manager.add_reconciler(Singleton),
        false => manager.add_reconciler(Keyed(manager.context().clone())),
    });
    (world, term)
}

/// The life of one leader. It returns only if the cause of the crashes is quarantined.
async fn lead(dir: &Path, is_singleton: bool) {
    quarantine::install(dir).unwrap();
    let (world, term) = start(is_singleton).await;
    let (name, key) = if is_singleton {
        ("singleton", "all objects")
    } else {
        ("keyed", "default/bad")
    };
    // The test's own deadline ends a leader that neither crashes nor reports.
    let stuck = loop {
        match term.health(name).stuck.pop() {
            Some(stuck) => break stuck,
            None => tokio::time::sleep(std::time::Duration::from_millis(5)).await,
        }
    };
    assert_eq!(stuck.key, key);
    assert!(
        stuck.is_quarantined && stuck.error.text.starts_with("quarantined until"),
        "{stuck:?}"
    );
    until("the Event", || async {
        let events = world.get("/api/v1/events").await?.to_string();
        events.contains("Quarantined").then_some(())
    })
    .await;

    // A leader without the reports learns it from the store.
    quarantine::publish(&world.api).await.unwrap();
    assert!(!quarantine::has_unpublished() && world.get(RECORD).await.is_some());
    term.stop().await;
    if is_singleton {
        return;
    }
    let term = world.run(1, |manager| manager.add_reconciler(Keyed(manager.context().clone())));
    until("other objects to be reconciled", || async {
        let health = term.health(name);
        (health.succeeded > 0 && health.stuck.len() == 1).then_some(())
    })
    .await;

    assert_eq!(world.send("DELETE", &format!("{MAPS}/bad"), Value::Null).await.0, 200);
    world.clock.0.fetch_add(60_000, Ordering::SeqCst);
    until("the release", || async {
        let is_released = world.get(RECORD).await?["data"]
            .to_string()
            .contains(r#"released\":true"#);
        (is_released && term.health(name).stuck.is_empty()).then_some(())
    })
    .await;
}

/// Runs leaders one after the other. Each must end with its signal, or succeed for `None`.
async fn leaders(test: &str, is_singleton: bool, lives: &[(&str, &[Option<i32>])]) {
    if let Some(dir) = std::env::var_os(DIR) {
        let life = Box::pin(lead(dir.as_ref(), is_singleton));
        return tokio::time::timeout(std::time::Duration::from_secs(60), life)
            .await
            .unwrap();
    }
    for (end, signals) in lives {
        let dir = tempfile::tempdir().unwrap();
        for signal in *signals {
            let output = Command::new("sh")
                .args(["-c", r#"ulimit -c 0; exec "$@""#, "sh"])
                .arg(std::env::current_exe().unwrap())
                .args(["--exact", &format!("it::quarantine::{test}")])
                .env(DIR, dir.path())
                .env(END, end)
                .output()
                .unwrap();
            let ended = (output.status.signal(), output.status.success());
            assert_eq!(ended, (*signal, signal.is_none()), "{end}: {output:?}");
        }
    }
}

#[tokio::test]
async fn object_that_ends_leaders_is_quarantined() {
    let lives: [(&str, &[Option<i32>]); 3] = [
        ("allocation", &[Some(SIGABRT), None]),
        ("stack", &[Some(SIGABRT), None]),
        ("oom", &[Some(SIGKILL), Some(SIGKILL), None]),
    ];
    leaders("object_that_ends_leaders_is_quarantined", false, &lives).await;
}

#[tokio::test]
async fn singleton_that_ends_leaders_is_quarantined() {
    let lives: [(&str, &[Option<i32>]); 1] = [("allocation", &[Some(SIGABRT), Some(SIGABRT), None])];
    leaders("singleton_that_ends_leaders_is_quarantined", true, &lives).await;
}

#[tokio::test]
async fn sigkill_during_a_reconcile_quarantines_nothing() {
    let lives: [(&str, &[Option<i32>]); 1] = [("kill", &[Some(SIGKILL); 3])];
    leaders("sigkill_during_a_reconcile_quarantines_nothing", false, &lives).await;
}
