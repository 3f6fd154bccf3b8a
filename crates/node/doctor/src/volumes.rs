//! Checks of the prerequisites for sized and replicated volumes.

use std::net::TcpListener;

use engenho_host::runtime::Runtime;
use engenho_replica_store::Store;
use engenho_volume_agent::{Directories, PORT, hung_devices, missing_disk, missing_programs};
use foundation::human::bytes;

use super::{Check, CheckOptions, Level};

const NAME: &str = "volumes";

/// Runs the checks. The feature is optional, so a lack is a warning only on a host that has volumes.
pub(crate) fn checks(options: &CheckOptions) -> Vec<Check> {
    if options.runtime == Runtime::None {
        return Vec::new();
    }
    let directories = Directories::new(&options.data_dir);
    let is_used = directories.has_assignments();
    let level = if is_used { Level::Warn } else { Level::Info };
    let lacks = engenho_blockdev::probe().into_iter();
    let mut checks: Vec<Check> = lacks
        .map(|lack| Check::new(NAME, level, lack.problem, lack.advice))
        .collect();
    if checks.is_empty() {
        checks.push(Check::ok(NAME, "FUSE and loop devices are available"));
    }
    for (fs_type, package, level) in [("ext4", "e2fsprogs", level), ("xfs", "xfsprogs", Level::Info)] {
        let missing = missing_programs(fs_type).join(", ");
        if !missing.is_empty() {
            let advice = format!("install {package}, and check that util-linux and coreutils are installed");
            checks.push(Check::new(
                NAME,
                level,
                format!("{fs_type} volumes need {missing}"),
                advice,
            ));
        }
    }
    // The data path outlives its member, and keeps the port.
    if !is_used
        && !options.is_member_running
        && let Err(error) = TcpListener::bind((options.mesh.ip(), PORT))
    {
        let found = format!("failed to bind TCP {PORT} (volume replication): {error}");
        checks.push(Check::new(
            "volume port",
            level,
            found,
            "stop the program that uses the port",
        ));
    }
    checks.extend(hung_devices(&directories).into_iter().flatten().map(|device| {
        let found = format!(
            "{} of volume {} hangs, because its data path was killed",
            device.path.display(),
            device.name
        );
        let advice = "start the member, or run `engenho reset`; either releases the processes that wait for it";
        Check::new("volume devices", Level::Warn, found, advice)
    }));
    if let Ok(Some(missing)) = missing_disk(&directories) {
        checks.push(Check::new("volume disk", Level::Warn, missing.problem, missing.advice));
    } else if directories.store.try_exists().unwrap_or(true) {
        let found = images(&Store::new(directories.store));
        checks.extend(found.unwrap_or_else(|error| {
            vec![Check::new(
                "volume images",
                level,
                error.to_string(),
                "run doctor as root, and check the disk",
            )]
        }));
    }
    checks
}

fn images(store: &Store) -> Result<Vec<Check>, engenho_replica_store::Error> {
    let mut checks = vec![match store.space()?.free_bytes {
        0 => Check::new(
            "volume disk",
            Level::Warn,
            "no space is left for volumes",
            "free disk space, or delete snapshots",
        ),
        free => Check::ok("volume disk", format!("{} free for volumes", bytes(free))),
    }];
    checks.extend(store.inventory()?.into_iter().filter_map(|entry| {
        let advice = format!("see `engenho volume status {}` for other copies", entry.volume);
        Some(Check::new("volume images", Level::Warn, entry.problem?, advice))
    }));
    Ok(checks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_without_its_files_is_a_warning() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("pvc-1/replica")).unwrap();
        let checks = images(&Store::new(root.path())).unwrap();
        assert!(
            checks[1].level == Level::Warn && checks[1].advice.contains("pvc-1"),
            "{checks:?}"
        );
    }
}
