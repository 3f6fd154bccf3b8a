//! The control socket, the authorization of peers, and the helper's exit.

use bytes::Bytes;
use engenho_datapath::{Refusal, has_assignments};
use engenho_peer_link::{Config, Error, Identity, connect};
use engenho_replication::{Fault, Record};
use foundation::Wait;
use nix::sys::signal::Signal::{SIGKILL, SIGSTOP};

use crate::cluster::{Cluster, HANG, await_exit, block_on, run, signal};
use crate::copy_on_write::allow_layers;
use crate::workload::{Writer, assert_holds, write};

#[test]
fn only_the_primary_of_a_volume_reaches_its_replica() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    cluster.create("shared", &["a", "b"]);
    cluster.create("private", &["b"]);
    let peer = cluster.facts.nodes["b"].peer.clone();
    let ask = |identity: &Identity, volume: &'static str| -> Result<Bytes, Error> {
        let mut link = connect(
            identity,
            peer.address.parse().unwrap(),
            peer.key.parse().unwrap(),
            &Config::default(),
        )?;
        link.sender.send(volume.into(), Bytes::new())?;
        link.receiver.recv()
    };
    let a = Identity::load_or_create(&cluster.nodes["a"].config.state.join("key")).unwrap();
    ask(&Identity::generate().unwrap(), "shared").unwrap_err();
    assert_eq!(ask(&a, "shared").unwrap(), "ok");
    assert_ne!(ask(&a, "private").unwrap(), "ok");
    assert_eq!(ask(&a, "private").unwrap(), ask(&a, "absent").unwrap());
    cluster.attach("shared", "b");
    ask(&a, "shared").unwrap_err();
}

/// Returns a node's threads, without those that its volumes share.
fn volume_threads(cluster: &Cluster, node: &str) -> Vec<String> {
    let shared = [
        "engenho",
        "keeper",
        "idle",
        "spare",
        "link listener",
        "volume timer",
        "volume lease",
        "volume upkeep",
        "volume control",
    ];
    let mut names = cluster.nodes[node].threads();
    names.retain(|name| !shared.iter().any(|shared| name.starts_with(shared)));
    names
}

#[test]
fn idle_replicated_volume_has_no_thread_and_keeps_its_link() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let devices = ["v", "w"].map(|name| cluster.create(name, &["a", "b"]));
    let has_no_thread = |cluster: &Cluster| ["a", "b"].iter().all(|node| volume_threads(cluster, node).is_empty());
    let mut received_when_idle = None;
    cluster.until("the answer to a ping, without a thread", |cluster| {
        let received = cluster.status("v", "a").statistics.received_bytes;
        received_when_idle = has_no_thread(cluster).then(|| received_when_idle.unwrap_or(received));
        received_when_idle.is_some_and(|before| received > before)
    });
    write(&devices[1], 0, 1).unwrap();
    assert_holds(&devices[1], 0, 1);
    assert!(cluster.is_identical("w"));

    // The planner does not run, because a new record would end the link too.
    let await_hearing = |cluster: &Cluster, hears: bool| {
        let report = || cluster.status("v", "b").report;
        let is_reported = || report().is_some_and(|report| report.hears_primary == hears);
        Wait::new("the report", HANG).block_until_true(is_reported).unwrap();
    };
    cluster.freeze("a");
    await_hearing(&cluster, false);
    cluster.start("a");
    await_hearing(&cluster, true);
}

#[test]
fn idle_volume_has_no_thread_and_serves_its_next_request() {
    let Some(mut cluster) = Cluster::new(&["a"]) else {
        return;
    };
    let devices = ["v", "w"].map(|name| cluster.create(name, &["a"]));
    let has_no_thread = |cluster: &Cluster| volume_threads(cluster, "a").is_empty();
    allow_layers(&cluster, "v");
    write(&devices[0], 0, 3).unwrap();
    cluster.wish("v").snapshots.insert("s".into());
    let holders = |cluster: &Cluster| cluster.record("v").snapshots.get("s").map(|it| it.holders.len());
    cluster.until("the snapshot", |cluster| holders(cluster) == Some(1));
    write(&devices[0], 0, 1).unwrap();
    cluster.until("the end of the threads", has_no_thread);
    write(&devices[1], 0, 2).unwrap();
    assert_holds(&devices[0], 0, 1);
    assert_holds(&devices[1], 0, 2);
    cluster.until("the second end of the threads", has_no_thread);
    assert!(block_on(cluster.nodes["a"].client.reclaim(1)).unwrap());
    cluster.until("the report of the loss", |cluster| holders(cluster) == Some(0));
    cluster.close("v", "a");
    assert!(cluster.status("v", "a").device.is_none());
}

