//! A link on which one region takes longer than a replica may be silent.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::workload::write;

/// Forwards at most 55 kB/s, so a region takes 19 s.
fn trickle(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    let mut buffer = [0; 16 << 10];
    while let length @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..length])?;
        thread::sleep(Duration::from_micros(18) * length as u32);
    }
    Ok(())
}

/// Puts a slow proxy in front of a node.
fn slow_down(cluster: &mut Cluster, node: &str) {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = &mut cluster.facts.nodes.get_mut(node).unwrap().peer.address;
    let target = std::mem::replace(address, proxy.local_addr().unwrap().to_string());
    thread::spawn(move || {
        while let (Ok((near, _)), Ok(far)) = (proxy.accept(), TcpStream::connect(&target)) {
            for (from, to) in [(far.try_clone().unwrap(), near.try_clone().unwrap()), (near, far)] {
                thread::spawn(move || (trickle(&from, &to), to.shutdown(Shutdown::Both)));
            }
        }
    });
}

#[test]
fn replicas_resync_over_a_slow_link_in_both_directions() {
    let Some(mut cluster) = Cluster::new(&["a"]) else {
        return;
    };
    let volumes = ["pushed", "pulled"];
    for volume in volumes {
        write(&cluster.create(volume, &["a"]), 0, 1).unwrap();
    }
    cluster.close("pulled", "a");
    cluster.start("b");
    slow_down(&mut cluster, "a");
    slow_down(&mut cluster, "b");
    cluster.attach("pulled", "b");
    for volume in volumes {
        cluster.wish(volume).replicas = 2;
    }
    // A dropped replica can still receive the rest of its region, so the end state alone would prove nothing.
    cluster.until("the resyncs", |cluster| {
        for volume in cluster.volumes.values() {
            let mut primaries = volume.reports.values().filter_map(|report| report.primary.as_ref());
            assert!(
                primaries.all(|primary| !primary.serving || primary.faults.is_empty()),
                "{volume:?}"
            );
        }
        volumes
            .iter()
            .all(|volume| cluster.record(volume).in_sync().count() == 2)
    });
    assert!(volumes.iter().all(|volume| cluster.is_identical(volume)));
}
