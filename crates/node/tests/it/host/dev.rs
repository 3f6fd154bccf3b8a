//! `engenho dev` with pods, in an isolated test host.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_harness::{Kubectl, NetNamespace, NetnsTestbed, eventually, run, run_cli};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::Command;

use crate::support::{binary, side_by_side};

const DEADLINE: Duration = Duration::from_secs(180);

/// Returns the names of a host's interfaces and nftables tables.
async fn network_of(space: &NetNamespace) -> Result<String> {
    let mut command = Command::from(space.command("sh"));
    command.args(["-c", "ip -br link | cut -d' ' -f1; nft list tables"]);
    run(command, DEADLINE).await?.ok()
}

/// Returns the metric names in the shipped alert rules and dashboard.
fn monitored(repository: &Path) -> Result<BTreeSet<String>> {
    let read = |name: &str| std::fs::read_to_string(repository.join("packaging/monitoring").join(name));
    let text = read("alerts.yaml")? + &read("dashboard.json")?;
    let names = regex::Regex::new("(engenho|process)_[a-z_]+")?;
    Ok(names.find_iter(&text).map(|name| name.as_str().to_owned()).collect())
}

#[test]
fn dev_runs_the_examples_and_removes_everything() {
    if let Some(reason) = crate::pods::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let (dir, repository) = (
            tempfile::tempdir()?,
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."),
        );
        let ground = NetnsTestbed::new(1, dir.path())?;
        let (host, image) = (&ground.hosts()[0], dir.path().join("hello.tar"));
        let mut build = Command::new(repository.join("examples/build-image.sh"));
        build.arg(&image);
        run(build, DEADLINE).await?.ok()?;
        host.netns
            .run(|| Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", "0")?))?;
        let before = network_of(&host.netns).await?;

        let (cluster, log) = (dir.path().join("cluster"), dir.path().join("dev.log"));
        let mut dev = Command::from(host.netns.command(binary()));
        dev.args(["dev", "--nodes", "2", "--dir"])
            .arg(&cluster)
            .stdin(Stdio::null());
        let mut dev = dev.stdout(std::fs::File::create(&log)?).kill_on_drop(true).spawn()?;
        eventually("both members are ready", DEADLINE, async || {
            let text = std::fs::read_to_string(&log)?;
            ensure!(text.matches("ready in").count() == 2, "{text}");
            Ok(())
        })
        .await?;
        let first = cluster.join("n1");
        run_cli(
            binary(),
            &[
                "image",
                "import",
                &image.to_string_lossy(),
                "--data-dir",
                &first.to_string_lossy(),
            ],
        )
        .await?
        .ok()?;
        let program = Kubectl::all(dir.path()).into_iter().next().context("no kubectl")?;
        let kubectl = async |line: &str| {
            let mut command = Command::from(host.netns.command(program.binary()));
            command.args(line.split(' ')).current_dir(&repository);
            command
                .env("KUBECONFIG", cluster.join("n2/admin.kubeconfig"))
                .env("HOME", dir.path());
            run(command, DEADLINE).await?.ok()
        };
        let until_output = async |line: &str, wanted: &str| {
            let has_it = async || {
                kubectl(line)
                    .await
                    .and_then(|text| text.contains(wanted).then_some(()).context(text))
            };
            let Err(error) = eventually(line, DEADLINE, has_it).await else {
                return Ok(());
            };
            let state = kubectl("get nodes,pods,endpointslices,events -o wide").await?;
            bail!("{error:#}\n{state}")
        };
        kubectl("--server https://127.0.0.1:16443 apply -f examples").await?;
        until_output("logs job/client", "hello from web-").await?;
        until_output("exec counter-0 -- /hello 127.0.0.1:8080", "visit 1").await?;
        // No threshold depends on the size of the host's disk.
        let configz = async || kubectl("get --raw /api/v1/nodes/n2/proxy/configz").await;
        let config: Value = serde_json::from_str(&eventually("the kubelet answers", DEADLINE, configz).await?)?;
        let config = &config["kubeletconfig"];
        let hard = config["evictionHard"].to_string();
        assert!(hard.contains("nodefs.available") && !hard.contains('%'), "{hard}");
        assert_eq!(config["imageGCHighThresholdPercent"], 100);
        let volumes =
            ["n1", "n2"].map(|name| std::fs::read_dir(cluster.join(name).join("volumes")).map_or(0, Iterator::count));
        assert_eq!(volumes.iter().sum::<usize>(), 1);

        // Egress is masqueraded: the server outside the host has no route to the members.
        let outside = ground
            .outside()
            .run(|| Ok(std::net::TcpListener::bind((ground.outside_address(), 0))?))?;
        let line = format!("exec counter-0 -- /hello {}", outside.local_addr()?);
        outside.set_nonblocking(true)?;
        let outside = tokio::net::TcpListener::from_std(outside)?;
        let accept = async { anyhow::Ok(tokio::time::timeout(DEADLINE, outside.accept()).await??.1.ip()) };
        let (from, _) = tokio::join!(accept, kubectl(&line));
        assert_eq!(from?, host.address);

        let metrics = host.netns.run(|| {
            let mut stream = std::net::TcpStream::connect("127.0.0.1:16445")?;
            stream.set_read_timeout(Some(DEADLINE))?;
            std::io::Write::write_all(&mut stream, b"GET /metrics HTTP/1.0\r\n\r\n")?;
            Ok(std::io::read_to_string(stream)?)
        })?;
        let reference = std::fs::read_to_string(repository.join("docs/reference/metrics.md"))?;
        for name in monitored(&repository)? {
            match name.starts_with("engenho_volume_") {
                // These exist only on a node with backups or sized volumes.
                true => assert!(reference.contains(&format!("`{name}`")), "{name}"),
                false => assert_eq!(metrics.matches(&format!("# TYPE {name} ")).count(), 1, "{name}"),
            }
        }

        let container = kubectl("get pod counter-0 -o jsonpath={.metadata.uid}").await?;
        let is_in_cgroup = |process: procfs::process::Process| {
            std::fs::read_to_string(format!("/proc/{}/cgroup", process.pid))
                .is_ok_and(|groups| groups.contains(&container))
        };
        let runs = || procfs::process::all_processes().map(|all| all.flatten().any(is_in_cgroup));
        assert!(runs()?);
        kill_process(
            dev.id()
                .and_then(|id| Pid::from_raw(id as i32))
                .context("dev has ended")?,
            Signal::INT,
        )?;
        assert!(tokio::time::timeout(DEADLINE, dev.wait()).await??.success());
        assert!(!runs()?);
        assert_eq!(network_of(&host.netns).await?, before);
        ground.remove()
    });
}
