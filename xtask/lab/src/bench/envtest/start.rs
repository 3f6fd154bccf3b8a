//! Start of a control plane with envtest's steps and flags, timed until `/healthz` succeeds.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use engenho_harness::etcd::free_address;
use engenho_harness::{Access, ApiClient, Samples, cpu_time, status_bytes};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::{Assets, START_LIMIT};
use crate::bench::report::Row;

/// Target of upstream's median start divided by engenho's, as envtest sees them.
const SPEEDUP_MIN: f64 = 20.0;
/// envtest's interval between health checks. The first check fails, so two programs take at least twice this.
const ENVTEST_POLL: Duration = Duration::from_millis(100);
/// An interval that shows when the programs are ready.
const FAST_POLL: Duration = Duration::from_millis(5);

/// The cost of one start, for both programs together.
struct Start {
    elapsed: Duration,
    cpu: Duration,
    peak_rss_bytes: u64,
}

/// Starts each side `rounds` times at each interval, by turns, so that both meet the same load.
pub(crate) async fn compare(engenho: &Assets, upstream: &Assets, rounds: u8, out: &Path) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for poll in [ENVTEST_POLL, FAST_POLL] {
        let mut sides = [(engenho, Vec::new()), (upstream, Vec::new())];
        for _ in 0..rounds {
            for (assets, starts) in &mut sides {
                let log = out.join(format!("start-{}.log", assets.name));
                let start = start(assets, poll, &log).await;
                starts.push(start.with_context(|| format!("failed to start {}; see {}", assets.name, log.display()))?);
            }
        }
        let what = format!("start, polled every {} ms", poll.as_millis());
        let mut medians = Vec::new();
        for (assets, starts) in &sides {
            let name = assets.name;
            let elapsed: Samples = starts.iter().map(|start| start.elapsed).collect();
            medians.push(elapsed.percentile(50).context("no start was timed")?);
            rows.push(Row::times(&format!("{what}, {name}"), &elapsed, None));
            // Frequent health checks would add to both figures.
            if poll == ENVTEST_POLL {
                let cpu: Samples = starts.iter().map(|start| start.cpu).collect();
                rows.push(Row::times(&format!("start, {name}: CPU"), &cpu, None));
                let bytes = starts
                    .iter()
                    .map(|start| start.peak_rss_bytes)
                    .max()
                    .unwrap_or_default();
                let mib = bytes as f64 / f64::from(1 << 20);
                rows.push(Row::single(&format!("start, {name}: peak RSS"), mib, "MiB", None));
            }
        }
        let (what, speedup) = (
            format!("{what}, upstream / engenho"),
            medians[1].div_duration_f64(medians[0]),
        );
        rows.push(match poll == ENVTEST_POLL {
            true => Row::at_least(&what, speedup, "x", SPEEDUP_MIN),
            false => Row::single(&what, speedup, "x", None),
        });
    }
    Ok(rows)
}

async fn start(assets: &Assets, poll: Duration, log: &Path) -> anyhow::Result<Start> {
    let dir = tempfile::tempdir()?;
    let log = File::create(log)?;
    let [api, client, peer] = std::array::from_fn(|_| free_address());
    let anonymous = write_certificates(dir.path(), &api)?;
    let port = api.rsplit(':').next().unwrap_or_default();
    let root = dir.path();
    fs::create_dir(root.join("etcd"))?;
    let command = |name: &str| {
        let mut command = Command::new(assets.dir.join(name));
        command
            .env_clear()
            .current_dir(root)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    };
    let spawn = |name: &str, flags: String| -> anyhow::Result<Child> {
        let mut command = command(name);
        command.args(flags.split_whitespace());
        Ok(command.stdout(log.try_clone()?).stderr(log.try_clone()?).spawn()?)
    };
    // envtest reads each program's help to find its optional flags.
    let help = async |name: &str| -> anyhow::Result<String> {
        let mut command = command(name);
        command.arg("--help");
        let output = engenho_harness::run(command, START_LIMIT).await?;
        Ok(output.stdout + &output.stderr)
    };

    let began = Instant::now();
    let no_fsync = match help("etcd").await?.contains("--unsafe-no-fsync") {
        true => "--unsafe-no-fsync=true",
        false => "",
    };
    let flags = format!(
        "--data-dir=etcd --listen-client-urls=http://{client} --advertise-client-urls=http://{client} \
         --listen-peer-urls=http://{peer} {no_fsync}"
    );
    let mut etcd = spawn("etcd", flags)?;
    until_healthy(&mut etcd, poll, async || etcd_health(&client).await)
        .await
        .context("etcd")?;
    help("kube-apiserver").await?;
    let flags = format!(
        "--cert-dir=. --client-ca-file=client-ca.crt --bind-address=127.0.0.1 --secure-port={port} \
         --etcd-servers=http://{client} --service-account-issuer=https://{api}/ --service-account-key-file=sa.crt \
         --service-account-signing-key-file=sa.key --authorization-mode=RBAC --allow-privileged=true \
         --service-cluster-ip-range=10.0.0.0/24 --disable-admission-plugins=ServiceAccount"
    );
    let mut server = spawn("kube-apiserver", flags)?;
    let healthz = async || anonymous.get("/healthz").await?.want(200).map(drop);
    until_healthy(&mut server, poll, healthz)
        .await
        .context("kube-apiserver")?;

    let mut start = Start {
        elapsed: began.elapsed(),
        cpu: Duration::ZERO,
        peak_rss_bytes: 0,
    };
    for process in [&server, &etcd] {
        let pid = process.id().context("a program exited")?;
        start.cpu += cpu_time(pid)?;
        start.peak_rss_bytes += status_bytes(pid, "status", "VmHWM:")?;
    }
    server.kill().await?;
    etcd.kill().await?;
    Ok(start)
}

async fn until_healthy(
    process: &mut Child,
    poll: Duration,
    check: impl AsyncFn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let polling = async {
        while check().await.is_err() {
            tokio::time::sleep(poll).await;
        }
    };
    tokio::select! {
        done = tokio::time::timeout(START_LIMIT, polling) => done.context("it did not become healthy"),
        status = process.wait() => bail!("it ended with {}", status?),
    }
}

async fn etcd_health(address: &str) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET /health HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;
    ensure!(&status == b"HTTP/1.1 200", "etcd is not healthy");
    Ok(())
}

/// Writes the files that envtest generates. Returns an anonymous client that trusts the serving certificate.
fn write_certificates(dir: &Path, address: &str) -> anyhow::Result<ApiClient> {
    let mut serving = String::new();
    for name in ["client-ca", "sa", "apiserver"] {
        let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        fs::write(dir.join(name).with_extension("key"), pair.signing_key.serialize_pem())?;
        fs::write(dir.join(name).with_extension("crt"), pair.cert.pem())?;
        if name == "apiserver" {
            serving = BASE64_STANDARD.encode(pair.cert.pem());
        }
    }
    let cluster = json!({"server": format!("https://{address}"), "certificate-authority-data": serving});
    let kubeconfig = dir.join("kubeconfig");
    fs::write(&kubeconfig, json!({"clusters": [{"cluster": cluster}]}).to_string())?;
    ApiClient::with_access(&kubeconfig, Access::Anonymous)
}
