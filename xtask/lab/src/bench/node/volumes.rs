//! Volume benchmark: fio and pgbench beside a directory and a loop device, snapshots, memory, failover and resync.
//!
//! Two hosts run pods, and a third is a witness. Both replicas share this machine's disk and CPUs.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::volumes::{DATA_PATH, KEEPER, VolumeState, claim, mount_claim, stateful_set};
use engenho_harness::{ClusterBuilder, Samples, eventually_every, pss_bytes};
use rustix::fs::{Advice, fadvise};
use serde_json::Value;

use super::super::VolumesArgs;
use super::super::api::progress;
use super::super::report::Row;
use super::claims::{Bench, DEADLINE, PLAIN, pod_path, until};
use super::{NAMESPACE, Testbed};
use crate::chaos::collection;
use crate::host_programs::{Programs, number_after};

/// Each load's name and unit, and the share of a plain directory that two replicas should reach.
const LOADS: [(&str, &str, f64); 4] = [
    ("sequential writes", "MB/s", 0.5),
    ("random 4 KiB reads", "IOPS", 0.5),
    ("pgbench", "tps", 0.7),
    ("scattered 4 KiB writes", "IOPS", 0.5),
];
const FIO: &str = "$FIO --name=load --filename=/data/file --size=1g --direct=1 --ioengine=libaio --output-format=json";
const RANDOM_READS: &str = "--rw=randread --bs=4k --iodepth=16 --io_size=128m";
/// The share of a bare loop device's random reads that a volume should reach.
const LOOP_READS_AIM: f64 = 0.85;
const CHANGED_MIB: u32 = 128;

fn fio_result(output: &str, direction: &str, result: &str) -> anyhow::Result<f64> {
    let report: Option<Value> = output
        .find('{')
        .and_then(|start| serde_json::from_str(&output[start..]).ok());
    report
        .and_then(|report| report["jobs"][0][direction][result].as_f64())
        .with_context(|| format!("fio printed no {result}: {output}"))
}

fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the random reads per second of a loop device on a file of 1 GiB in `directory`.
fn bare_loop_reads(fio: &Path, directory: &Path, seconds: u32) -> anyhow::Result<f64> {
    let (mut file, mebibyte) = (tempfile::NamedTempFile::new_in(directory)?, vec![1; 1 << 20]);
    (0..1024).try_for_each(|_| file.write_all(&mebibyte))?;
    file.as_file().sync_all()?;
    fadvise(file.as_file(), 0, None, Advice::DontNeed)?;
    let device = output_of(
        Command::new("losetup")
            .args(["--find", "--show", "--direct-io=on"])
            .arg(file.path()),
    )?;
    let flags = format!(
        "--name=load --filename={device} --direct=1 --ioengine=libaio --output-format=json {RANDOM_READS} \
         --runtime={seconds}"
    );
    let output = output_of(Command::new(fio).args(flags.split(' ')));
    output_of(Command::new("losetup").args(["--detach", &device]))?;
    fio_result(&output?, "read", "iops")
}

/// Runs all measurements.
pub(super) async fn measure(
    testbed: &mut Testbed,
    programs: &Programs,
    args: &VolumesArgs,
    rows: &mut Vec<Row>,
) -> anyhow::Result<()> {
    testbed.add_host().await?;
    let witness = ClusterBuilder::on(&testbed.ground).witnesses();
    witness.grow(&mut testbed.cluster, 1).await?;
    testbed.cluster.settled(DEADLINE).await?;
    testbed
        .cluster
        .member("n2")?
        .import_path(&testbed.images.archive)
        .await?;
    testbed.ready("n2").await?;
    let mut bench = Bench::new(testbed, programs).await?;
    Box::pin(bench.memory(args.volumes, rows)).await?;
    let mut plain = None;
    for class in [PLAIN, "sized", "replicated"] {
        let speeds = Box::pin(bench.speeds(class, args, rows)).await?;
        for (((load, unit, aim), speed), plain) in LOADS.into_iter().zip(speeds).zip(*plain.get_or_insert(speeds)) {
            rows.push(Row::single(&format!("{class}: {load}"), speed, unit, None));
            let what = format!("{class}: {load}, of a plain directory");
            match class {
                PLAIN => {}
                "sized" => rows.push(Row::single(&what, speed / plain, "ratio", None)),
                _ => rows.push(Row::at_least(&what, speed / plain, "ratio", aim)),
            }
        }
    }
    Box::pin(bench.failovers(args.trials, rows)).await
}

