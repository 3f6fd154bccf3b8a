//! `engenho volume usage`: the account of the disk that holds this machine's sized and replicated volumes.

use std::cmp::Reverse;
use std::path::Path;

use anyhow::Context;
use engenho_replica_store::{Account, Store, Usage};
use engenho_volume_agent::{Directories, missing_disk};
use foundation::ordered::Order;
use serde_json::{Value, json};

use super::print_json;
use super::volume::require_root;
use crate::cli::Output;
use crate::output::{CommandError, bytes, clean, print, table};

/// Runs the command.
pub(super) fn run(data_dir: &Path, output: Output) -> Result<(), CommandError> {
    require_root()?;
    let directories = Directories::new(data_dir);
    if let Ok(Some(missing)) = missing_disk(&directories) {
        return Err(CommandError::failed(missing.problem, missing.advice));
    }
    let measured = Store::new(&directories.store).account();
    let mut account = measured.context("failed to measure the volumes")?;
    account.volumes.order_by_key(|usage| Reverse(usage.snapshot_bytes));
    if output == Output::Json {
        let mut value = to_json(&account);
        value["path"] = json!(directories.store.to_string_lossy());
        return print_json(&value);
    }
    print(&to_tables(&account))
}

fn size_bytes(account: &Account) -> u64 {
    account.space.capacity_bytes + account.space.reserve_bytes
}

/// Returns the parts of the disk, each with its title and its JSON field.
fn parts(account: &Account) -> [(&'static str, &'static str, u64); 6] {
    let space = account.space;
    let other_bytes = space
        .capacity_bytes
        .saturating_sub(space.free_bytes + account.used_bytes());
    [
        ("Volumes", "dataBytes", account.data_bytes()),
        ("Snapshots", "snapshotBytes", account.snapshot_bytes()),
        ("Temporary copies", "temporaryBytes", account.temporary_bytes()),
        ("Images, pods and other files", "otherBytes", other_bytes),
        ("Reserved for the host", "reserveBytes", space.reserve_bytes),
        ("Free", "freeBytes", space.free_bytes),
    ]
}

fn claim(usage: &Usage) -> Option<String> {
    let label = usage.label.as_ref().filter(|label| !label.claim.is_empty())?;
    Some(format!("{}/{}", label.namespace, label.claim))
}

fn to_json(account: &Account) -> Value {
    let volumes = account.volumes.iter().map(|usage| {
        json!({
            "name": usage.volume,
            "claim": claim(usage),
            "dataBytes": usage.data_bytes,
            "snapshotBytes": usage.snapshot_bytes,
            "temporaryBytes": usage.temporary_bytes,
        })
    });
    let mut value = json!({"sizeBytes": size_bytes(account), "volumes": Vec::from_iter(volumes)});
    for (_, field, size) in parts(account) {
        value[field] = json!(size);
    }
    value
}

fn to_tables(account: &Account) -> String {
    let mut rows = Vec::from_iter(parts(account).map(|(title, _, size)| vec![title.to_owned(), bytes(size)]));
    rows.push(vec!["Disk".to_owned(), bytes(size_bytes(account))]);
    let disk = table(&["USE", "SIZE"], rows);
    if account.volumes.is_empty() {
        return disk;
    }
    let rows = account.volumes.iter().map(|usage| {
        vec![
            clean(&usage.volume),
            clean(claim(usage).as_deref().unwrap_or("-")),
            bytes(usage.data_bytes),
            bytes(usage.snapshot_bytes),
            bytes(usage.temporary_bytes),
        ]
    });
    let volumes = table(&["VOLUME", "CLAIM", "DATA", "SNAPSHOTS", "TEMPORARY"], rows.collect());
    format!("{}\n\n{volumes}", disk.trim_end())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn parts_add_up_to_the_disk() {
        let root = tempfile::tempdir().unwrap();
        for (directory, mebibytes) in [("v/replica", 3), ("v/replica/layers/1", 2), ("v/scratch/1", 1)] {
            let directory = root.path().join(directory);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("image"), vec![1; mebibytes << 20]).unwrap();
        }
        let account = Store::new(root.path()).account().unwrap();
        let sizes = parts(&account).map(|(_, _, size)| size);
        assert_eq!([sizes[0] >> 20, sizes[1] >> 20, sizes[2] >> 20], [3, 2, 1]);
        assert_eq!(sizes.iter().sum::<u64>(), size_bytes(&account));
        assert_eq!(
            to_tables(&account)
                .lines()
                .filter(|line| line.starts_with("v "))
                .count(),
            1
        );
    }
}
