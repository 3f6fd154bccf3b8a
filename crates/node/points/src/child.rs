//! The child process that works on the repository, so that neither its memory nor a hung disk affects the member.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use engenho_restic::Repository;
use engenho_volume_backup::Writer;
use engenho_volume_backup::job::{self, Runner};
use foundation::helper::Helper;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::calls::ForgetPoint;
use crate::destination::{Access, read_point};
use crate::retention::Policy;
pub use crate::writer::Absence;
use crate::writer::{self, KnownImages, Listing};
use crate::{Kit, Point};

/// The hidden subcommand.
pub const COMMAND: &str = "recovery-point-job";

const HELPER: Helper = Helper {
    subcommand: COMMAND,
    process_name: c"engenho-backup",
    reaper_name: "recovery point reaper",
};

/// Time in which a destination must open and take a write.
pub const PROBE_DEADLINE: Duration = Duration::from_secs(20);

/// A process has one, which remembers the children that hang.
static RUNNER: LazyLock<Runner> = LazyLock::new(Runner::default);

/// The work of a child. The comments name its result.
#[derive(Serialize, Deserialize)]
pub(crate) enum Task {
    /// The repository's ID, or `None` if it is missing and need not exist.
    Probe(Absence),
    /// The repository's ID.
    TakeOver(Writer),
    /// The repository's ID, and its [`KnownImages`].
    Begin(Writer),
    /// The [`writer::StoredImage`].
    StoreImage {
        writer: Writer,
        dir: PathBuf,
        key: String,
        image: String,
    },
    /// The point's [`Summary`](crate::Summary), and the stored [`Point`].
    Write {
        writer: Writer,
        dir: PathBuf,
        point: Box<Point>,
        /// The hash of the passphrase of its state.
        passphrase_hash: u32,
    },
    /// The warnings.
    Expire(Writer, Policy),
    /// The [`Catalog`](crate::Catalog).
    List,
    /// The [`Point`] whose ID begins with this text.
    Read(String),
    /// The summaries of the deleted point, and of the newest that remains.
    Forget(Writer, ForgetPoint),
}

/// Runs a task in a child. The kit's repository ID is empty if any repository will do.
pub(crate) async fn run<T: DeserializeOwned>(kit: &Kit, task: Task, limit: Duration) -> Result<T> {
    let order = (kit, task);
    let running = RUNNER.run_helper::<Value>(&HELPER, &kit.destination, &order, limit);
    serde_json::from_value(running.await?).context("failed to decode the result of the backup process")
}

/// Fails unless the destination of `kit` takes a write. Returns the ID of its repository, if it has one.
pub async fn probe(kit: &Kit, absence: Absence) -> Result<Option<String>> {
    let probing = run(kit, Task::Probe(absence), PROBE_DEADLINE * 2);
    match tokio::time::timeout(PROBE_DEADLINE, probing).await {
        Ok(result) => result,
        Err(_) => bail!(
            "{} did not answer in {} s: check its disk or server",
            kit.destination,
            PROBE_DEADLINE.as_secs()
        ),
    }
}

fn perform(kit: &Kit, task: Task) -> Result<Value> {
    if matches!(task, Task::StoreImage { .. } | Task::Expire(..)) {
        engenho_volume_backup::job::lower_priority();
    }
    let access = Access::new(kit)?;
    let open = |absence| writer::open(kit, &access, absence);
    let existing = || open(Absence::Fails)?.context("the backup repository is missing");
    let held = |writer: &Writer| -> Result<Repository> {
        let repository = existing()?;
        writer.hold(&repository)?;
        Ok(repository)
    };
    Ok(match task {
        Task::Probe(absence) => {
            let repository = open(absence)?;
            repository.as_ref().map(Repository::probe).transpose()?;
            json!(repository.as_ref().map(Repository::id))
        }
        Task::TakeOver(writer) => {
            let repository = existing()?;
            writer.take_over(&repository)?;
            json!(repository.id())
        }
        Task::Begin(writer) => {
            let repository = open(Absence::of(kit))?.context("the backup repository is missing")?;
            writer.hold(&repository)?;
            // A frozen disk may answer reads, and every claim would then wait for it in turn.
            repository.probe()?;
            json!((repository.id(), KnownImages::read(&repository, &writer.cluster)?))
        }
        Task::StoreImage {
            writer,
            dir,
            key,
            image,
        } => json!(writer::store_image(&held(&writer)?, &writer, &dir, &key, &image)?),
        Task::Write {
            writer,
            dir,
            point,
            passphrase_hash,
        } => json!(writer::write_point(
            &held(&writer)?,
            &writer,
            &dir,
            *point,
            passphrase_hash
        )?),
        Task::Expire(writer, policy) => {
            json!(writer::expire(&held(&writer)?, &writer.cluster, &policy)?)
        }
        Task::List => json!(Listing::read(&existing()?, &kit.cluster_id)?.catalog),
        Task::Read(prefix) => {
            let repository = existing()?;
            let catalog = Listing::read(&repository, &kit.cluster_id)?.catalog;
            json!(read_point(&repository, &catalog.find(&prefix)?.id)?)
        }
        Task::Forget(writer, request) => json!(writer::forget(&held(&writer)?, &writer.cluster, &request)?),
    })
}

/// Runs the task in the first line of standard input.
pub fn main() -> ExitCode {
    job::serve(&HELPER, |input| {
        // The parser's error could quote a secret.
        let order = serde_json::from_str(input).ok();
        let (kit, task): (Kit, Task) = order.context("only a member starts this command: use `engenho backup now`")?;
        perform(&kit, task)
    })
}
