//! The add-on file that deploys the first database, and the ways in which people rewrite it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;

use super::plan::Step;
use super::workload::database_objects;
use super::world::{World, until};

/// Name of the add-on's namespace and database.
pub(crate) const DATABASE: &str = "orders";
/// The value that [`break_and_repair`] writes without the quotes that it needs.
pub(crate) const PASSWORD: &str = "hunter2-7c1f09";
/// The time for which a slow program leaves the file incomplete.
const PAUSE: Duration = Duration::from_secs(6);

/// The file's state, as its author sees it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Addon {
    node_port: u16,
    /// Stands in the ConfigMap `version`, and increases with each edit.
    pub version: u64,
    /// Increases when the file is renamed.
    renames: u64,
}

impl Addon {
    fn file_name(&self) -> String {
        format!("app-{}.yaml", self.renames)
    }

    fn documents(&self) -> Vec<String> {
        let version = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "version"},
            "data": {"version": self.version.to_string()}});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": DATABASE}});
        let mut documents = vec![format!("---\n{namespace:#}\n")];
        for mut object in [version].into_iter().chain(database_objects(DATABASE, self.node_port)) {
            object["metadata"]["namespace"] = DATABASE.into();
            documents.push(format!("---\n{object:#}\n"));
        }
        documents
    }

    /// Returns the file's text.
    pub(crate) fn text(&self) -> String {
        self.documents().concat()
    }
}

async fn folder(world: &World, preferred: usize) -> anyhow::Result<PathBuf> {
    let replica = &world.machines[world.replicas(preferred).await?[0]];
    Ok(replica.member.data_dir().join("addons"))
}

/// Writes the file for the first time.
pub(crate) async fn install(world: &mut World, node_port: u16) -> anyhow::Result<()> {
    world.addon.node_port = node_port;
    save(world).await
}

async fn save(world: &World) -> anyhow::Result<()> {
    let path = folder(world, 0).await?.join(world.addon.file_name());
    fs::write(&path, world.addon.text())?;
    sync(&path)?;
    is_applied(world).await
}

/// Syncs the file's disk. Without this, a power cut may rightly lose an edit.
fn sync(path: &Path) -> anyhow::Result<()> {
    Ok(rustix::fs::syncfs(fs::File::open(
        path.parent().context("no folder")?,
    )?)?)
}

/// Waits until the cluster has the last version of the file.
pub(crate) async fn is_applied(world: &World) -> anyhow::Result<()> {
    until("the add-on file is applied", async || {
        let applied = applied_version(world).await?;
        ensure!(
            applied == world.addon.version,
            "version {applied}, want {}",
            world.addon.version
        );
        Ok(())
    })
    .await
}

/// Returns the version of the file that the cluster has applied.
async fn applied_version(world: &World) -> anyhow::Result<u64> {
    let stored = world
        .get(&format!("/api/v1/namespaces/{DATABASE}/configmaps/version"))
        .await?;
    Ok(stored["data"]["version"].as_str().context("no version")?.parse()?)
}

/// Saves a new version of the file. Each way leaves it empty, incomplete or missing for a while, or changes its form.
pub(crate) async fn edit(world: &mut World, step: &Step) -> anyhow::Result<()> {
    let path = folder(world, step.machine).await?.join(world.addon.file_name());
    until("the add-on file reaches the replica", async || {
        // An incomplete file also has the version. An edit of it would conflict with the rest, which is on its way.
        let text = fs::read_to_string(&path)?.replace(['\u{feff}', '\r'], "");
        ensure!(text == world.addon.text(), "it is outdated");
        Ok(())
    })
    .await?;
    world.addon.version += 1;
    let (documents, text) = (world.addon.documents(), world.addon.text());
    let backup = path.with_extension("yaml~");
    match step.variant % 6 {
        // `helm template > FILE`
        0 => write_slowly(&path, "", &text).await?,
        // A download that stalls between two documents.
        1 => write_slowly(&path, &documents[..2].concat(), &text).await?,
        // The same, inside a document.
        2 => write_slowly(&path, &text[..text.len() / 2], &text).await?,
        // Vim and Emacs.
        3 => {
            fs::rename(&path, &backup)?;
            tokio::time::sleep(PAUSE / 3).await;
            fs::write(&path, &text)?;
            fs::remove_file(backup)?;
        }
        // Notepad.
        4 => fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n")))?,
        _ => {
            world.addon.renames += 1;
            fs::write(&path, &text)?;
            fs::rename(&path, path.with_file_name(world.addon.file_name()))?;
        }
    }
    sync(&path)
}

async fn write_slowly(path: &Path, first: &str, whole: &str) -> anyhow::Result<()> {
    fs::write(path, first)?;
    tokio::time::sleep(PAUSE).await;
    Ok(fs::write(path, whole)?)
}

/// Saves a second file with a syntax error in a password, waits for the report, and removes the file.
pub(crate) async fn break_and_repair(world: &World, step: &Step) -> anyhow::Result<()> {
    let machine = &world.machines[world.replicas(step.machine).await?[0]];
    let name = world.unique("broken") + ".yaml";
    let path = machine.member.data_dir().join("addons").join(&name);
    let secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: login}\nstringData:\n  password: *";
    fs::write(&path, format!("{secret}{PASSWORD}\n"))?;
    let status = until("`engenho status` reports the broken add-on file", async || {
        let status = machine.engenho(&["status"]).await?;
        ensure!(status.contains(&name), "it does not name {name}");
        Ok(status)
    })
    .await?;
    ensure!(
        !status.contains(PASSWORD),
        "a secret leaked: `engenho status` quotes a password"
    );
    fs::remove_file(&path)?;
    sync(&path)
}

/// Checks that a restore kept the newer file on some machine, and puts it back as its author would.
pub(crate) async fn recover_after_restore(world: &mut World) -> anyhow::Result<()> {
    let newest = format!(r#""version": "{}""#, world.addon.version);
    let is_newest = |path: &PathBuf| fs::read_to_string(path).is_ok_and(|text| text.contains(&newest));
    let is_addon = |path: &PathBuf| path.components().any(|part| part.as_os_str() == "addons");
    // The snapshot may have the file under an earlier name.
    until("all replicas have the applied add-on file", async || {
        let applied = format!(r#""version": "{}""#, applied_version(world).await?);
        let mut found = Vec::new();
        for index in world.replicas(0).await? {
            let folder = world.machines[index].member.data_dir().join("addons");
            let has_applied = |renames: &u64| {
                let name = Addon {
                    renames: *renames,
                    ..Addon::default()
                }
                .file_name();
                fs::read_to_string(folder.join(name)).is_ok_and(|text| text.contains(&applied))
            };
            found.push(
                (0..=world.addon.renames)
                    .rev()
                    .find(has_applied)
                    .context("a replica has another version")?,
            );
        }
        ensure!(found.iter().all(|renames| *renames == found[0]), "the names differ");
        world.addon.renames = found[0];
        Ok(())
    })
    .await?;
    let files = world.machines.iter().flat_map(|machine| machine.disk.files());
    let is_kept = files.filter(is_addon).any(|path| is_newest(&path));
    ensure!(
        is_kept,
        "data was lost: the restore overwrote the newer add-on file on every machine"
    );
    save(world).await
}
