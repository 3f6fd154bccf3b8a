//! Backup benchmark: the first backup and the restore of a claim, beside restic on the same files.
//!
//! restic creates each repository, so both programs derive their keys at the same cost. Every restore is verified.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::volumes::claim;
use engenho_harness::{Samples, run};
use tokio::process::Command;
use xtask::binary::existing;

use super::super::BackupsArgs;
use super::super::api::progress;
use super::super::report::Row;
use super::NAMESPACE;
use super::claims::{Bench, DEADLINE, PLAIN, until};
use super::s3::{BUCKET, CREDENTIALS, DistantS3};

/// Each has a claim of its name. The first one's directory is what restic backs up.
const CLASSES: [&str; 2] = [PLAIN, "sized"];
/// Writes 256 MiB of random data, about as much text, and 4,096 random files of 16 KiB.
const FILL: &str = "cd /data; mkdir small; head -c 268435456 /dev/urandom >random; seq 30000000 >text
    for n in $(seq 4096); do head -c 16384 /dev/urandom >small/$n; done; sha256sum random text small/* >sums; sync -f .";
const VERIFY: &str = "sha256sum -c sums >/dev/null";

#[derive(Clone, Copy)]
enum Target {
    Directory,
    S3,
}

/// The times of one program.
#[derive(Default)]
struct Times {
    backups: Samples,
    restores: Samples,
}

struct Comparison<'a> {
    bench: &'a Bench<'a>,
    restic: PathBuf,
    /// Holds the passphrase, the bucket, and restic's cache and restored files.
    scratch: &'a Path,
    /// The S3 server's address behind the slow link.
    endpoint: String,
    /// The directory of the local-path claim.
    files: PathBuf,
}

async fn timed(command: Command) -> anyhow::Result<Duration> {
    let started = Instant::now();
    run(command, DEADLINE).await?.ok()?;
    Ok(started.elapsed())
}

/// Runs all measurements.
pub(super) async fn measure(bench: &Bench<'_>, args: &BackupsArgs, rows: &mut Vec<Row>) -> anyhow::Result<()> {
    let restic = existing(&args.restic)?;
    let scratch = tempfile::tempdir_in(bench.testbed.cluster.root())?;
    std::fs::write(scratch.path().join("passphrase"), "passphrase")?;
    let s3 = DistantS3::start(&args.rclone, &scratch.path().join("s3"), Ipv4Addr::LOCALHOST).await?;

    progress("filling the claims");
    for class in CLASSES {
        bench.create(&claim(class, class, "1Gi")).await?;
        bench.run(&format!("fill-{class}"), class, FILL).await?;
    }
    let comparison = Comparison {
        bench,
        restic,
        scratch: scratch.path(),
        endpoint: s3.endpoint.clone(),
        files: plain_directory(bench).await?,
    };
    Box::pin(comparison.compare(args.rounds, rows)).await?;
    bench.clean_up().await
}

async fn plain_directory(bench: &Bench<'_>) -> anyhow::Result<PathBuf> {
    let volumes = bench.api()?.get("/api/v1/persistentvolumes").await?.want(200)?.json()?;
    let mut specs = volumes["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|volume| &volume["spec"]);
    let spec = specs.find(|spec| spec["claimRef"]["name"] == PLAIN);
    let path = spec.and_then(|spec| spec["hostPath"]["path"].as_str().or(spec["local"]["path"].as_str()));
    Ok(path.context("the local-path claim has no directory")?.into())
}

impl Comparison<'_> {
    async fn compare(&self, rounds: u32, rows: &mut Vec<Row>) -> anyhow::Result<()> {
        let mut number = 0;
        for (target, place) in [(Target::Directory, "directory"), (Target::S3, "S3 at 100 ms")] {
            let mut restic = Times::default();
            let mut own = CLASSES.map(|class| (class, Times::default()));
            for round in 1..=rounds {
                progress(&format!("{place}: round {round} of {rounds}"));
                let mut folder = || {
                    number += 1;
                    format!("repository-{number}")
                };
                self.with_restic(target, &folder(), &mut restic).await?;
                for (class, times) in &mut own {
                    Box::pin(self.with_engenho(target, &folder(), class, times)).await?;
                }
            }
            let median = |samples: &Samples| samples.percentile(50).unwrap_or_default().as_secs_f64();
            let medians = |times: &Times| [("backup", median(&times.backups)), ("restore", median(&times.restores))];
            for (step, seconds) in medians(&restic) {
                rows.push(Row::single(&format!("{place}: restic's {step}"), seconds, "s", None));
            }
            for (class, times) in &own {
                for ((step, seconds), (_, peer)) in medians(times).into_iter().zip(medians(&restic)) {
                    let what = format!("{place}: {step} of {class}, of restic's time");
                    rows.push(Row::single(&what, seconds / peer, "ratio", Some(1.0)));
                }
            }
        }
        Ok(())
    }

    /// Returns the directory that has a repository's files, for either target.
    fn stored(&self, folder: &str) -> PathBuf {
        self.scratch.join("s3").join(BUCKET).join(folder)
    }

    fn restic(&self, target: Target, folder: &str, args: &[&str]) -> Command {
        let mut command = Command::new(&self.restic);
        match target {
            Target::Directory => command.arg("--repo").arg(self.stored(folder)),
            Target::S3 => command.args(["--repo", &format!("s3:{}/{BUCKET}/{folder}", self.endpoint)]),
        };
        command.arg("--password-file").arg(self.scratch.join("passphrase"));
        command.arg("--cache-dir").arg(self.scratch.join("cache"));
        command.args(args).envs(CREDENTIALS);
        command
    }

    fn engenho(&self, target: Target, folder: &str, args: &[&str]) -> Command {
        let mut command = self.bench.testbed.member().command(args);
        match target {
            Target::Directory => command.arg("--repository").arg(self.stored(folder)),
            Target::S3 => command
                .args(["--repository", &format!("s3://{BUCKET}/{folder}")])
                .args(["--s3-endpoint", &self.endpoint]),
        };
        command.arg("--passphrase-file").arg(self.scratch.join("passphrase"));
        command.envs(CREDENTIALS);
        command
    }

    /// The restore starts without a cache, as on a new machine. It includes a sync, as engenho's does.
    async fn with_restic(&self, target: Target, folder: &str, times: &mut Times) -> anyhow::Result<()> {
        timed(self.restic(target, folder, &["init"])).await?;
        let mut backup = self.restic(target, folder, &["backup", "."]);
        backup.current_dir(&self.files);
        times.backups.add(timed(backup).await?);
        std::fs::remove_dir_all(self.scratch.join("cache"))?;

        let restored = tempfile::tempdir_in(self.scratch)?;
        let mut restore = self.restic(target, folder, &["restore", "latest", "--target"]);
        restore.arg(restored.path());
        let started = Instant::now();
        timed(restore).await?;
        rustix::fs::syncfs(File::open(restored.path())?)?;
        times.restores.add(started.elapsed());

        let mut verify = Command::new("sh");
        verify.args(["-c", VERIFY]).current_dir(restored.path());
        timed(verify).await?;
        Ok(std::fs::remove_dir_all(self.stored(folder))?)
    }

    async fn with_engenho(&self, target: Target, folder: &str, class: &str, times: &mut Times) -> anyhow::Result<()> {
        timed(self.restic(target, folder, &["init"])).await?;
        let source = format!("{NAMESPACE}/{class}");
        let backup = self.engenho(target, folder, &["volume", "backup", &source]);
        times.backups.add(timed(backup).await?);

        let copy = format!("{NAMESPACE}/{folder}");
        let restore = self.engenho(target, folder, &["volume", "restore", &copy, "--from", &source]);
        times.restores.add(timed(restore).await?);

        self.bench.run(folder, folder, &format!("cd /data; {VERIFY}")).await?;
        self.delete_copy(folder).await?;
        Ok(std::fs::remove_dir_all(self.stored(folder))?)
    }

    /// Deletes a restored claim and its pod, and waits until the volume is gone.
    async fn delete_copy(&self, name: &str) -> anyhow::Result<()> {
        let api = self.bench.api()?;
        for resource in ["pods", "persistentvolumeclaims"] {
            let path = format!("/api/v1/namespaces/{NAMESPACE}/{resource}/{name}");
            api.delete(&path).await?.want(200)?;
        }
        until("the restored volume is gone", async || {
            let volumes = api.get("/api/v1/persistentvolumes").await?.want(200)?.json()?;
            let count = volumes["items"].as_array().map_or(0, Vec::len);
            ensure!(count == CLASSES.len(), "there are {count} PersistentVolumes");
            Ok(())
        })
        .await
    }
}
