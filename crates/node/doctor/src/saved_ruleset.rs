//! Check for engenho's tables in the nftables ruleset that the host loads at boot.
//!
//! They name interfaces that do not exist at boot, and `nft -f` then rejects the whole file.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use foundation::input;

use super::{Check, Level};

const NAME: &str = "saved ruleset";

/// The files that distributions load, and the directories that those usually include.
const LOCATIONS: [&str; 6] = [
    "etc/nftables.conf",
    "etc/nftables.nft",
    "etc/sysconfig/nftables.conf",
    "var/lib/nftables/rules-save",
    "etc/nftables",
    "etc/nftables.d",
];

/// Maximum number of files to read in one directory.
const FILES_MAX: usize = 256;

/// Returns a finding for each saved ruleset below `root` that has one of engenho's tables or cannot be read.
pub(crate) fn checks(root: &Path) -> Vec<Check> {
    let files = LOCATIONS.iter().flat_map(|location| files(root.join(location)));
    files.filter_map(|path| check(&path)).collect()
}

/// Returns the entries of a directory, or else the path itself.
fn files(path: PathBuf) -> Vec<PathBuf> {
    match std::fs::read_dir(&path) {
        Ok(entries) => entries.take(FILES_MAX).flatten().map(|entry| entry.path()).collect(),
        Err(_) => vec![path],
    }
}

fn check(path: &Path) -> Option<Check> {
    let file = path.display();
    match input::read(path, input::FILE_BYTES_MAX) {
        Ok(bytes) => String::from_utf8_lossy(&bytes)
            .lines()
            .find_map(own_table)
            .map(|table| {
                Check::new(
                    NAME,
                    Level::Warn,
                    format!("{file} contains the table {table}, so the host's whole firewall may fail to load at boot"),
                    "remove every engenho table from that file; the member creates them when it starts",
                )
            }),
        Err(error) if error.kind() == ErrorKind::NotFound || error.kind() == ErrorKind::IsADirectory => None,
        Err(error) => Some(Check::new(
            NAME,
            Level::Info,
            format!("failed to read {file}: {error}"),
            "check as root that it contains no engenho table",
        )),
    }
}

/// Returns the table's name if the line starts the listing of one of engenho's tables.
fn own_table(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace();
    let is_table = words.next()? == "table";
    words.nth(1).filter(|name| is_table && name.starts_with("engenho"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_ruleset_warns_only_with_an_engenho_table() {
        let own = "# table inet engenho-services {\ntable inet filter {\n\tiifname \"engenho*\" accept\n}\n";
        for file in ["etc/nftables.conf", "etc/nftables/saved.nft"] {
            let root = tempfile::tempdir().unwrap();
            let path = root.path().join(file);
            std::fs::create_dir_all(root.path().join("etc/nftables/osf")).unwrap();
            std::fs::write(&path, own).unwrap();
            assert!(checks(root.path()).is_empty());

            std::fs::write(&path, format!("{own}table inet engenho-overlay {{\n}}\n")).unwrap();
            let [check] = <[Check; 1]>::try_from(checks(root.path())).unwrap();
            assert_eq!(check.level, Level::Warn);
            assert!(
                check
                    .found
                    .contains(&format!("{file} contains the table engenho-overlay"))
            );
        }
    }

    #[test]
    fn unreadable_ruleset_is_reported() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("etc")).unwrap();
        std::os::unix::fs::symlink("nftables.conf", root.path().join("etc/nftables.conf")).unwrap();
        assert_eq!(checks(root.path())[0].level, Level::Info);
    }
}
