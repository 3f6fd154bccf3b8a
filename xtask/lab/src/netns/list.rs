//! Listing of the hosts and their member processes.

use std::fmt::Write as _;
use std::path::Path;

use engenho_harness::Host;
use rustix::process::Pid;

/// Returns the PID of a host's member.
pub(crate) fn member(host: &Host) -> Option<Pid> {
    let is_member = |pid: &u32| {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        runs(&command, &host.data_dir)
    };
    let found = host.processes().into_iter().find(is_member)?;
    Pid::from_raw(i32::try_from(found).ok()?)
}

/// Returns true if `command`, in `/proc/PID/cmdline` format, runs a member in `data_dir`.
fn runs(command: &[u8], data_dir: &Path) -> bool {
    let words: Vec<&[u8]> = command.split(|byte| *byte == 0).collect();
    let is_up = words.get(1).is_some_and(|word| matches!(*word, b"up" | b"join"));
    let data_dir = data_dir.as_os_str().as_encoded_bytes();
    is_up
        && words
            .windows(2)
            .any(|pair| pair[0] == b"--data-dir" && pair[1] == data_dir)
}

/// Formats a table with one line per host.
pub(crate) fn table(hosts: &[Host]) -> String {
    let mut text = format!("{:<6} {:<16} {:<9} {}\n", "host", "address", "member", "kubeconfig");
    for host in hosts {
        let pid = member(host).map_or_else(|| "down".to_owned(), |pid| pid.as_raw_nonzero().to_string());
        let kubeconfig = host.data_dir.join("admin.kubeconfig");
        // Writing to a string does not fail.
        let _ = writeln!(
            text,
            "{:<6} {:<16} {pid:<9} {}",
            host.name,
            host.address,
            kubeconfig.display()
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_distinguished_from_its_child_processes() {
        let dir = Path::new("/var/tmp/a/n1");
        assert!(runs(b"/bin/engenho\0up\0--data-dir\0/var/tmp/a/n1\0--name\0n1\0", dir));
        assert!(!runs(b"/bin/engenho\0up\0--data-dir\0/var/tmp/a/n10\0", dir));
        assert!(!runs(b"engenho\0shim\0/run/engenho-1/pods\0", dir));
        assert!(!runs(b"", dir));
    }
}
