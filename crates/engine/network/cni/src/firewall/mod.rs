//! Coexistence with host firewalls (iptables and nftables). A packet must pass every table, so none of our rules can
//! override another program's drop.
//!
//! `iptables` adds accept rules to the chains of ufw and Docker. `nftables` only reports: firewalld and `nftables.conf`
//! own their tables, and replace them at each reload.

mod iptables;
mod nftables;

use std::io;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::process::Command;

pub(crate) use self::iptables::{close, open};
use crate::options::Options;

/// Timeout of one `iptables` or `nft` invocation.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a warning, with the commands that fix it, for each firewall that drops pod traffic and that engenho does not
/// open itself. A firewall that cannot be read is a warning too.
pub fn foreign_firewalls(options: &Options) -> BoxFuture<'_, Vec<String>> {
    Box::pin(async move {
        let found = inspect_firewalls(options).await;
        [found.blocking, found.failures].concat()
    })
}

/// The findings in other programs' nftables tables.
#[derive(Debug, Default)]
pub struct Firewalls {
    /// A warning for each table that drops pod traffic.
    pub blocking: Vec<String>,
    /// The tables that drop incoming connections by default, such as `inet firewalld`.
    pub filtering_input: Vec<String>,
    /// A warning for each part of the ruleset that could not be read.
    pub failures: Vec<String>,
    /// True if nothing was read, because `nft` is not installed.
    pub lacks_nft: bool,
}

/// Examines other programs' nftables tables.
pub fn inspect_firewalls(options: &Options) -> BoxFuture<'_, Firewalls> {
    Box::pin(nftables::inspect("nft", options))
}

/// Returns the output of `iptables -S INPUT`.
pub fn iptables_input() -> BoxFuture<'static, io::Result<String>> {
    Box::pin(iptables::run("iptables", "-S INPUT"))
}

/// Runs a program and returns its output.
pub(crate) async fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, command.output()).await??;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let complaint = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "`{program} {}` ended with {} {}",
        arguments.join(" "),
        output.status,
        complaint
            .lines()
            .next()
            .map_or("and no message".to_owned(), |line| format!("({})", line.trim()))
    )))
}
