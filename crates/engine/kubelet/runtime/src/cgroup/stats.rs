//! cgroup v1 and v2 resource usage: CPU, memory, PIDs, pressure stall information and OOM kills.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use engenho_cri::v1;

use super::Hierarchies;

/// Limits above this value mean unlimited: cgroup v1 reports the maximum page count instead of `max`.
const NO_LIMIT_BYTES: u64 = 1 << 60;

/// A snapshot of a cgroup's CPU, memory and PID usage.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Usage {
    pub(crate) cpu_nanos: Option<u64>,
    pub(crate) memory: Option<Memory>,
    pub(crate) processes: Option<u64>,
    pub(crate) cpu_pressure: Option<v1::PsiStats>,
    pub(crate) memory_pressure: Option<v1::PsiStats>,
    pub(crate) io_pressure: Option<v1::PsiStats>,
}

/// Memory usage in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    pub(crate) usage: u64,
    pub(crate) working_set: u64,
    pub(crate) rss: u64,
    /// `None` without a limit.
    pub(crate) available: Option<u64>,
    pub(crate) page_faults: u64,
    pub(crate) major_page_faults: u64,
    /// `None` if swap accounting is disabled.
    pub(crate) swap: Option<u64>,
    /// `None` without a limit.
    pub(crate) swap_available: Option<u64>,
}

/// Reads a cgroup's usage. Unreadable values are omitted, because the cgroup may be removed concurrently.
pub(crate) fn read(cgroups: &Hierarchies, group: &str) -> Usage {
    let file = |controller: &str, name: &str| {
        let dir = cgroups.dir(controller, group)?;
        fs::read_to_string(dir.join(name)).ok()
    };
    let number = |controller: &str, name: &str| number(&file(controller, name)?);
    if !cgroups.unified() {
        let memory = file("memory", "memory.stat").map(|stat| {
            let stat = table(&stat);
            let usage = number("memory", "memory.usage_in_bytes").unwrap_or_default();
            let limit = number("memory", "memory.limit_in_bytes");
            let both = number("memory", "memory.memsw.usage_in_bytes");
            let of = |name: &str| stat.get(name).copied().unwrap_or_default();
            Memory {
                rss: of("total_rss"),
                page_faults: of("total_pgfault"),
                major_page_faults: of("total_pgmajfault"),
                swap: both.map(|both| both.saturating_sub(usage)),
                ..Memory::of(usage, of("total_inactive_file"), limit)
            }
        });
        return Usage {
            cpu_nanos: number("cpuacct", "cpuacct.usage"),
            memory,
            processes: number("pids", "pids.current"),
            ..Usage::default()
        };
    }
    let memory = file("memory", "memory.stat").map(|stat| {
        let stat = table(&stat);
        let usage = number("memory", "memory.current").unwrap_or_default();
        let swap = number("memory", "memory.swap.current");
        let swap_limit = number("memory", "memory.swap.max");
        let of = |name: &str| stat.get(name).copied().unwrap_or_default();
        Memory {
            rss: of("anon"),
            page_faults: of("pgfault"),
            major_page_faults: of("pgmajfault"),
            swap,
            swap_available: swap.zip(swap_limit).map(|(used, limit)| limit.saturating_sub(used)),
            ..Memory::of(usage, of("inactive_file"), number("memory", "memory.max"))
        }
    });
    let pressure = |name: &str| file("cpu", name).and_then(|text| pressure(&text));
    let cpu = file("cpu", "cpu.stat").and_then(|stat| table(&stat).get("usage_usec").copied());
    Usage {
        cpu_nanos: cpu.map(|micros| micros.saturating_mul(1000)),
        memory,
        processes: number("pids", "pids.current"),
        cpu_pressure: pressure("cpu.pressure"),
        memory_pressure: pressure("memory.pressure"),
        io_pressure: pressure("io.pressure"),
    }
}

