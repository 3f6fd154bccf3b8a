//! WebAssembly benchmark: start time and idle memory of one C program, as a `wasi` pod and as a container.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use engenho_harness::images::ImageBuilder;
use engenho_harness::{ApiClient, Samples, pss_bytes};
use serde_json::json;

use super::{NAMESPACE, Testbed, median_ms, pods};
use crate::bench::api::progress;
use crate::bench::report::Row;

const PROGRAM: &str =
    "#include <stdio.h>\n#include <unistd.h>\nint main(void) { puts(\"up\"); fflush(stdout); for (;;) sleep(3600); }\n";
const PODS: usize = 20;
const IDLE_MB_MAX: f64 = 10.0;

pub(crate) async fn measure(testbed: &mut Testbed, rows: &mut Vec<Row>) -> Result<()> {
    let (dir, member, api) = (testbed.cluster.root(), testbed.member(), testbed.api()?);
    if !member.cli(&["version", "-o", "json"]).await?.ok()?.contains("\"wasi\"") {
        progress("the binary lacks the feature wasi; skipping WebAssembly");
        return Ok(());
    }
    std::fs::write(dir.join("idle.c"), PROGRAM)?;
    for (flag, out) in [("-static", "idle"), ("--target=wasm32-wasi", "idle.wasm")] {
        let built = Command::new("clang")
            .args(["-O2", flag, "-o", out, "idle.c"])
            .current_dir(dir)
            .status();
        ensure!(
            built.is_ok_and(|status| status.success()),
            "failed to build {out}: install clang, lld, wasi-libc and libclang-rt-dev-wasm32"
        );
        let image = ImageBuilder::new()
            .file(out, 0o755, std::fs::read(dir.join(out))?)
            .entrypoint(&[&format!("/{out}")]);
        member.import(&image.build(), &format!("localhost/{out}:1")).await?;
    }
    progress("starting containers and WebAssembly pods by turns");
    let mut times = [Vec::new(), Vec::new()];
    for number in 0..=PODS {
        times[0].push(start(&api, "idle", None, number).await?);
        times[1].push(start(&api, "idle.wasm", Some("wasi"), number).await?);
    }
    let first_ms = times[1][0].as_secs_f64() * 1000.0;
    let [native_ms, wasm_ms] = times.map(|times| median_ms(&Samples::from_iter(times.into_iter().skip(1))));
    rows.extend([
        Row::single("container: created to first log line, p50", native_ms, "ms", None),
        Row::single("wasm: created to first log line, uncached", first_ms, "ms", None),
        Row::single("wasm: created to first log line, p50", wasm_ms, "ms", None),
        Row::single(
            "ratio to a container: cached wasm start",
            wasm_ms / native_ms,
            "x",
            Some(1.0),
        ),
        Row::single(
            "container: largest idle PSS",
            largest_mb(testbed, "idle\n")?,
            "MB",
            None,
        ),
        Row::single(
            "wasm: largest idle PSS",
            largest_mb(testbed, "engenho-guest\n")?,
            "MB",
            Some(IDLE_MB_MAX),
        ),
    ]);
    Ok(())
}

/// A pod is reported as running before its guest is loaded, so this waits for the program's output.
async fn start(api: &ApiClient, program: &str, class: Option<&str>, number: usize) -> Result<Duration> {
    let (name, began) = (format!("{program}-{number}"), Instant::now());
    let mut pod = pods::pod(&name);
    pod["spec"]["runtimeClassName"] = json!(class);
    pod["spec"]["containers"][0]["image"] = format!("localhost/{program}:1").into();
    pods::start(api, &name, pod).await?;
    while api
        .get(&format!("/api/v1/namespaces/{NAMESPACE}/pods/{name}/log"))
        .await?
        .text()
        != "up\n"
    {
        ensure!(began.elapsed() < Duration::from_secs(60), "pod {name} printed nothing");
    }
    Ok(began.elapsed())
}

fn largest_mb(testbed: &Testbed, command: &str) -> Result<f64> {
    let is_it = |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == command);
    // Containers have their own network namespace, and are children of the host's shims.
    let children = |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let pids: String = testbed.ground.hosts()[0]
        .processes()
        .into_iter()
        .map(children)
        .collect();
    let sizes: Result<Vec<u64>> = pids
        .split_whitespace()
        .flat_map(str::parse)
        .filter(is_it)
        .map(pss_bytes)
        .collect();
    Ok(sizes?.into_iter().max().context("found no process of the program")? as f64 / 1e6)
}
