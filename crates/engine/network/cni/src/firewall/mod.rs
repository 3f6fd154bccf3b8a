//! Host firewalls. A packet has to pass every table, so no rule of ours can overrule another program's drop.
//!
//! `iptables` adds accept rules to the chains of ufw and Docker. `nftables` only reports: firewalld and `nftables.conf` own
//! their tables, and replace them at each reload.

mod iptables;
mod nftables;

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

pub(crate) use self::iptables::{close, open};
use crate::blocking::blocking;
use crate::options::Options;

/// Deadline of one call of `iptables` or `nft`.
const CALL: Duration = Duration::from_secs(10);

/// Returns a number that changes with every change of the host's nftables ruleset.
pub(crate) async fn generation() -> Option<u32> {
    blocking(|| Ok(engenho_nft::Netlink::open()?.generation()?)).await.ok()
}

/// Describes each firewall that drops the traffic of pods and that engenho does not open, with the commands that do.
pub async fn foreign_firewalls(options: &Options) -> Vec<String> {
    nftables::blocking_tables(options).await
}

/// Runs a program and returns its output.
async fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(CALL, command.output()).await??;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let complaint = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "{program} {}: {}",
        arguments.join(" "),
        complaint.trim()
    )))
}