impl Memory {
    fn of(usage: u64, inactive_file: u64, limit: Option<u64>) -> Memory {
        let working_set = usage.saturating_sub(inactive_file);
        let limit = limit.filter(|limit| *limit < NO_LIMIT_BYTES);
        Memory {
            usage,
            working_set,
            available: limit.map(|limit| limit.saturating_sub(working_set)),
            ..Memory::default()
        }
    }
}

/// Returns a cgroup's OOM kill count. `events` is `memory.oom_control` or `memory.events`.
pub(crate) fn oom_kills(events: &Path) -> u64 {
    let text = fs::read_to_string(events).unwrap_or_default();
    table(&text).get("oom_kill").copied().unwrap_or_default()
}

/// Returns the file for [`oom_kills`].
pub(crate) fn oom_events(cgroups: &Hierarchies, group: &str) -> Option<std::path::PathBuf> {
    let name = if cgroups.unified() {
        "memory.events"
    } else {
        "memory.oom_control"
    };
    Some(cgroups.dir("memory", group)?.join(name))
}

/// Parses a single number; `max` gives `None`.
fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

/// Parses lines of the form `NAME NUMBER`.
fn table(text: &str) -> BTreeMap<&str, u64> {
    text.lines()
        .filter_map(|line| line.split_once(' '))
        .filter_map(|(name, value)| Some((name, value.trim().parse().ok()?)))
        .collect()
}

/// Parses pressure stall information (PSI): `some avg10=0.00 avg60=0.00 avg300=0.00 total=0`, and likewise `full`.
fn pressure(text: &str) -> Option<v1::PsiStats> {
    let line = |kind: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(kind))?;
        let of = |name: &str| {
            line.split_whitespace()
                .find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
        };
        Some(v1::PsiData {
            // The kernel counts microseconds.
            total: of("total")?.parse::<u64>().ok()?.saturating_mul(1000),
            avg10: of("avg10")?.parse().ok()?,
            avg60: of("avg60")?.parse().ok()?,
            avg300: of("avg300")?.parse().ok()?,
        })
    };
    Some(v1::PsiStats {
        some: Some(line("some ")?),
        full: line("full "),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn psi_is_parsed() {
        let text = "some avg10=1.50 avg60=0.25 avg300=0.00 total=12\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=3\n";
        let read = pressure(text).expect("pressure");
        let some = read.some.expect("some");
        assert_eq!((some.avg10, some.avg60, some.total), (1.5, 0.25, 12_000));
        assert_eq!(read.full.expect("full").total, 3000);
        assert!(pressure("nonsense").is_none());
    }

    #[test]
    fn available_memory_is_none_without_a_limit() {
        assert_eq!(Memory::of(100, 30, Some(9_223_372_036_854_771_712)).available, None);
        let limited = Memory::of(100, 30, Some(200));
        assert_eq!((limited.working_set, limited.available), (70, Some(130)));
    }

    #[test]
    fn usage_is_read_from_cgroup_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let group = dir.path().join("pod");
        std::fs::create_dir(&group).expect("a group");
        for (name, text) in [
            ("cpu.stat", "usage_usec 5\nuser_usec 4\n"),
            ("memory.stat", "anon 10\ninactive_file 20\npgfault 3\npgmajfault 1\n"),
            ("memory.current", "100\n"),
            ("memory.max", "max\n"),
            ("pids.current", "2\n"),
            ("memory.events", "low 0\noom 1\noom_kill 1\n"),
        ] {
            std::fs::write(group.join(name), text).expect("a file");
        }
        let cgroups = Hierarchies::Unified(dir.path().to_owned());
        let usage = read(&cgroups, "/pod");
        assert_eq!((usage.cpu_nanos, usage.processes), (Some(5000), Some(2)));
        let memory = usage.memory.expect("memory");
        assert_eq!((memory.working_set, memory.rss, memory.available), (80, 10, None));
        assert_eq!(oom_kills(&oom_events(&cgroups, "/pod").expect("a path")), 1);
        assert_eq!(read(&cgroups, "/gone"), Usage::default());
    }
}
