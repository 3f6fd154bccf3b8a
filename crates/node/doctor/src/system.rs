//! Checks of the host: kernel version, open file limit, memory, clock and host name.

use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use foundation::human::{bytes, duration};
use rustix::process::{Pid, Resource, getrlimit, test_kill_process};

use super::{Check, Level};

/// The first kernel with mount_setattr(2), which the embedded runtime needs to start containers.
const KERNEL_MIN: (u32, u32) = (5, 12);
/// Open file limits below which a member may fail to start, and below which a large cluster may run out.
const NOFILE_FAIL: u64 = 512;
const NOFILE_WARN: u64 = 16_384;
/// Available memory that lets a voter run with headroom.
const MEMORY_WARN_BYTES: u64 = 512 << 20;
const MEMORY_FAIL_BYTES: u64 = 128 << 20;
/// Maximum clock skew that certificates and tickets tolerate.
const SKEW_MS_MAX: u64 = 5 * 60 * 1000;
/// Earliest plausible time: 2025-01-01.
const CLOCK_MIN_S: u64 = engenho_pki::CLOCK_MIN_MS / 1000;

/// Runs the host checks.
pub(crate) fn checks(default_name: &str) -> Vec<Check> {
    vec![
        kernel(),
        open_files(),
        memory(),
        page_size(rustix::param::page_size()),
        clock(),
        hardware_clock(std::fs::read_to_string("/sys/class/rtc/rtc0/since_epoch")),
        time_service(),
        host_name(default_name),
    ]
}

fn kernel() -> Check {
    let uname = rustix::system::uname();
    let release = uname.release().to_string_lossy().into_owned();
    let found = format!(
        "{} {release} on {}",
        uname.sysname().to_string_lossy(),
        uname.machine().to_string_lossy()
    );
    match version_of(&release) {
        Some(version) if version >= KERNEL_MIN => Check::ok("kernel", found),
        _ => Check::new(
            "kernel",
            Level::Warn,
            found,
            format!(
                "pods need Linux {}.{} or later: upgrade the kernel",
                KERNEL_MIN.0, KERNEL_MIN.1
            ),
        ),
    }
}

fn version_of(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(['.', '-', '+']).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

fn open_files() -> Check {
    let limit = getrlimit(Resource::Nofile);
    // Check the hard limit, because a member raises its soft limit to it.
    let Some(most) = limit.maximum else {
        return Check::ok("open files", "no limit");
    };
    let found = format!("hard limit is {most}");
    let advice = "raise it with `ulimit -n 65536`, or LimitNOFILE=65536 in the systemd unit";
    match most {
        0..NOFILE_FAIL => Check::new("open files", Level::Fail, found, advice),
        NOFILE_FAIL..NOFILE_WARN => Check::new("open files", Level::Warn, found, advice),
        _ => Check::ok("open files", found),
    }
}

fn memory() -> Check {
    let info = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let Some(available) = available_bytes(&info) else {
        return Check::new(
            "memory",
            Level::Warn,
            "/proc/meminfo has no MemAvailable",
            "mount /proc",
        );
    };
    let found = format!("{} available", bytes(available));
    let advice = format!("add memory: a voter needs about {}", bytes(MEMORY_WARN_BYTES));
    match available {
        0..MEMORY_FAIL_BYTES => Check::new("memory", Level::Fail, found, advice),
        MEMORY_FAIL_BYTES..MEMORY_WARN_BYTES => Check::new("memory", Level::Warn, found, advice),
        _ => Check::ok("memory", found),
    }
}

fn available_bytes(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1024)
}

fn page_size(page_bytes: usize) -> Check {
    let found = format!("{} KiB", page_bytes >> 10);
    let advice = "images that assume 4 KiB pages, such as many with jemalloc, fail on this host: for those, boot a kernel \
                  with 4 KiB pages (kernel=kernel8.img in /boot/firmware/config.txt on a Raspberry Pi 5)";
    match page_bytes {
        4096 => Check::ok("page size", found),
        _ => Check::new("page size", Level::Info, found, advice),
    }
}

fn clock() -> Check {
    let now_s = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs());
    let found = foundation::human::rfc3339(now_s.saturating_mul(1000));
    match now_s {
        0..CLOCK_MIN_S => Check::new(
            "clock",
            Level::Fail,
            found,
            "set the clock: certificates would not be valid",
        ),
        _ => Check::ok("clock", found),
    }
}

