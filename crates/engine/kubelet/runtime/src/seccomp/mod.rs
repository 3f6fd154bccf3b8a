//! seccomp: compiles profiles in OCI or Docker format to BPF programs.
//!
//! seccompiler supports one action for a match and one for a mismatch. A profile can have more, so it becomes several
//! programs: the kernel runs them all and applies the strictest result. One program allows every call that a rule names
//! and applies the default action to the rest; each other program applies one non-default action. The general program
//! is installed last, because it may forbid installing further filters.

mod abi;
mod default;

use std::collections::{BTreeMap, BTreeSet};

use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule, TargetArch,
};
use serde::Deserialize;

use self::abi::Abi;
use crate::spec::capabilities;

/// An invalid or unsupported seccomp profile.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SeccompError {
    #[error("invalid profile JSON: {0}")]
    Format(#[from] serde_json::Error),
    #[error("unsupported action {0}")]
    Action(String),
    #[error("unknown comparison operator {0}")]
    Operator(String),
    #[error("seccomp profiles are not supported on this architecture")]
    Architecture,
    #[error("failed to compile profile: {0}")]
    Compile(#[from] seccompiler::BackendError),
}

/// A seccomp profile in its JSON form.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Profile {
    default_action: String,
    #[serde(default)]
    default_errno_ret: Option<u32>,
    #[serde(default, deserialize_with = "list")]
    syscalls: Vec<SyscallRule>,
    /// ABIs that programs may use besides the native one, as `SCMP_ARCH_X86`.
    #[serde(default)]
    architectures: Option<Vec<String>>,
    /// Docker's form of `architectures`.
    #[serde(default)]
    arch_map: Option<Vec<ArchMap>>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchMap {
    #[serde(default)]
    sub_architectures: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SyscallRule {
    #[serde(default, deserialize_with = "list")]
    names: Vec<String>,
    /// An older form of `names`.
    #[serde(default)]
    name: Option<String>,
    action: String,
    #[serde(default)]
    errno_ret: Option<u32>,
    #[serde(default)]
    args: Option<Vec<Argument>>,
    /// Docker's conditions: the rule applies only with these capabilities and on these architectures.
    #[serde(default)]
    includes: Option<Conditions>,
    /// The rule applies only without these capabilities and on other architectures.
    #[serde(default)]
    excludes: Option<Conditions>,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct Conditions {
    #[serde(default, deserialize_with = "list")]
    caps: Vec<String>,
    #[serde(default, deserialize_with = "list")]
    arches: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    index: u8,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

/// Reads a list, which Go's tools write as `null` if it is empty.
fn list<'de, D: serde::Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Vec<T>, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}

impl Profile {
    /// Parses a JSON profile.
    pub(crate) fn read(json: &str) -> Result<Profile, SeccompError> {
        Ok(serde_json::from_str(json)?)
    }

    fn permits(&self, abi: Abi) -> bool {
        let mapped = self
            .arch_map
            .iter()
            .flatten()
            .filter_map(|map| map.sub_architectures.as_ref());
        let mut names = mapped.chain(&self.architectures).flatten();
        names.any(|name| name == abi.profile_name())
    }
}

/// Compiles the `RuntimeDefault` profile for a container with this capability bounding set.
pub(crate) fn runtime_default(bounding: u64) -> Result<Vec<Vec<u8>>, SeccompError> {
    compile(&default::profile(bounding), bounding)
}

/// Compiles a profile for a container with this capability bounding set. The programs must be installed in the returned
/// order.
pub(crate) fn compile(profile: &Profile, bounding: u64) -> Result<Vec<Vec<u8>>, SeccompError> {
    let native = Abi::native().ok_or(SeccompError::Architecture)?;
    let compat = native.compat().filter(|abi| profile.permits(*abi));
    // The native programs come last: they may forbid installing further ones.
    let abis: Vec<Abi> = compat.into_iter().chain([native]).collect();
    let mut programs = vec![abi::kill_others(&abis)];
    for abi in abis {
        let compiled = compile_for(profile, bounding, abi)?;
        programs.extend(compiled.into_iter().map(|program| abi.restrict(program)));
    }
    Ok(programs.iter().map(|program| encode(program)).collect())
}

/// Compiles the rules of a profile with the system call numbers of one ABI.
fn compile_for(profile: &Profile, bounding: u64, abi: Abi) -> Result<Vec<BpfProgram>, SeccompError> {
    let fallback = action(&profile.default_action, profile.default_errno_ret)?;
    let mut named = Rules::default();
    let mut others: Vec<(SeccompAction, Rules)> = Vec::new();
    let mut known = Vec::new();
    for calls in profile.syscalls.iter().filter(|calls| calls.holds(bounding)) {
        let action = action(&calls.action, calls.errno_ret)?;
        let conditions = calls.conditions()?;
        let numbers: Vec<i64> = calls.numbers(abi).collect();
        known.extend_from_slice(&numbers);
        if action != fallback {
            named.add(&numbers, &conditions);
        }
        if action == SeccompAction::Allow {
            continue;
        }
        match others.iter_mut().find(|(known, _)| *known == action) {
            Some((_, rules)) => rules.add(&numbers, &conditions),
            None => {
                let mut rules = Rules::default();
                rules.add(&numbers, &conditions);
                others.push((action, rules));
            }
        }
    }

    let mut programs = Vec::new();
    for (action, rules) in others {
        programs.push(rules.filter(SeccompAction::Allow, action)?);
    }
    let is_deny_list = matches!(
        fallback,
        SeccompAction::Allow | SeccompAction::Log | SeccompAction::Trace(_)
    );
    if is_deny_list && abi == Abi::X86_64 {
        programs.push(abi::no_x32());
    }
    if fallback != SeccompAction::Allow {
        let general = named.filter(fallback, SeccompAction::Allow)?;
        programs.push(match is_deny_list {
            true => general,
            false => abi.hide_newer(known.into_iter(), general),
        });
    }
    Ok(programs)
}

impl SyscallRule {
    fn numbers(&self, abi: Abi) -> impl Iterator<Item = i64> {
        let names = self.names.iter().chain(&self.name);
        // Unknown names are skipped: profiles list calls of all architectures and of newer kernels.
        names.filter_map(move |name| abi.number(name))
    }

    fn holds(&self, bounding: u64) -> bool {
        let has = |cap: &String| bounding & capabilities::bit(cap) != 0;
        let here = |arch: &String| {
            let names: &[&str] = match std::env::consts::ARCH {
                "x86_64" => &["amd64", "x86_64"],
                "aarch64" => &["arm64", "aarch64"],
                other => &[other],
            };
            names.contains(&arch.as_str())
        };
        let includes = self.includes.as_ref().is_none_or(|wanted| {
            wanted.caps.iter().all(has) && (wanted.arches.is_empty() || wanted.arches.iter().any(here))
        });
        let excludes = self.excludes.as_ref();
        includes && !excludes.is_some_and(|not| not.caps.iter().any(has) || not.arches.iter().any(here))
    }

    /// Returns alternative matches; an empty list always matches. Conditions on the same argument are ORed, as in other
    /// runtimes.
    fn conditions(&self) -> Result<Vec<SeccompRule>, SeccompError> {
        let args = self.args.as_deref().unwrap_or_default();
        let conditions = args.iter().map(Argument::condition).collect::<Result<Vec<_>, _>>()?;
        if conditions.is_empty() {
            return Ok(Vec::new());
        }
        let indexes: BTreeSet<u8> = args.iter().map(|arg| arg.index).collect();
        let ways = match indexes.len() == args.len() {
            true => vec![conditions],
            false => conditions.into_iter().map(|condition| vec![condition]).collect(),
        };
        Ok(ways.into_iter().map(SeccompRule::new).collect::<Result<_, _>>()?)
    }
}

impl Argument {
    fn condition(&self) -> Result<SeccompCondition, SeccompError> {
        let (operator, value) = match self.op.as_str() {
            "SCMP_CMP_NE" => (SeccompCmpOp::Ne, self.value),
            "SCMP_CMP_LT" => (SeccompCmpOp::Lt, self.value),
            "SCMP_CMP_LE" => (SeccompCmpOp::Le, self.value),
            "SCMP_CMP_EQ" => (SeccompCmpOp::Eq, self.value),
            "SCMP_CMP_GE" => (SeccompCmpOp::Ge, self.value),
            "SCMP_CMP_GT" => (SeccompCmpOp::Gt, self.value),
            "SCMP_CMP_MASKED_EQ" => (SeccompCmpOp::MaskedEq(self.value), self.value_two),
            other => return Err(SeccompError::Operator(other.to_owned())),
        };
        Ok(SeccompCondition::new(
            self.index,
            SeccompCmpArgLen::Qword,
            operator,
            value,
        )?)
    }
}

/// Alternative matches by system call number.
#[derive(Default)]
struct Rules(BTreeMap<i64, Vec<SeccompRule>>);

impl Rules {
    fn add(&mut self, numbers: &[i64], ways: &[SeccompRule]) {
        for number in numbers {
            match self.0.get_mut(number) {
                // An unconditional match absorbs conditional ones.
                Some(known) if known.is_empty() || ways.is_empty() => known.clear(),
                Some(known) => known.extend_from_slice(ways),
                None => {
                    self.0.insert(*number, ways.to_vec());
                }
            }
        }
    }

    fn filter(self, otherwise: SeccompAction, matching: SeccompAction) -> Result<BpfProgram, SeccompError> {
        // The architecture only decides the program's prologue, which we replace.
        let program: BpfProgram = SeccompFilter::new(self.0, otherwise, matching, TargetArch::x86_64)?.try_into()?;
        Ok(program.into_iter().skip(abi::PROLOGUE_LENGTH).collect())
    }
}

fn action(name: &str, errno: Option<u32>) -> Result<SeccompAction, SeccompError> {
    let errno = errno.unwrap_or(libc::EPERM.cast_unsigned());
    Ok(match name {
        "SCMP_ACT_ALLOW" => SeccompAction::Allow,
        "SCMP_ACT_ERRNO" => SeccompAction::Errno(errno),
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => SeccompAction::KillThread,
        "SCMP_ACT_KILL_PROCESS" => SeccompAction::KillProcess,
        "SCMP_ACT_TRAP" => SeccompAction::Trap,
        "SCMP_ACT_TRACE" => SeccompAction::Trace(errno),
        "SCMP_ACT_LOG" => SeccompAction::Log,
        other => return Err(SeccompError::Action(other.to_owned())),
    })
}

/// Encodes instructions in the kernel's little-endian layout, 8 bytes each.
fn encode(program: &[seccompiler::sock_filter]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(program.len() * 8);
    for instruction in program {
        bytes.extend_from_slice(&instruction.code.to_le_bytes());
        bytes.extend_from_slice(&[instruction.jt, instruction.jf]);
        bytes.extend_from_slice(&instruction.k.to_le_bytes());
    }
    bytes
}

/// Inverse of `encode`. A trailing partial instruction is ignored.
pub(crate) fn decode(bytes: &[u8]) -> Vec<libc::sock_filter> {
    let instructions = bytes.as_chunks::<8>().0.iter();
    instructions
        .map(|&[c0, c1, jt, jf, k0, k1, k2, k3]| libc::sock_filter {
            code: u16::from_le_bytes([c0, c1]),
            jt,
            jf,
            k: u32::from_le_bytes([k0, k1, k2, k3]),
        })
        .collect()
}

#[cfg(test)]
#[path = "seccomp_tests.rs"]
mod tests;
