//! Replicas whose files were rolled back or damaged while their node was down.

use std::fs;

use crate::cluster::{Cluster, run};
use crate::workload::{assert_holds, write};

#[test]
fn rolled_back_copy_of_the_primary_is_not_served() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let (store, backup) = (cluster.nodes["a"].config.store.clone(), cluster.dir.path().join("old"));
    write(&cluster.create("v", &["a", "b"]), 0, 1).unwrap();
    cluster.close("v", "a");
    cluster.kill("a");
    run("cp -a", &[&store, &backup]);
    cluster.start("a");
    write(&cluster.attach("v", "a"), 0, 2).unwrap();
    cluster.close("v", "a");
    cluster.kill("a");
    fs::remove_dir_all(&store).unwrap();
    fs::rename(&backup, &store).unwrap();
    cluster.start("a");
    let device = cluster.attach("v", "a");
    cluster.during(move || assert_holds(&device, 0, 2));
    cluster.until_in_sync("v", &["a", "b"]);
    assert!(cluster.is_identical("v"));
}

#[test]
fn copy_that_cannot_be_opened_is_rebuilt_on_its_node() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    write(&cluster.create("v", &["a", "b"]), 0, 1).unwrap();
    for (command, files) in [
        ("truncate -s 4096", &["image"][..]),
        ("truncate -s 9", &["metadata.0", "metadata.1"]),
        ("rm", &["image"]),
    ] {
        let image = cluster.image("v", "b").unwrap();
        let damaged = cluster.record("v").replicas["b"].instance;
        cluster.kill("b");
        for file in files {
            run(command, &[&image.with_file_name(file)]);
        }
        cluster.start("b");
        cluster.until("a new image", |cluster| {
            let placement = cluster.record("v").replicas.get("b");
            placement.is_some_and(|placement| placement.instance != damaged)
        });
        cluster.until_in_sync("v", &["a", "b"]);
        assert!(cluster.is_identical("v"), "{command} {files:?}");
    }
}
