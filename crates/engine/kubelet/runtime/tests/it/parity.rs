//! Parity test: containers see the same environment on the embedded runtime as on containerd with runc.

use std::path::Path;
use std::sync::Arc;

use engenho_cri::Runtime;
use engenho_cri::testing::containerd::{Containerd, PAUSE_IMAGE};
use engenho_cri::testing::{Setup, image, parity};

use crate::it::setup::{BUSYBOX, Fixture};

const IMAGE: &str = "docker.io/test/parity:1";

/// Prefixes of the facts that are known to differ, with or without the variant name. docs/reference/COMPAT.md lists
/// them.
const KNOWN: &[&str] = &[
    // containerd passes on the limit that it inherited.
    "limit Max open files",
    "limit Max processes",
    // containerd 2.1 has no nosuid, nodev and noexec there.
    "mount /dev/shm",
    "mount /sys/fs/cgroup/systemd",
    // The runtime's own mounts are hidden under the host's /dev.
    "host-dev mount /dev",
    // Whether unshared mounts form peer groups depends on the runc version.
    "propagation mount / ",
    "propagation mount /dev",
    "propagation mount /etc",
    "propagation mount /follows",
    "propagation mount /new",
    "propagation mount /plain",
    "propagation mount /proc",
    "propagation mount /sys",
];

/// Volumes and snapd add and remove loop devices between the two observations. `/dev/loop0` stays, and is compared.
fn is_transient(line: &str) -> bool {
    line.split_once(" file /dev/loop")
        .is_some_and(|(_, number)| number.starts_with(|digit| matches!(digit, '1'..='9')))
}

fn setup(scratch: &Path, cgroup_parent: String) -> Setup {
    Setup {
        image: IMAGE.to_owned(),
        spare_image: None,
        scratch: scratch.to_owned(),
        cgroup_parent,
        reconnect: Box::new(|| unreachable!("nothing is restarted")),
        skipped: Vec::new(),
        parallel: 1,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn container_environment_matches_containerd() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut containerd = match Containerd::prepare(1) {
        Ok(containerd) => containerd,
        Err(reason) => return println!("skipped: {reason}"),
    };
    let archive = image::archive_with_extras(Path::new(BUSYBOX), IMAGE).unwrap();

    containerd.start().await;
    containerd.import(&image::archive(Path::new(BUSYBOX), PAUSE_IMAGE, &["sleep", "2147483647"]).unwrap());
    containerd.import(&archive);
    let client = containerd.client();
    println!("containerd {}", client.version().await.unwrap().runtime_version);
    let of_containerd = setup(&containerd.path("scratch"), format!("/{}", containerd.cgroup));
    let expected = parity::observe(Arc::new(client), of_containerd).await;

    let file = fixture.dir.path().join("parity.tar");
    std::fs::write(&file, archive).unwrap();
    fixture.images.import(&file).await.unwrap();
    let ours = setup(
        &fixture.dir.path().join("scratch"),
        format!("{}/parity", fixture.cgroup),
    );
    let seen = parity::observe(Arc::new(fixture.start().await), ours).await;

    for fact in [
        "restricted-command CapEff: 0000000000000400",
        "restricted file /data drwxr-x--- 1000:0 0,0",
        "propagation mount /follows tmpfs rw,relatime master",
        "propagation mount /plain tmpfs rw,relatime private",
        "non-root sysctl ip_unprivileged_port_start 0",
    ] {
        assert!(seen.contains(fact), "{fact}");
    }
    let is_known = |line: &str| {
        line.split_once(' ').is_some_and(|(_, fact)| {
            KNOWN
                .iter()
                .any(|known| fact.starts_with(known) || line.starts_with(known))
        })
    };
    let differences: Vec<String> = expected
        .symmetric_difference(&seen)
        .filter(|line| !is_known(line) && !is_transient(line))
        .map(|line| format!("{}: {line}", if seen.contains(line) { "engenho" } else { "containerd" }))
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
