//! Notification of other processes' changes.

use std::time::Duration;

use engenho_nft::{Batch, Monitor, Netlink, Table};

fn add_table(netlink: &mut Netlink, name: &str) {
    let mut batch = Batch::new(&Table::inet(name));
    batch.add_table();
    netlink.commit(batch).unwrap();
}

#[test]
fn only_changes_of_other_processes_are_reported_once_a_burst() {
    let Some(netns) = crate::it::netns() else { return };
    netns.run(|| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap()
            .block_on(async {
                let mut monitor = Monitor::open().unwrap();
                let mut is_reported = async || {
                    // Lets the runtime poll its sockets before time advances.
                    tokio::task::yield_now().await;
                    let reported = tokio::time::timeout(Duration::from_secs(60), monitor.changed());
                    reported.await.is_ok()
                };
                add_table(&mut Netlink::open().unwrap(), "own");
                assert!(!is_reported().await);
                let mut other = Netlink::open_as_other_process().unwrap();
                // The larger burst overflows the socket's buffer.
                for (burst, count) in [1, 1000, 1].into_iter().enumerate() {
                    for number in 0..count {
                        add_table(&mut other, &format!("other-{burst}-{number}"));
                    }
                    assert!(is_reported().await);
                    assert!(!is_reported().await);
                }
            });
    });
}
