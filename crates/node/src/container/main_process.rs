//! Detection of a container's main process, whose exit ends every process of its PID namespace.

use std::path::Path;
use std::sync::OnceLock;

use foundation::input;

/// Inits that exit with their first child.
const MINIMAL_INITS: [&str; 7] = [
    "catatonit",
    "docker-init",
    "dumb-init",
    "engenho",
    "podman-init",
    "tini",
    "tini-static",
];
/// Shells, which pass no signal on to their commands.
const SHELLS: [&str; 4] = ["ash", "bash", "dash", "sh"];
/// Indexes in `/proc/PID/stat`, counted after the name.
const PARENT_FIELD: usize = 1;
const START_TIME_FIELD: usize = 19;

/// Returns whether this process is PID 1, or the command that an init as PID 1 was started for.
pub(crate) fn is_main_process() -> bool {
    static IS_MAIN: OnceLock<bool> = OnceLock::new();
    *IS_MAIN.get_or_init(|| {
        let own = std::process::id();
        // Otherwise /proc, and probably all other mounts, are the host's.
        let has_own_proc = std::fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own.to_string()));
        has_own_proc && (own == 1 || is_command_of_init(own))
    })
}

fn is_command_of_init(own: u32) -> bool {
    if std::os::unix::process::parent_id() != 1 {
        return false;
    }
    let init = read(1, "cmdline");
    // An orphan of `docker exec` also becomes a child of PID 1.
    passes_on(&init, &read(own, "cmdline")) || (is_minimal_init(&init) && children(1).first() == Some(&own))
}

/// Returns whether the command line `init` ends with `command`.
fn passes_on(init: &[u8], command: &[u8]) -> bool {
    let before = init.strip_suffix(command);
    !command.is_empty() && before.is_some_and(|before| before.is_empty() || before.ends_with(b"\0"))
}

/// Returns whether a shell as PID 1 has started this process, and would keep the container's stop signal from it.
pub(super) fn is_behind_shell() -> bool {
    !is_main_process() && std::os::unix::process::parent_id() == 1 && is_shell(&read(1, "cmdline"))
}

/// Returns the program of a command line, and its file name.
fn program(command_line: &[u8]) -> (&[u8], &[u8]) {
    let path = command_line.split(|byte| *byte == 0).next().unwrap_or_default();
    (path, path.rsplit(|byte| *byte == b'/').next().unwrap_or_default())
}

fn is_shell(command_line: &[u8]) -> bool {
    let (_, name) = program(command_line);
    SHELLS.iter().any(|shell| shell.as_bytes() == name)
}

fn is_minimal_init(command_line: &[u8]) -> bool {
    let (program, name) = program(command_line);
    // Older podman mounts its init there.
    let is_init = program == b"/dev/init" || MINIMAL_INITS.iter().any(|known| known.as_bytes() == name);
    // With this flag alone, it is the pause process of a podman pod, whose children are all orphans.
    is_init && &command_line[program.len()..] != b"\0-P\0"
}

/// Returns whether processes of an earlier member may be running, as after a restart in place.
pub(super) fn has_inherited_processes() -> bool {
    let own = std::process::id();
    children(1).into_iter().chain(children(own)).any(|pid| pid != own)
}

/// Returns the boot ID of the node. A container boots whenever it starts, although its kernel does not.
pub(crate) fn boot_id() -> String {
    let kernel = foundation::boot::id().unwrap_or_default();
    if !is_main_process() {
        return kernel;
    }
    let namespace = std::fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    let started = stat_field(1, START_TIME_FIELD).unwrap_or_default();
    let hash = blake3::hash(format!("{kernel} {} {started}", namespace.display()).as_bytes()).to_hex();
    let hex = hash.as_str();
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..32]].join("-")
}

/// Returns the children of a process, the oldest first.
fn children(parent: u32) -> Vec<u32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut children: Vec<u32> = entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid| stat_field(*pid, PARENT_FIELD) == Some(u64::from(parent)))
        .collect();
    children.sort_by_cached_key(|pid| (stat_field(*pid, START_TIME_FIELD).unwrap_or(u64::MAX), *pid));
    children
}

fn stat_field(pid: u32, index: usize) -> Option<u64> {
    let stat = read(pid, "stat");
    let stat = String::from_utf8_lossy(&stat);
    stat.rsplit_once(')')?.1.split_whitespace().nth(index)?.parse().ok()
}

fn read(pid: u32, file: &str) -> Vec<u8> {
    input::read(format!("/proc/{pid}/{file}"), input::MIB).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_inits_that_end_with_their_command_count() {
        let line = |text: &str| format!("{text} ").replace(' ', "\0").into_bytes();
        for (init, expected) in [
            ("engenho up", true),
            ("/sbin/docker-init -- /entrypoint.sh", true),
            ("/dev/init -- start", true),
            ("/opt/any-init -g engenho up", true),
            ("/opt/not-engenho up", false),
            ("/catatonit -P", false),
            ("/sbin/init", false),
            ("/usr/lib/systemd/systemd --system", false),
            ("s6-svscan /run/service", false),
            ("sleep infinity", false),
        ] {
            let is_main = passes_on(&line(init), &line("engenho up")) || is_minimal_init(&line(init));
            assert_eq!(is_main, expected, "{init}");
        }
        assert!(!passes_on(b"", b""));
    }

    #[test]
    fn shell_is_told_from_an_init() {
        assert!(is_shell(b"/bin/sh\0/entrypoint.sh\0") && is_shell(b"bash\0"));
        for other in [&b"/sbin/init\0"[..], b"tini\0--\0/bin/sh\0", b"/usr/bin/ssh\0", b""] {
            assert!(!is_shell(other));
        }
    }
}
