//! Development cluster benchmark: the time from `engenho dev create` to a running pod.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use engenho_harness::{ApiClient, NetnsTestbed, Samples, images, prepare, run_cli};

use super::{NAMESPACE, pods};
use crate::bench::api::progress;
use crate::bench::report::Row;

const ROUNDS: usize = 5;
const RUNNING_POD_MAX: Duration = Duration::from_secs(2);

/// Creates and deletes clusters of one member on a host of their own.
pub(crate) fn measure(binary: &Path) -> anyhow::Result<Vec<Row>> {
    progress("creating development clusters");
    let dir = tempfile::tempdir()?;
    let archive = images::make(&dir.path().join("images"))?.archive;
    let ground = NetnsTestbed::new(1, dir.path())?;
    let data_dir = dir.path().join("clusters");
    let rounds = || {
        let runtime = tokio::runtime::Runtime::new()?;
        let times = (0..ROUNDS).map(|_| runtime.block_on(round(binary, &data_dir, &archive)));
        times.collect::<anyhow::Result<Vec<_>>>()
    };
    let times = ground.hosts()[0].netns.run(rounds)?;
    ground.remove()?;
    let ready: Samples = times.iter().map(|times| times.0).collect();
    let running: Samples = times.iter().map(|times| times.1).collect();
    Ok(vec![
        Row::times("dev create, until it returns", &ready, None),
        Row::times(
            "dev create and image import, until a pod runs",
            &running,
            Some(RUNNING_POD_MAX),
        ),
    ])
}

/// Returns the times until the cluster is ready, and until its first pod runs.
async fn round(binary: &Path, data_dir: &Path, archive: &Path) -> anyhow::Result<(Duration, Duration)> {
    let (data_dir, archive) = (data_dir.to_string_lossy(), archive.to_string_lossy());
    let engenho = async |words: &[&str]| {
        run_cli(binary, &[words, &["--data-dir", &*data_dir]].concat())
            .await?
            .ok()
    };
    let began = Instant::now();
    let created = engenho(&["dev", "create", "--runtime", "embedded", "-o", "json"]).await?;
    let ready = began.elapsed();
    let first_pod = async {
        let created: serde_json::Value = serde_json::from_str(&created)?;
        let api = ApiClient::from_kubeconfig(Path::new(created["kubeconfig"].as_str().context("no kubeconfig")?))?;
        engenho(&["image", "import", &archive, "--dev", "dev"]).await?;
        prepare(&api, NAMESPACE).await?;
        pods::start(&api, "first", pods::pod("first")).await?;
        anyhow::Ok(began.elapsed())
    };
    let running = first_pod.await;
    engenho(&["dev", "delete"]).await?;
    Ok((ready, running?))
}
