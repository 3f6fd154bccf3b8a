//! The control socket, the authorization of peers, and the helper's exit.

use bytes::Bytes;
use engenho_datapath::{Refusal, has_assignments};
use engenho_peer_link::{Config, Error, Identity, connect};
use engenho_replication::Record;

use crate::cluster::{Cluster, await_exit, block_on, run};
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
    writer.finish().1.unwrap_err();
    run("umount", &[&dir]);
    assert!(has_assignments(&cluster.nodes["a"].config.state));
}
