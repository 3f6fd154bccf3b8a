//! The refusals of `engenho reset`. No reset is confirmed, so none takes place.

use std::fs;

use anyhow::ensure;
use engenho_harness::Cluster;

use crate::support::{SETTLED, binary, side_by_side};

#[test]
fn archive_is_refused_for_a_last_copy_while_the_member_is_admitted() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        cluster.grow(1).await?;
        cluster.settled(SETTLED).await?;
        cluster.members[1].cli(&["leave"]).await?.ok()?;
        cluster.members[1].exit(SETTLED).await?;
        cluster.members[0].stop(SETTLED).await?;
        for member in &cluster.members {
            let records = member.data_dir().join("volume-state/assignments");
            fs::create_dir_all(member.data_dir().join("volume-images/v/replica"))?;
            fs::create_dir_all(&records)?;
            fs::write(records.join("v.json"), r#"{"version":1,"record":{"phase":"Active"}}"#)?;
        }
        for (index, flags, code, expected) in [
            (0, &[][..], 4, "last good copy of v"),
            (0, &["--force"][..], 2, "requires confirmation"),
            (1, &[][..], 2, "requires confirmation"),
        ] {
            let command = [&["reset", "--archive"][..], flags].concat();
            let error = cluster.members[index].cli(&command).await?.refused(code)?;
            ensure!(error.contains(expected), "{error}");
        }
        cluster.finish().await
    });
}
