//! The `RuntimeDefault` seccomp profile, equivalent to containerd's and Docker's.

use super::{Abi, Argument, Profile, SyscallRule};
use crate::spec::capabilities;

/// System calls allowed for every container, grouped by purpose.
const ALLOWED: &str = include_str!("allowed.txt");

/// System calls allowed only with a capability.
const WITH_CAPABILITY: [(&str, &str); 14] = [
    ("DAC_READ_SEARCH", "open_by_handle_at"),
    (
        "SYS_ADMIN",
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr move_mount \
         open_tree perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog umount umount2 unshare",
    ),
    ("SYS_BOOT", "reboot"),
    ("SYS_CHROOT", "chroot"),
    ("SYS_MODULE", "delete_module init_module finit_module"),
    ("SYS_PACCT", "acct"),
    ("SYS_PTRACE", "kcmp pidfd_getfd process_madvise"),
    ("SYS_RAWIO", "iopl ioperm"),
    ("SYS_TIME", "settimeofday stime clock_settime clock_settime64"),
    ("SYS_TTY_CONFIG", "vhangup"),
    (
        "SYS_NICE",
        "get_mempolicy mbind migrate_pages move_pages set_mempolicy set_mempolicy_home_node",
    ),
    ("SYSLOG", "syslog"),
    ("BPF", "bpf"),
    ("PERFMON", "perf_event_open"),
];

/// clone(2) flags that create namespaces.
const NEW_NAMESPACES: u64 = 0x7e02_0000;

/// Allowed personality(2) values: Linux, with and without the flags for legacy programs, and the query value.
const PERSONALITIES: [u64; 5] = [0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// Denied socket families: the kernel crypto API, and vsock to the hypervisor.
const FORBIDDEN_SOCKETS: [u64; 2] = [libc::AF_ALG as u64, libc::AF_VSOCK as u64];

pub(super) fn profile(bounding: u64) -> Profile {
    let has = |name: &str| bounding & capabilities::bit(name) != 0;
    let allow = |names: &str, args: Vec<Argument>| SyscallRule {
        names: names.split_whitespace().map(str::to_owned).collect(),
        action: "SCMP_ACT_ALLOW".to_owned(),
        args: Some(args),
        ..SyscallRule::default()
    };
    let compare = |op: &str, value: u64, value_two: u64| Argument {
        index: 0,
        value,
        value_two,
        op: op.to_owned(),
    };

    let lines = ALLOWED.lines().filter(|line| !line.starts_with('#'));
    let mut syscalls: Vec<SyscallRule> = lines.map(|line| allow(line, Vec::new())).collect();
    for (capability, names) in WITH_CAPABILITY {
        if has(capability) {
            syscalls.push(allow(names, Vec::new()));
        }
    }
    for value in PERSONALITIES {
        syscalls.push(allow("personality", vec![compare("SCMP_CMP_EQ", value, 0)]));
    }
    let [crypto, hypervisor] = FORBIDDEN_SOCKETS;
    syscalls.push(allow("socket", vec![compare("SCMP_CMP_LT", crypto, 0)]));
    syscalls.extend((crypto + 1..hypervisor).map(|family| allow("socket", vec![compare("SCMP_CMP_EQ", family, 0)])));
    syscalls.push(allow("socket", vec![compare("SCMP_CMP_GT", hypervisor, 0)]));
    if !has("SYS_ADMIN") {
        syscalls.push(allow("clone", vec![compare("SCMP_CMP_MASKED_EQ", NEW_NAMESPACES, 0)]));
        // clone3 passes its flags in memory, where seccomp cannot inspect them. ENOSYS makes programs fall back to
        // clone(2).
        syscalls.push(SyscallRule {
            names: vec!["clone3".to_owned()],
            action: "SCMP_ACT_ERRNO".to_owned(),
            errno_ret: Some(libc::ENOSYS.cast_unsigned()),
            ..SyscallRule::default()
        });
    }
    Profile {
        default_action: "SCMP_ACT_ERRNO".to_owned(),
        default_errno_ret: Some(libc::EPERM.cast_unsigned()),
        syscalls,
        architectures: Some([Abi::X86, Abi::Arm].map(|abi| abi.profile_name().to_owned()).into()),
        arch_map: None,
    }
}
