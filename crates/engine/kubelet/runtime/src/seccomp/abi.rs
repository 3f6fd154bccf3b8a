//! System call ABIs: number tables, and the BPF instructions that dispatch on the architecture.

use seccompiler::{BpfProgram, sock_filter};

/// Length of the architecture check with which seccompiler begins each program.
pub(super) const PROLOGUE_LENGTH: usize = 3;

const LOAD_WORD: u16 = 0x20;
const JUMP_IF_EQUAL: u16 = 0x15;
const JUMP_IF_GREATER: u16 = 0x25;
const JUMP_IF_NOT_LESS: u16 = 0x35;
const RETURN: u16 = 0x06;
/// Offsets in `struct seccomp_data`.
const NUMBER_OFFSET: u32 = 0;
const ARCH_OFFSET: u32 = 4;

/// Numbers of the calls that are private to 32-bit Arm. They are old, although they lie above all others.
const ARM_PRIVATE: u32 = 0xf_0000;
const RET_ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS.cast_unsigned();

/// A system call ABI. A 64-bit kernel also serves the 32-bit one of its family, with other numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Abi {
    X86_64,
    X86,
    Aarch64,
    Arm,
    Riscv64,
}

impl Abi {
    /// Returns the ABI of this program, if profiles can be compiled for it.
    pub(super) fn native() -> Option<Self> {
        match std::env::consts::ARCH {
            "x86_64" => Some(Self::X86_64),
            "aarch64" => Some(Self::Aarch64),
            "riscv64" => Some(Self::Riscv64),
            _ => None,
        }
    }

    /// Returns the 32-bit ABI that a kernel with this one also serves.
    pub(super) fn compat(self) -> Option<Self> {
        match self {
            Self::X86_64 => Some(Self::X86),
            Self::Aarch64 => Some(Self::Arm),
            _ => None,
        }
    }

    pub(super) fn profile_name(self) -> &'static str {
        match self {
            Self::X86_64 => "SCMP_ARCH_X86_64",
            Self::X86 => "SCMP_ARCH_X86",
            Self::Aarch64 => "SCMP_ARCH_AARCH64",
            Self::Arm => "SCMP_ARCH_ARM",
            Self::Riscv64 => "SCMP_ARCH_RISCV64",
        }
    }

    /// Returns the ABI's `AUDIT_ARCH_*` constant.
    pub(super) fn audit_value(self) -> u32 {
        match self {
            Self::X86_64 => 0xc000_003e,
            Self::X86 => 0x4000_0003,
            Self::Aarch64 => 0xc000_00b7,
            Self::Arm => 0x4000_0028,
            Self::Riscv64 => 0xc000_00f3,
        }
    }

    /// Returns the number of a call, given its name in libseccomp, which profiles use.
    pub(super) fn number(self, name: &str) -> Option<i64> {
        macro_rules! look_up {
            ($module:ident, $name:expr) => {
                $name
                    .parse::<syscalls::$module::Sysno>()
                    .ok()
                    .map(|call| i64::from(call.id()))
            };
        }
        match (self, name) {
            (Self::Aarch64, "newfstatat") => look_up!(aarch64, "fstatat"),
            (Self::Arm, "sync_file_range2") => look_up!(arm, "arm_sync_file_range"),
            (Self::Arm, "breakpoint") => Some(0xf_0001),
            (Self::Arm, "cacheflush") => Some(0xf_0002),
            (Self::Arm, "set_tls") => Some(0xf_0005),
            (Self::X86_64, _) => look_up!(x86_64, name),
            (Self::X86, _) => look_up!(x86, name),
            (Self::Aarch64, _) => look_up!(aarch64, name),
            (Self::Arm, _) => look_up!(arm, name),
            (Self::Riscv64, _) => look_up!(riscv64, name),
        }
    }

    /// Returns a program that fails calls which are newer than all of `known` with ENOSYS, and runs `body` for the rest.
    /// As in runc, this lets a C library fall back to an older call, which it does not do after EPERM.
    pub(super) fn hide_newer(self, known: impl Iterator<Item = i64>, body: BpfProgram) -> BpfProgram {
        let end = if self == Self::Arm { ARM_PRIVATE } else { u32::MAX };
        let known = known.filter_map(|number| u32::try_from(number).ok());
        let Some(newest) = known.filter(|number| *number < end).max() else {
            return body;
        };
        let prologue = [
            instruction(LOAD_WORD, 0, 0, NUMBER_OFFSET),
            instruction(JUMP_IF_GREATER, 0, 2, newest),
            instruction(JUMP_IF_NOT_LESS, 1, 0, end),
            instruction(RETURN, 0, 0, RET_ENOSYS),
        ];
        prologue.into_iter().chain(body).collect()
    }

    /// Returns a program that runs `body` for calls of this ABI and leaves all others to other programs.
    pub(super) fn restrict(self, body: BpfProgram) -> BpfProgram {
        let prologue = [
            instruction(LOAD_WORD, 0, 0, ARCH_OFFSET),
            instruction(JUMP_IF_EQUAL, 1, 0, self.audit_value()),
            instruction(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW),
        ];
        prologue.into_iter().chain(body).collect()
    }
}

/// Returns a program that kills a process which uses none of `abis`.
pub(super) fn kill_others(abis: &[Abi]) -> BpfProgram {
    let mut program = vec![instruction(LOAD_WORD, 0, 0, ARCH_OFFSET)];
    for abi in abis {
        program.push(instruction(JUMP_IF_EQUAL, 0, 1, abi.audit_value()));
        program.push(instruction(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW));
    }
    program.push(instruction(RETURN, 0, 0, libc::SECCOMP_RET_KILL_PROCESS));
    program
}

/// Returns a program that fails x32 calls with ENOSYS. They share x86-64's audit value, and their numbers would slip
/// past a deny list.
pub(super) fn no_x32() -> BpfProgram {
    const X32_BIT: u32 = 0x4000_0000;
    vec![
        instruction(LOAD_WORD, 0, 0, NUMBER_OFFSET),
        instruction(JUMP_IF_NOT_LESS, 0, 1, X32_BIT),
        instruction(RETURN, 0, 0, RET_ENOSYS),
        instruction(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW),
    ]
}

fn instruction(code: u16, jt: u8, jf: u8, k: u32) -> sock_filter {
    sock_filter { code, jt, jf, k }
}
