//! `engenho restore` of a file and of a claim whose pod runs. It is a part of a test in `volume_backup`.

use anyhow::ensure;

use super::SOON;
use super::world::World;

/// The claim `copy` of the Deployment `db` is on a node, and the schedule's repository has `saved` in its file.
pub(super) async fn in_place(world: &World) -> anyhow::Result<()> {
    let session = world.session();
    let restore = async |line: &str| {
        let command = world.cluster.members[0].command(&Vec::from_iter(line.split(' ')));
        engenho_harness::run(command, 3 * SOON).await?.ok()
    };
    session.shell("deploy/db", "echo newer >/data/file").await?;
    let out = world.cluster.root().join("rescued");
    restore(&format!("restore file default/copy file --out {}", out.display())).await?;
    ensure!(std::fs::read(out.join("file"))? == b"saved\n");

    let plan = restore("restore pvc/copy -n default --at 1s --yes").await?;
    ensure!(
        plan.contains("kept for a day") && plan.contains("stops the pods db-"),
        "{plan}"
    );
    session.ready("app=db", 1).await?;
    ensure!(session.shell("deploy/db", "cat /data/file").await?.trim() == "saved");
    Ok(())
}