#[test]
fn forgotten_volume_keeps_its_data_and_the_helper_exits() {
    let Some(mut cluster) = Cluster::new(&["a"]) else {
        return;
    };
    let client = cluster.nodes["a"].client.clone();
    let refusal = |result: Result<(), engenho_datapath::Error>| result.unwrap_err().refusal().unwrap();
    assert_eq!(
        refusal(block_on(client.assign("../v", &Record::default()))),
        Refusal::Invalid
    );
    assert_eq!(
        refusal(block_on(client.open_device("v")).map(drop)),
        Refusal::UnknownVolume
    );
    let empty = block_on(client.watch(0)).unwrap();
    write(&cluster.create("v", &["a"]), 0, 1).unwrap();
    assert_ne!(block_on(client.watch(empty.revision)).unwrap().revision, empty.revision);
    assert_eq!(refusal(block_on(client.forget("v"))), Refusal::Busy);
    assert!(cluster.status("v", "a").device.unwrap().failed);
    assert!(!block_on(client.stop_if_unused()).unwrap());

    cluster.close("v", "a");
    block_on(client.forget("v")).unwrap();
    assert!(!has_assignments(&cluster.nodes["a"].config.state));
    let pids = cluster.nodes["a"].pids();
    assert!(block_on(client.stop_if_unused()).unwrap());
    pids.into_iter().for_each(await_exit);
    cluster.start("a");
    assert_holds(&cluster.attach("v", "a"), 0, 1);
}

#[test]
fn stop_releases_a_mounted_device_that_is_stalled() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let device = cluster.create("v", &["a", "b"]);
    run("mkfs.ext4 -q", &[&device]);
    let dir = cluster.mount("mount -t ext4", &device, "mount");
    let writer = Writer::start(&dir);
    writer.await_progress();
    cluster.kill("b");
    let pids = cluster.nodes["a"].pids();
    block_on(cluster.nodes["a"].client.stop()).unwrap();
    pids.into_iter().for_each(await_exit);
    writer.join().1.unwrap_err();
    run("umount", &[&dir]);
    assert!(has_assignments(&cluster.nodes["a"].config.state));
}

#[test]
fn stop_ends_a_keeper_whose_data_path_cannot_start() {
    let Some(mut cluster) = Cluster::new(&["a"]) else {
        return;
    };
    let device = cluster.create("v", &["a"]);
    let node = &cluster.nodes["a"];
    let [keeper, server] = node.pids();
    std::fs::write(node.config.state.join("key"), "damaged").unwrap();
    signal(server, SIGKILL);
    await_exit(server);
    let error = block_on(node.client.ensure_running(&node.config))
        .unwrap_err()
        .to_string();
    assert!(error.contains("state/key"), "{error}");
    block_on(node.client.stop()).unwrap();
    await_exit(keeper);
    write(&device, 0, 1).unwrap_err();
}

#[test]
fn hung_data_path_is_replaced_and_a_damaged_assignment_is_delivered_again() {
    let Some(mut cluster) = Cluster::new(&["a"]) else {
        return;
    };
    let device = cluster.create("v", &["a"]);
    write(&device, 0, 1).unwrap();
    let node = &cluster.nodes["a"];
    let hung = node.info().pid;
    std::fs::write(node.config.state.join("assignments/v.json"), "damaged").unwrap();
    signal(hung, SIGSTOP);
    Wait::new("another process", HANG)
        .block_until_true(|| node.info().pid != hung)
        .unwrap();
    assert!(cluster.status("v", "a").problem.unwrap().contains("stored record"));
    cluster.during(move || assert_holds(&device, 0, 1));
}

#[test]
fn store_that_appears_late_is_found_without_a_new_record() {
    let Some(mut cluster) = Cluster::new(&["a"]) else {
        return;
    };
    write(&cluster.create("v", &["a"]), 0, 1).unwrap();
    cluster.close("v", "a");
    cluster.kill("a");
    let (store, unmounted) = (
        cluster.nodes["a"].config.store.clone(),
        cluster.dir.path().join("unmounted"),
    );
    std::fs::rename(&store, &unmounted).unwrap();
    cluster.start("a");
    cluster.until("the report of a missing image", |cluster| {
        let primary = cluster.status("v", "a").report.and_then(|report| report.primary);
        primary.is_some_and(|primary| primary.faults.get("a") == Some(&Fault::Missing))
    });
    std::fs::rename(&unmounted, &store).unwrap();
    assert_holds(&cluster.attach("v", "a"), 0, 1);
}

#[test]
fn replica_that_is_deleted_while_open_is_rebuilt() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let device = cluster.create("v", &["a", "b"]);
    write(&device, 0, 1).unwrap();
    for (scrub, node) in [(1, "b"), (2, "a")] {
        std::fs::remove_dir_all(cluster.nodes[node].config.store.join("v")).unwrap();
        cluster.wish("v").scrub = scrub;
        cluster.until("a new image", |cluster| cluster.image("v", node).is_some());
        cluster.until_in_sync("v", &["a", "b"]);
        assert!(cluster.is_identical("v"));
    }
    assert_holds(&device, 0, 1);
}
