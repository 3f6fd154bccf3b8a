//! Tests that run compiled seccomp profiles in a BPF interpreter.

use super::*;

const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
const EPERM: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
const ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;

/// Returns one program's result for a system call.
fn run(program: &[libc::sock_filter], abi: Abi, number: i64, first: u64) -> u32 {
    let mut data = [0u32; 16];
    data[0] = number as u32;
    data[1] = abi.audit_value();
    (data[4], data[5]) = (first as u32, (first >> 32) as u32);
    let (mut accumulator, mut at) = (0u32, 0usize);
    loop {
        let instruction = program[at];
        at += 1;
        let mut jump = |yes: bool| at += usize::from(if yes { instruction.jt } else { instruction.jf });
        match instruction.code {
            0x20 => accumulator = data[instruction.k as usize / 4],
            0x54 => accumulator &= instruction.k,
            0x05 => at += instruction.k as usize,
            0x15 => jump(accumulator == instruction.k),
            0x25 => jump(accumulator > instruction.k),
            0x35 => jump(accumulator >= instruction.k),
            0x06 => return instruction.k,
            other => panic!("code {other:#x}"),
        }
    }
}

/// Returns the strictest result of all programs. Among errno results, the last installed program wins.
fn answer(programs: &[Vec<u8>], name: &str, first: u64) -> u32 {
    let abi = Abi::native().unwrap();
    answer_in(programs, abi, abi.number(name).expect("a system call"), first)
}

fn answer_in(programs: &[Vec<u8>], abi: Abi, number: i64, first: u64) -> u32 {
    let strictness = |answer: u32| match answer & 0xffff_0000 {
        libc::SECCOMP_RET_KILL_PROCESS => 0,
        libc::SECCOMP_RET_KILL_THREAD => 1,
        libc::SECCOMP_RET_TRAP => 2,
        libc::SECCOMP_RET_ERRNO => 3,
        libc::SECCOMP_RET_LOG => 4,
        _ => 5,
    };
    let answers = programs
        .iter()
        .rev()
        .map(|program| run(&decode(program), abi, number, first));
    answers.min_by_key(|answer| strictness(*answer)).expect("a program")
}

#[test]
fn default_profile_allows_and_denies_as_containerd_does() {
    let ordinary = capabilities::bounding(None, false, capabilities::ALL);
    let programs = runtime_default(ordinary).expect("programs");
    for (name, first, expected) in [
        ("read", 0, ALLOW),
        ("getrandom", 0, ALLOW),
        ("chroot", 0, ALLOW),
        ("ptrace", 0, ALLOW),
        ("mount", 0, EPERM),
        ("keyctl", 0, EPERM),
        ("io_uring_setup", 0, EPERM),
        ("unshare", 0, EPERM),
        ("reboot", 0, EPERM),
        ("clone3", 0, ENOSYS),
        ("clone", libc::SIGCHLD as u64, ALLOW),
        ("clone", libc::CLONE_NEWUSER as u64, EPERM),
        ("personality", 0xffff_ffff, ALLOW),
        ("personality", 0x4_0000, EPERM),
        ("socket", libc::AF_INET as u64, ALLOW),
        ("socket", libc::AF_NETLINK as u64, ALLOW),
        ("socket", libc::AF_ALG as u64, EPERM),
        ("socket", libc::AF_NFC as u64, ALLOW),
        ("socket", libc::AF_VSOCK as u64, EPERM),
        ("socket", libc::AF_XDP as u64, ALLOW),
    ] {
        assert_eq!(answer(&programs, name, first), expected, "{name} {first:#x}");
    }
    let admin = runtime_default(ordinary | capabilities::bit("SYS_ADMIN")).expect("programs");
    for name in ["mount", "clone3", "unshare"] {
        assert_eq!(answer(&admin, name, u64::MAX), ALLOW, "{name}");
    }
}

#[test]
fn default_profile_names_only_known_syscalls() {
    let profile = default::profile(capabilities::ALL);
    let names = profile.syscalls.iter().flat_map(|calls| &calls.names);
    let unknown: Vec<_> = names
        .filter(|name| ABIS.iter().all(|abi| abi.number(name).is_none()))
        .collect();
    assert!(unknown.is_empty(), "{unknown:?}");
}