impl Bench<'_> {
    async fn fio(&self, name: &str, flags: &str, result: &str) -> anyhow::Result<f64> {
        let output = self.run(name, "data", &format!("{FIO} {flags}")).await?;
        fio_result(&output, name, result)
    }

    /// Returns the time from the request for a snapshot of the claim `data` until it is ready, and deletes it.
    async fn snapshot_time(&self) -> anyhow::Result<Duration> {
        let snapshot = serde_json::json!({
            "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot", "metadata": {"name": "data"},
            "spec": {"source": {"persistentVolumeClaimName": "data"}},
        });
        let (api, path, started) = (self.api()?, collection(NAMESPACE, &snapshot), Instant::now());
        self.create(&snapshot).await?;
        let is_ready = async || {
            let status = api.get(&format!("{path}/data")).await?.want(200)?.json()?["status"].take();
            ensure!(status["readyToUse"] == true, "{status}");
            Ok(())
        };
        eventually_every("the snapshot is ready", DEADLINE, Duration::from_millis(20), is_ready).await?;
        let elapsed = started.elapsed();
        api.delete(&path).await?.want(200)?;
        self.until_empty(&path).await?;
        Ok(elapsed)
    }

    /// Returns the rate of writes that are spread over a large sparse file.
    async fn scattered_writes(&self, class: &str, args: &VolumesArgs) -> anyhow::Result<f64> {
        let VolumesArgs {
            seconds, scattered_gib, ..
        } = args;
        self.create(&claim("data", class, &format!("{}Gi", scattered_gib + 2)))
            .await?;
        let flags = format!(
            "--rw=randwrite --bs=4k --iodepth=16 --size={scattered_gib}g --fallocate=none --io_size=512m --end_fsync=1 \
             --runtime={seconds}"
        );
        let rate = self.fio("write", &flags, "iops").await?;
        self.clean_up().await?;
        Ok(rate)
    }

    /// Returns the results of [`LOADS`], and adds the rows that a plain directory lacks.
    async fn speeds(&self, class: &str, args: &VolumesArgs, rows: &mut Vec<Row>) -> anyhow::Result<[f64; 4]> {
        progress(&format!("running fio and pgbench on the class {class}"));
        let seconds = args.seconds;
        self.create(&claim("data", class, "3Gi")).await?;
        self.run("attach", "data", "").await?;
        let volume = if class == PLAIN {
            None
        } else {
            Some(self.healthy("data").await?)
        };
        let written = self
            .fio("write", "--rw=write --bs=1m --iodepth=4 --end_fsync=1", "bw_bytes")
            .await?;
        if let Some(volume) = &volume {
            // Direct reads of a plain directory reach the disk, so these must too. fio reads no block twice.
            fadvise(
                File::open(volume.image(self.testbed.ground.host("n1")?))?,
                0,
                None,
                Advice::DontNeed,
            )?;
        }
        let reads = self
            .fio("read", &format!("{RANDOM_READS} --runtime={seconds}"), "iops")
            .await?;
        if let Some(volume) = &volume {
            let image = volume.image(self.testbed.ground.host("n1")?);
            let bare = bare_loop_reads(&self.programs.fio, image.parent().context("no directory")?, seconds)?;
            let what = format!("{class}: random 4 KiB reads, of a bare loop device");
            rows.push(Row::at_least(&what, reads / bare, "ratio", LOOP_READS_AIM));
            let (what, time) = (
                format!("{class}: snapshot of 1 GiB"),
                Box::pin(self.snapshot_time()).await?,
            );
            rows.push(Row::single(&what, time.as_secs_f64(), "s", Some(1.0)));
        }
        let script = format!(
            "rm /data/file; export PGDATA=/data/pg; initdb -A trust; pg_ctl start -t 600 -o '-k /tmp'
            pgbench -iq -s 10; psql -c checkpoint; pgbench -c 4 -T {seconds}; pg_ctl stop -m immediate"
        );
        let output = self.run("pgbench", "data", &script).await?;
        let transactions =
            number_after(&output, "tps =").with_context(|| format!("pgbench printed no rate: {output}"))?;
        if let Some(before) = volume {
            let replicas = |volume: &VolumeState| volume.object["spec"]["record"]["replicas"].clone();
            ensure!(
                replicas(&self.healthy("data").await?) == replicas(&before),
                "a replica was dropped under the load"
            );
        }
        self.clean_up().await?;
        let scattered = Box::pin(self.scattered_writes(class, args)).await?;
        Ok([written / 1e6, reads, transactions, scattered])
    }

    async fn memory(&self, count: u32, rows: &mut Vec<Row>) -> anyhow::Result<()> {
        progress(&format!("attaching {count} replicated volumes to one member"));
        let mut megabytes = Vec::new();
        for number in 0..count {
            let name = format!("small-{number}");
            self.create(&claim(&name, "replicated", "32Mi")).await?;
            self.run(
                &name,
                &name,
                "dd if=/dev/urandom of=/data/file bs=1M count=8 conv=fsync",
            )
            .await?;
            self.healthy(&name).await?;
            let pids = self.testbed.ground.host("n1")?.processes_named(&[DATA_PATH, KEEPER]);
            ensure!(!pids.is_empty(), "n1 runs no data path");
            megabytes.push(pids.into_iter().map(pss_bytes).sum::<anyhow::Result<u64>>()? as f64 / 1e6);
        }
        let further = (megabytes[megabytes.len() - 1] - megabytes[0]) / f64::from(count - 1);
        rows.push(Row::single(
            "data path PSS, first volume",
            megabytes[0],
            "MB",
            Some(30.0),
        ));
        rows.push(Row::single(
            &format!("data path PSS, each further volume up to {count}"),
            further,
            "MB",
            Some(5.0),
        ));
        self.clean_up().await
    }

    async fn failovers(&mut self, trials: u32, rows: &mut Vec<Row>) -> anyhow::Result<()> {
        let script = format!(
            "touch /data/file; sync /data/file; echo STARTED
            dd if=/dev/urandom of=/data/file bs=1M count={CHANGED_MIB} conv=fsync,notrunc; echo FINISHED; sleep 1d"
        );
        let mut spec = self.programs.pod_spec(&[("main", &script)]);
        mount_claim(&mut spec, "moving", "/data");
        self.create(&claim("moving", "replicated", "1Gi")).await?;
        self.create(&stateful_set("moving", &spec)).await?;
        self.printed("moving-0", "FINISHED").await?;
        let (mut failovers, mut resyncs) = (Samples::default(), Samples::default());
        for _ in 0..trials {
            self.testbed.cluster.settled(DEADLINE).await?;
            let node = self
                .healthy("moving")
                .await?
                .attached
                .context("the volume is not attached")?;
            progress(&format!("powering off {node}"));
            let (host, failed) = (self.testbed.ground.host(&node)?.clone(), Instant::now());
            self.testbed.ground.link(&node, false)?;
            self.testbed.cluster.member_mut(&node)?.kill().await?;
            self.testbed.ground.power_off(&host)?;
            until("the pod moves", async || {
                let pod = self.api()?.get(&pod_path("moving-0")).await?.want(200)?.json()?;
                ensure!(pod["spec"]["nodeName"] != node, "{}", pod["status"]);
                Ok(())
            })
            .await?;
            self.printed("moving-0", "STARTED").await?;
            failovers.add(failed.elapsed());
            self.printed("moving-0", "FINISHED").await?;
            self.testbed.ground.power_on(&host)?;
            let returned = Instant::now();
            self.testbed.cluster.restart_all().await?;
            self.healthy("moving").await?;
            resyncs.add(returned.elapsed());
        }
        rows.push(Row::times(
            "dead host to a synced write on the other",
            &failovers,
            Some(Duration::from_secs(30)),
        ));
        rows.push(Row::times(
            &format!("member start to in sync, {CHANGED_MIB} MiB changed"),
            &resyncs,
            None,
        ));
        Ok(())
    }
}
