//! The checks after each step. Availability may take until the deadline to return. Lost or exposed data fails at once.

use std::collections::HashSet;
use std::fs;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use engenho_harness::ApiClient;
use engenho_harness::volumes::VolumeState;
use engenho_harness::web::Browser;

use super::workload::{self, RARE_IMAGE, REPLICATED};
use super::world::{API_VIP, World, until};
use super::writer::{Database, SECRETS};
use super::{addon, backups, resources};

/// Runs all checks.
pub(crate) async fn all(world: &mut World) -> anyhow::Result<()> {
    members_live(world)?;
    let settled = world.settled().await;
    members_live(world)?;
    settled?;
    api_is_reachable(world).await?;
    data_is_kept(world).await?;
    backups::are_recent(world, true).await?;
    addon::is_applied(world).await?;
    site_is_served(world).await?;
    revocations_hold(world).await?;
    newest_snapshots_open(world).await?;
    rare_image_is_kept(world).await?;
    logs_are_clean(world)?;
    resources::peaks_are_bounded(world)
}

/// Checks the acknowledged Secrets and records, and waits until the replicated volume is whole.
pub(crate) async fn data_is_kept(world: &World) -> anyhow::Result<()> {
    secrets_are_kept(world).await?;
    volume_recovers(world).await?;
    for database in world.writer.record().databases {
        records_are_kept(world, &database).await?;
    }
    Ok(())
}

/// Fails if a member has exited.
pub(crate) fn members_live(world: &World) -> anyhow::Result<()> {
    for machine in &world.machines {
        let member = &machine.member;
        ensure!(
            member.is_running(),
            "{} exited by itself:\n{}",
            member.name,
            member.log_tail(15)
        );
    }
    Ok(())
}

/// The API responds at each member's address and at its virtual IP, and all Nodes are Ready.
async fn api_is_reachable(world: &World) -> anyhow::Result<()> {
    until("the API is reachable and all Nodes are Ready", async || {
        for machine in &world.machines {
            let node = machine
                .member
                .api()?
                .get(&format!("/api/v1/nodes/{}", machine.name()))
                .await;
            let status = node
                .and_then(|node| node.want(200)?.json())
                .context(machine.name().to_owned())?["status"]
                .take();
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            let is_ready = conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
            ensure!(is_ready, "{} is not Ready", machine.name());
        }
        if world.layout.has_nat {
            return Ok(());
        }
        let (member, path) = (&world.any()?.member, world.root.join("vip.kubeconfig"));
        let own = fs::read_to_string(member.kubeconfig())?;
        fs::write(
            &path,
            own.replace(
                &format!("//{}:", member.api()?.address().ip()),
                &format!("//{API_VIP}:"),
            ),
        )?;
        let reply = ApiClient::from_kubeconfig(&path)?.get("/readyz").await;
        reply.context("at the virtual IP")?.want(200).map(drop)
    })
    .await
}

/// Fails if an acknowledged Secret is missing.
pub(crate) async fn secrets_are_kept(world: &World) -> anyhow::Result<()> {
    let acknowledged = world.writer.record().secrets;
    let list = until("Secrets can be listed", async || world.get(SECRETS).await).await?;
    let items = list["items"].as_array().into_iter().flatten();
    let values = items.filter_map(|secret| BASE64_STANDARD.decode(secret["data"]["value"].as_str()?).ok());
    let values: HashSet<Vec<u8>> = values.collect();
    let lost: Vec<_> = acknowledged
        .iter()
        .filter(|name| !values.contains(name.as_bytes()))
        .collect();
    ensure!(lost.is_empty(), "data was lost: the acknowledged Secrets {lost:?}");
    Ok(())
}

/// The replicated volume accepts writes, and has all its replicas again.
async fn volume_recovers(world: &World) -> anyhow::Result<()> {
    let count = || {
        let mut databases = world.writer.record().databases.into_iter();
        databases
            .find(|database| database.name == REPLICATED)
            .map(|database| database.records.len())
    };
    let before = count();
    until("the replicated volume is healthy and accepts writes", async || {
        VolumeState::of(&world.api()?, "shop", REPLICATED).await?.healthy()?;
        ensure!(count() > before, "its database acknowledges no record");
        Ok(())
    })
    .await
}

