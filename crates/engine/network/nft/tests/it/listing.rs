//! The check that the real `nft` lists a ruleset. Every crate that generates rules includes this file in its tests.
//!
//! The kernel accepts rules on which libnftables aborts, and firewalld reads all tables through that library.

use std::net::IpAddr;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

/// Generates addresses of both families.
pub fn address() -> impl Strategy<Value = IpAddr> {
    prop_oneof![
        any::<[u8; 4]>().prop_map(IpAddr::from),
        any::<[u8; 16]>().prop_map(IpAddr::from)
    ]
}

/// Runs `install` for generated values, each in a new network namespace, and lists the result as text and as JSON.
pub fn check<T: std::fmt::Debug + Send>(values: impl Strategy<Value = T>, install: impl Fn(T) + Sync) {
    if let Err(error) = in_namespace(|| Command::new("nft").arg("--version").output()).flatten() {
        return println!("skipped: listing rules needs root and nft: {error}");
    }
    let config = Config {
        cases: 32,
        max_shrink_iters: 64,
        failure_persistence: None,
        ..Config::default()
    };
    let case = |value| {
        Ok(in_namespace(|| {
            install(value);
            assert_listed();
        })?)
    };
    TestRunner::new(config).run(&values, case).unwrap();
}

fn in_namespace<T: Send>(work: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    let enter = || Ok(unshare(CloneFlags::CLONE_NEWNET).map(|()| work())?);
    std::thread::scope(|scope| scope.spawn(enter).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn assert_listed() {
    for arguments in ["list ruleset", "--json list ruleset"] {
        let output = Command::new("nft").args(arguments.split(' ')).output().unwrap();
        let [text, complaint] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(
            output.status.success() && complaint.is_empty(),
            "nft {arguments}: {}: {complaint}",
            output.status
        );
        assert!(text.contains("engenho") && !text.contains("invalid type"), "{text}");
    }
}
