//! Linux capability sets of containers, as bit masks in the kernel's numbering.

use engenho_cri::v1;

/// Capability names without `CAP_`, indexed by capability number.
const NAMES: [&str; 41] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

/// Mask of all known capabilities.
pub(crate) const ALL: u64 = (1 << NAMES.len()) - 1;

/// Default capabilities, the same as in containerd and Docker.
const DEFAULT: [&str; 14] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Returns a capability's bit, or 0 if it is unknown. The name is case-insensitive, and `CAP_` is optional.
pub(crate) fn bit(name: &str) -> u64 {
    let name = name.to_ascii_uppercase();
    let name = name.strip_prefix("CAP_").unwrap_or(&name);
    NAMES
        .iter()
        .position(|known| *known == name)
        .map_or(0, |number| 1 << number)
}

/// Returns the OCI names of the capabilities in a set.
pub(crate) fn names(set: u64) -> Vec<String> {
    let named = NAMES.iter().enumerate();
    named
        .filter(|(number, _)| set & (1 << number) != 0)
        .map(|(_, name)| format!("CAP_{name}"))
        .collect()
}

/// Returns a container's bounding set. `ALL` is applied before individual names, and drops after adds. Unknown names
/// are ignored, as in other runtimes.
pub(crate) fn bounding(asked: Option<&v1::Capability>, privileged: bool, available: u64) -> u64 {
    if privileged {
        return available;
    }
    let mut set = DEFAULT.iter().map(|name| bit(name)).fold(0, |set, bit| set | bit);
    if let Some(asked) = asked {
        let is_all = |name: &String| name.eq_ignore_ascii_case("ALL");
        if asked.add_capabilities.iter().any(is_all) {
            set = ALL;
        }
        if asked.drop_capabilities.iter().any(is_all) {
            set = 0;
        }
        set = asked.add_capabilities.iter().fold(set, |set, name| set | bit(name));
        set = asked.drop_capabilities.iter().fold(set, |set, name| set & !bit(name));
    }
    set & available
}

/// Returns the ambient set: the capabilities that a non-root user keeps across `execve`.
pub(crate) fn ambient(asked: Option<&v1::Capability>, bounding: u64) -> u64 {
    let asked = asked.map(|asked| asked.add_ambient_capabilities.as_slice());
    let set = asked.unwrap_or_default().iter().fold(0, |set, name| set | bit(name));
    set & bounding
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(add: &[&str], drop: &[&str]) -> v1::Capability {
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        v1::Capability {
            add_capabilities: owned(add),
            drop_capabilities: owned(drop),
            add_ambient_capabilities: Vec::new(),
        }
    }

    #[test]
    fn default_set_matches_docker() {
        // The output of `grep CapBnd /proc/1/status` in a Docker container.
        assert_eq!(bounding(None, false, ALL), 0xa804_25fb);
    }

    #[test]
    fn all_is_applied_before_individual_names() {
        let only = asked(&["NET_ADMIN"], &["ALL"]);
        assert_eq!(bounding(Some(&only), false, ALL), bit("CAP_NET_ADMIN"));
        let but = asked(&["ALL"], &["sys_admin"]);
        assert_eq!(bounding(Some(&but), false, ALL), ALL & !bit("SYS_ADMIN"));
    }

    #[test]
    fn unavailable_capabilities_are_not_granted() {
        let available = ALL & !bit("SYS_RESOURCE");
        let more = asked(&["SYS_RESOURCE", "NO_SUCH_THING"], &["ALL"]);
        assert_eq!(bounding(Some(&more), false, available), 0);
        assert_eq!(bounding(None, true, available), available);
    }

    #[test]
    fn names_round_trip() {
        let set = bit("CHOWN") | bit("CHECKPOINT_RESTORE");
        assert_eq!(names(set), ["CAP_CHOWN", "CAP_CHECKPOINT_RESTORE"]);
    }
}