const ABIS: [Abi; 5] = [Abi::X86_64, Abi::X86, Abi::Aarch64, Abi::Arm, Abi::Riscv64];

/// Calls that no capability unlocks: dangerous, obsolete, never implemented, or newer than containerd's list.
const NEVER_ALLOWED: &str = "
    _sysctl add_key afs_syscall bdflush create_module file_getattr ftime get_kernel_syms getpmsg gtty idle
    io_uring_enter io_uring_register io_uring_setup kexec_file_load kexec_load keyctl lock mpx nfsservctl nice
    oldfstat oldlstat oldolduname oldstat olduname open_tree_attr pciconfig_iobase pciconfig_read pciconfig_write
    pivot_root prof profil putpmsg query_module r#break readdir request_key security sgetmask sigaction signal
    sigpending sigsuspend ssetmask stty swapoff swapon sysfs tuxcall ulimit uprobe uselib userfaultfd ustat vm86
    vm86old vserver";

/// A call that one table spells differently would be denied on that architecture alone.
#[test]
fn default_profile_denies_only_the_listed_calls_on_every_architecture() {
    macro_rules! table {
        ($module:ident) => {
            syscalls::$module::Sysno::iter()
                .map(|call| (call.name(), i64::from(call.id())))
                .collect::<Vec<_>>()
        };
    }
    let tables = [
        table!(x86_64),
        table!(x86),
        table!(aarch64),
        table!(arm),
        table!(riscv64),
    ];
    let profile = default::profile(capabilities::ALL);
    let mut denied = BTreeSet::new();
    for (abi, table) in ABIS.into_iter().zip(tables) {
        let programs = compile_for(&profile, capabilities::ALL, abi).unwrap();
        let programs: Vec<_> = programs
            .into_iter()
            .map(|program| encode(&abi.restrict(program)))
            .collect();
        let is_denied = |(_, number): &(&str, i64)| answer_in(&programs, abi, *number, 0) != ALLOW;
        denied.extend(table.into_iter().filter(is_denied).map(|(name, _)| name));
    }
    assert_eq!(denied, NEVER_ALLOWED.split_whitespace().collect());
}