/// Compares the system clock with the battery-backed hardware clock (RTC). A large difference means that one of them is
/// wrong.
fn hardware_clock(since_epoch: io::Result<String>) -> Check {
    let hardware_s = match since_epoch.and_then(|text| text.trim().parse::<u64>().map_err(io::Error::other)) {
        Ok(seconds) => seconds,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Check::ok("hardware clock", "not present"),
        Err(error) => {
            return Check::new(
                "hardware clock",
                Level::Warn,
                format!("failed to read it: {error}"),
                "check its battery, and set it with `hwclock --systohc`",
            );
        }
    };
    let now_s = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs());
    let skew_ms = now_s.abs_diff(hardware_s).saturating_mul(1000);
    let found = format!("differs from the system clock by {}", duration(skew_ms));
    match skew_ms > SKEW_MS_MAX {
        true => Check::new(
            "hardware clock",
            Level::Warn,
            found,
            "check both clocks, and that the hardware clock uses UTC: certificates tolerate 5 min of skew",
        ),
        false => Check::ok("hardware clock", found),
    }
}

fn time_service() -> Check {
    const MARKS: [(&str, &str); 5] = [
        ("/run/systemd/timesync/synchronized", "systemd-timesyncd, synchronized"),
        ("/run/chrony/chronyd.pid", "chrony"),
        ("/run/chronyd.pid", "chrony"),
        ("/run/ntpd.pid", "ntpd"),
        ("/run/ntpsec/ntpd.pid", "ntpsec"),
    ];
    match MARKS.iter().find(|(path, _)| is_live(Path::new(path))) {
        Some((_, name)) => Check::ok("time service", *name),
        None => Check::new(
            "time service",
            Level::Warn,
            "no NTP daemon found",
            "enable time synchronisation, such as chrony: tickets and certificates tolerate 5 min of skew",
        ),
    }
}

/// Returns whether a mark exists. A PID file counts only while its process does.
fn is_live(mark: &Path) -> bool {
    let pid = foundation::input::read_to_string(mark, foundation::input::KIB)
        .ok()
        .and_then(|text| Pid::from_raw(text.trim().parse::<i32>().ok()?.max(0)));
    mark.exists() && pid.is_none_or(|pid| test_kill_process(pid) != Err(rustix::io::Errno::SRCH))
}

fn host_name(label: &str) -> Check {
    let given = hostname::get().unwrap_or_default().to_string_lossy().into_owned();
    match label == given {
        true => Check::ok("host name", given),
        false if given.split('.').next() == Some(label) => {
            Check::ok("host name", format!("{given}, so the member is named {label}"))
        }
        false => Check::new(
            "host name",
            Level::Warn,
            format!("{given:?} is not a valid DNS label"),
            format!("the member would be named {label}: choose a name with --name"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_hardware_clock_is_not_taken_for_a_missing_one() {
        let read = [
            Err(io::ErrorKind::NotFound.into()),
            Err(io::ErrorKind::InvalidInput.into()),
            Ok(String::new()),
        ];
        assert_eq!(
            read.map(|read| hardware_clock(read).level),
            [Level::Ok, Level::Warn, Level::Warn]
        );
    }

    #[test]
    fn stale_pid_file_is_no_time_service() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (pid, expected) in [(std::process::id(), true), (1 << 30, false)] {
            std::fs::write(&file, pid.to_string()).unwrap();
            assert_eq!(is_live(file.path()), expected);
        }
    }

    #[test]
    fn only_large_pages_get_advice() {
        assert_eq!(page_size(4 << 10).level, Level::Ok);
        assert_eq!(page_size(16 << 10).level, Level::Info);
    }

    #[test]
    fn kernel_version_and_available_memory_are_parsed() {
        assert_eq!(version_of("6.1.0-18-amd64"), Some((6, 1)));
        assert_eq!(version_of("5.15.167.4-microsoft"), Some((5, 15)));
        assert_eq!(version_of("x"), None);
        assert_eq!(
            available_bytes("MemTotal: 9 kB\nMemAvailable:    2048 kB\n"),
            Some(2 << 20)
        );
        assert_eq!(available_bytes(""), None);
    }
}
