//! The check that the real `nft` lists a ruleset and loads that listing. Every crate that generates rules
//! runs it.
//!
//! The kernel accepts rules on which libnftables aborts, and firewalld reads all tables through that library.

use std::io::Write;
use std::net::IpAddr;
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, unshare};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

/// Notice of nft 1.0.6 for any rule that updates a map. Its JSON then has that statement as a string.
const MAP_UPDATE_NOTICE: &str = "warning: stmt ops map have no json callback";

/// Parts of the rules that nft 1.0.6 cannot compile.
const UNLOADABLE: [&str; 3] = [
    // It aborts on an update of a map whose key exceeds 16 bytes.
    "@sessions-6 {",
    // It has no name, and so no data type, for the target of a neighbour advertisement.
    "iif . @th,64,128",
    // For an interval set, it adds a byte swap of the one-byte protocol, which recent kernels refuse.
    "meta l4proto . th dport @ports-",
];

/// Generates addresses of both families.
pub fn address() -> impl Strategy<Value = IpAddr> {
    prop_oneof![
        any::<[u8; 4]>().prop_map(IpAddr::from),
        any::<[u8; 16]>().prop_map(IpAddr::from)
    ]
}

/// Returns whether `nft` can run in a new network namespace. Reports a skip if not.
pub fn has_nft() -> bool {
    let version = in_namespace(|| Command::new("nft").arg("--version").output()).flatten();
    version
        .inspect_err(|error| println!("skipped: listing rules needs root and nft: {error}"))
        .is_ok()
}

/// Runs `install` for generated values, each in a new network namespace, and then [`reload`].
pub fn check<T: std::fmt::Debug + Send>(values: impl Strategy<Value = T>, install: impl Fn(T) + Sync) {
    if !has_nft() {
        return;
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
            reload();
        })?)
    };
    TestRunner::new(config).run(&values, case).unwrap();
}

fn in_namespace<T: Send>(work: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    let enter = || Ok(unshare(CloneFlags::CLONE_NEWNET).map(|()| work())?);
    std::thread::scope(|scope| scope.spawn(enter).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Lists the current namespace's ruleset as JSON and as text, and replaces it with that text.
pub fn reload() {
    let listings = ["--json list ruleset", "list ruleset"].map(|arguments| nft(arguments, ""));
    for text in &listings {
        assert!(text.contains("engenho") && !text.contains("invalid type"), "{text}");
    }
    let is_loadable = |line: &&str| !UNLOADABLE.iter().any(|part| line.contains(part));
    let lines = Vec::from_iter(listings[1].lines().filter(is_loadable));
    nft("-f -", &format!("flush ruleset\n{}\n", lines.join("\n")));
}

fn nft(arguments: &str, input: &str) -> String {
    let mut child = Command::new("nft")
        .args(arguments.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && complaint.lines().all(|line| line == MAP_UPDATE_NOTICE),
        "nft {arguments}: {}: {complaint}",
        output.status
    );
    String::from_utf8(output.stdout).unwrap()
}