#[test]
fn calls_of_32_bit_programs_are_filtered_if_the_profile_names_their_abi_and_kill_otherwise() {
    let Some(abi) = Abi::native().unwrap().compat() else {
        return println!("skipped: this architecture has no 32-bit ABI");
    };
    let call = |programs: &[Vec<u8>], name| answer_in(programs, abi, abi.number(name).unwrap(), 0);
    let programs = runtime_default(0).unwrap();
    assert_eq!([call(&programs, "mmap2"), call(&programs, "mount")], [ALLOW, EPERM]);
    let native_only = Profile::read(r#"{"defaultAction":"SCMP_ACT_ALLOW"}"#).unwrap();
    assert_eq!(
        call(&compile(&native_only, 0).unwrap(), "read"),
        libc::SECCOMP_RET_KILL_PROCESS
    );
}

#[test]
fn docker_format_profiles_are_compiled() {
    let text = r#"{
        "defaultAction": "SCMP_ACT_ERRNO",
        "archMap": [{ "architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86"] }],
        "syscalls": [
            { "names": ["read", "no_such_call"], "action": "SCMP_ACT_ALLOW", "args": null },
            { "name": "write", "action": "SCMP_ACT_LOG" },
            { "names": ["mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 38 },
            { "names": ["unlinkat"], "action": "SCMP_ACT_ERRNO" },
            { "names": ["chroot"], "action": "SCMP_ACT_ALLOW", "includes": { "caps": ["CAP_SYS_CHROOT"] } },
            { "names": ["fsync"], "action": "SCMP_ACT_ALLOW", "excludes": { "caps": ["CAP_SYS_CHROOT"] } },
            { "names": ["socket"], "action": "SCMP_ACT_ALLOW", "args": [
                { "index": 0, "value": 1, "op": "SCMP_CMP_EQ" }, { "index": 0, "value": 2, "op": "SCMP_CMP_EQ" }
            ] }
        ]
    }"#;
    let profile = Profile::read(text).expect("a profile");
    let programs = compile(&profile, capabilities::bit("SYS_CHROOT")).expect("programs");
    for (name, first, expected) in [
        ("read", 0, ALLOW),
        ("write", 0, libc::SECCOMP_RET_LOG),
        ("mkdirat", 0, ENOSYS),
        ("unlinkat", 0, EPERM),
        ("openat", 0, EPERM),
        ("chroot", 0, ALLOW),
        ("fsync", 0, EPERM),
        ("socket", 2, ALLOW),
        ("socket", 3, EPERM),
    ] {
        assert_eq!(answer(&programs, name, first), expected, "{name} {first}");
    }
}

#[test]
fn calls_newer_than_an_allow_list_get_enosys_on_every_architecture() {
    for (default, denied) in [
        ("SCMP_ACT_ERRNO", EPERM),
        ("SCMP_ACT_KILL_PROCESS", libc::SECCOMP_RET_KILL_PROCESS),
    ] {
        let rule = r#"{"names":["read","statx","set_tls"],"action":"SCMP_ACT_ALLOW"}"#;
        let profile = Profile::read(&format!(r#"{{"defaultAction":"{default}","syscalls":[{rule}]}}"#)).unwrap();
        for abi in ABIS {
            let programs = compile_for(&profile, 0, abi).unwrap().into_iter();
            let programs = Vec::from_iter(programs.map(|program| encode(&abi.restrict(program))));
            let call = |name| answer_in(&programs, abi, abi.number(name).unwrap(), 0);
            assert_eq!(
                ["statx", "mount", "clone3"].map(call),
                [ALLOW, denied, ENOSYS],
                "{abi:?}"
            );
            if abi == Abi::Arm {
                assert_eq!(["set_tls", "cacheflush"].map(call), [ALLOW, denied]);
            }
        }
    }
    let native = Abi::native().unwrap();
    assert_eq!(answer_in(&runtime_default(0).unwrap(), native, 999, 0), ENOSYS);
}

#[test]
fn audit_profile_logs_new_calls_but_rejects_x32() {
    let profile = Profile::read(r#"{"defaultAction":"SCMP_ACT_LOG","syscalls":null}"#).unwrap();
    let programs = compile(&profile, 0).unwrap();
    assert_eq!(answer(&programs, "clone3", 0), libc::SECCOMP_RET_LOG);
    if cfg!(target_arch = "x86_64") {
        assert_eq!(answer_in(&programs, Abi::X86_64, 0x4000_0102, 0), ENOSYS);
    }
}

#[test]
fn deny_list_profiles_are_compiled() {
    let text =
        r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdirat"],"action":"SCMP_ACT_KILL_PROCESS"}]}"#;
    let programs = compile(&Profile::read(text).expect("a profile"), 0).expect("programs");
    assert_eq!(answer(&programs, "read", 0), ALLOW);
    assert_eq!(answer(&programs, "mkdirat", 0), libc::SECCOMP_RET_KILL_PROCESS);
    if cfg!(target_arch = "x86_64") {
        assert_eq!(answer_in(&programs, Abi::X86_64, 0x4000_0102, 0), ENOSYS);
    }
}

#[test]
fn invalid_profile_errors_name_the_cause() {
    assert!(Profile::read("{}").is_err());
    let with = |action: &str, op: &str| {
        let call = format!(r#"{{"name":"read","action":"{action}","args":[{{"index":0,"value":1,"op":"{op}"}}]}}"#);
        let text = format!(r#"{{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{call}]}}"#);
        let profile = Profile::read(&text).expect("a profile");
        compile(&profile, 0).expect_err("an error").to_string()
    };
    assert!(with("SCMP_ACT_NOTIFY", "SCMP_CMP_EQ").contains("SCMP_ACT_NOTIFY"));
    assert!(with("SCMP_ACT_ERRNO", "LIKE").contains("LIKE"));
}