async fn records_are_kept(world: &World, database: &Database) -> anyhow::Result<()> {
    let name = &database.name;
    let on_disk = || {
        let mut files = world.machines.iter().flat_map(|machine| machine.disk.files());
        let is_whole = |path| fs::read(path).is_ok_and(|journal| missing(database, &journal) == 0);
        files.any(|path| path.ends_with(format!("{name}.journal")) && is_whole(path))
    };
    // The journal of the replicated database is inside an image.
    ensure!(
        name == REPLICATED || on_disk(),
        "data was lost: no disk has all acknowledged records of the database {name}"
    );
    if !database.is_served {
        return Ok(());
    }
    let journal = until(&format!("the database {name} is served"), async || {
        let mut browser = Browser::connect(world.node_port(database.node_port)?).await?;
        let response = browser.get(name, "/journal").await?;
        ensure!(response.status() == 200, "status {}", response.status());
        Ok(response.into_body())
    })
    .await?;
    let lost = missing(database, &journal);
    ensure!(
        lost == 0,
        "data was lost: the database {name} runs without {lost} acknowledged records"
    );
    Ok(())
}

/// Counts the acknowledged records that a journal lacks.
fn missing(database: &Database, journal: &[u8]) -> usize {
    let journal = String::from_utf8_lossy(journal);
    let stored: HashSet<u64> = journal.lines().filter_map(|line| line.parse().ok()).collect();
    database
        .records
        .iter()
        .filter(|record| !stored.contains(record))
        .count()
}

/// The site has its owner's certificate, and its pods have the same generated secret as ever.
async fn site_is_served(world: &mut World) -> anyhow::Result<()> {
    let secret = until("the site is served with its owner's certificate", async || {
        workload::visit(world).await
    })
    .await?;
    let first = world.site.secret.get_or_insert_with(|| secret.clone());
    ensure!(
        *first == secret,
        "the site responds with {secret:?} instead of its generated secret"
    );
    Ok(())
}

async fn revocations_hold(world: &World) -> anyhow::Result<()> {
    for kubeconfig in &world.revoked {
        until(
            &format!("the revoked kubeconfig of {} is refused", kubeconfig.user),
            async || {
                // After a rotation of the CA, the handshake fails.
                let reply = ApiClient::from_kubeconfig(&kubeconfig.path)?.get("/api").await;
                ensure!(
                    reply.ok().is_none_or(|reply| reply.status == 401),
                    "protection leaked: it is accepted"
                );
                Ok(())
            },
        )
        .await?;
    }
    Ok(())
}

/// The newest scheduled snapshot of the first machine, and of each replica that saw a rotation, opens with the passphrase
/// that the operator kept.
async fn newest_snapshots_open(world: &World) -> anyhow::Result<()> {
    let passphrase = world.kept_passphrase();
    for index in world.replicas(0).await? {
        let (machine, is_owed) = (&world.machines[index], world.rotated.contains(&index));
        if index != 0 && !is_owed {
            continue;
        }
        until(
            &format!(
                "the newest snapshot of {} opens with the kept passphrase",
                machine.name()
            ),
            async || {
                let listed = machine.json(&["snapshot", "list"]).await?;
                let snapshots = listed["snapshots"].as_array().into_iter().flatten();
                let Some(newest) = snapshots.max_by_key(|snapshot| snapshot["createdMs"].as_u64()) else {
                    ensure!(!is_owed, "none was saved after the rotation");
                    return Ok(());
                };
                // A copy, as it would be on the day when the machine is gone.
                let copy = world.root.join("newest.snapshot");
                fs::copy(newest["path"].as_str().context("no path")?, &copy)?;
                let (copy, nowhere) = (copy.to_string_lossy(), world.root.join("nowhere").display().to_string());
                let inspect = [
                    "snapshot",
                    "inspect",
                    &copy,
                    "--passphrase-file",
                    &passphrase,
                    "--data-dir",
                    &nowhere,
                ];
                engenho_harness::run_cli(&world.binary, &inspect).await?.ok().map(drop)
            },
        )
        .await?;
    }
    Ok(())
}

async fn rare_image_is_kept(world: &World) -> anyhow::Result<()> {
    for machine in &world.machines {
        if machine.json(&["image", "list"]).await?.to_string().contains(RARE_IMAGE) {
            return Ok(());
        }
    }
    anyhow::bail!("data was lost: no member has the imported image {RARE_IMAGE}, which a Deployment names")
}

/// Fails if a log has a panic or a secret.
pub(crate) fn logs_are_clean(world: &World) -> anyhow::Result<()> {
    let secrets = [
        Some(addon::PASSWORD),
        Some(backups::PASSPHRASE),
        world.site.secret.as_deref(),
        world.site.key.lines().nth(1),
    ];
    for machine in &world.machines {
        let (name, log) = (machine.name(), machine.log());
        ensure!(
            !log.contains("panicked at"),
            "{name} panicked:\n{}",
            machine.member.log_tail(10)
        );
        let leaked = secrets.iter().flatten().find(|secret| log.contains(**secret));
        ensure!(leaked.is_none(), "a secret leaked: the log of {name} has {leaked:?}");
    }
    Ok(())
}
