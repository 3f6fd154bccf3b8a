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
#[ignore = "takes minutes; `.ci/extended long` runs it"]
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

/// `engenho dev --demo` with its output in a file.
struct Demo {
    process: tokio::process::Child,
    log: std::path::PathBuf,
}

impl Demo {
    fn start(mut command: Command, dir: &Path) -> Result<Self> {
        let log = dir.join("dev.log");
        let file = std::fs::File::create(&log)?;
        command.args(["--demo", "--data-dir"]).arg(dir.join("cluster"));
        let process = command
            .stdout(file.try_clone()?)
            .stderr(file)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self { process, log })
    }

    /// Waits for the match of `pattern` with this index, and returns its group.
    async fn printed(&self, pattern: &str, index: usize) -> Result<String> {
        let regex = regex::Regex::new(pattern)?;
        eventually(pattern, DEADLINE, async || {
            let text = std::fs::read_to_string(&self.log)?;
            ensure!(!text.contains('\u{1b}'), "{text:?}");
            let found = regex.captures_iter(&text).nth(index).map(|found| found[1].to_owned());
            found.context(text)
        })
        .await
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.process.id().and_then(|id| Pid::from_raw(id as i32));
        Ok(kill_process(pid.context("dev has ended")?, signal)?)
    }

    async fn stop(&mut self) -> Result<()> {
        self.signal(Signal::INT)?;
        ensure!(tokio::time::timeout(DEADLINE, self.process.wait()).await??.success());
        Ok(())
    }
}

#[test]
fn demo_serves_its_application_across_failovers() {
    if let Some(reason) = crate::pods::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let ground = NetnsTestbed::new(1, dir.path())?;
        let netns = &ground.hosts()[0].netns;
        let mut dev = Command::from(netns.command(binary()));
        dev.arg("dev").stdin(Stdio::null());
        let mut demo = Demo::start(dev, dir.path())?;
        let get = |address: &str| {
            netns.run(|| {
                let mut stream = std::net::TcpStream::connect(address)?;
                stream.set_read_timeout(Some(DEADLINE))?;
                let request = format!("GET / HTTP/1.0\r\nHost: {address}\r\n\r\n");
                std::io::Write::write_all(&mut stream, request.as_bytes())?;
                Ok(std::io::read_to_string(stream)?)
            })
        };
        let application = demo.printed(r"http://(\S+)/\n", 0).await?;
        assert!(get(&application)?.contains("hello from pod hello-"));
        assert!(get(&demo.printed(r"http://(\S+)/#token=", 0).await?)?.contains("200 OK"));
        let kubeconfig = demo.printed(r"\n  export KUBECONFIG=(\S+)\n", 0).await?;
        let program = Kubectl::all(dir.path()).into_iter().next().context("no kubectl")?;
        for round in 0..2 {
            demo.signal(Signal::USR1)?;
            demo.printed("(killed) the leader", round).await?;
            assert!(get(&application)?.contains("hello from pod hello-"));
            // This path needs no leader.
            let mut kubectl = Command::from(netns.command(program.binary()));
            kubectl.args(["get", "--raw=/version", "--kubeconfig", &kubeconfig]);
            assert!(run(kubectl, DEADLINE).await?.ok()?.contains("engenho"));
            demo.printed("(ready) again", round).await?;
        }
        let mut status = Command::from(netns.command("sh"));
        status.args(["-c", &demo.printed(r"terminal:\n(.*)\n", 0).await?]);
        assert!(run(status, DEADLINE).await?.ok()?.contains("n3"));
        demo.stop().await?;
        demo.printed(r"Application requests: ([1-9]\d*) ok", 0).await?;
        ground.remove()
    });
}

#[test]
fn demo_without_pods_counts_the_outage_of_a_single_member_and_keeps_its_data() {
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("keys"), "k")?;
        let mut dev = Command::new(binary());
        dev.args(["dev", "--nodes", "1", "--runtime", "none"]);
        dev.stdin(std::fs::File::open(dir.path().join("keys"))?);
        let mut demo = Demo::start(dev, dir.path())?;
        demo.printed("application (cannot) run", 0).await?;
        demo.printed(r"ready again.*\n(?s:.*)API writes: [1-9]\d* ok, ([1-9]\d*) failed", 0)
            .await?;
        demo.stop().await?;
        assert!(dir.path().join("cluster/n1/member.key").exists());
        Ok(())
    });
}
