//! Pods of the RuntimeClasses `wasi` and `tlisp`. They need a binary with both features.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use engenho_content::{Digest, EMPTY_IMAGE};
use engenho_harness::eventually;
use engenho_harness::images::{ImageBuilder, TestImage};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::SOON;
use super::session::{Session, text};
use super::world::{HostKind, Parts, World, on_hosts};
use crate::attest::{Shell, assert_contains, cli, has_programs};
use crate::support::binary;

/// A module whose `_start` returns at once.
const NOTHING: &[u8] =
    b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x07\x0a\x01\x06_start\0\0\x0a\x04\x01\x02\0\x0b";

pub(crate) fn has_handlers() -> bool {
    let version = std::process::Command::new(binary())
        .args(["version", "-o", "json"])
        .output()
        .unwrap();
    let has_both =
        serde_json::from_slice::<Value>(&version.stdout).unwrap()["runtimeHandlers"] == json!(["wasi", "tlisp"]);
    if !has_both {
        eprintln!(
            "skipped: WebAssembly and Lisp pods need the features wasi and tlisp; `.ci/extended guests` builds them"
        );
    }
    has_both
}

fn pod(name: &str, class: &str, mut container: Value) -> Value {
    container["name"] = "main".into();
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"runtimeClassName": class, "restartPolicy": "Never", "containers": [container]}})
}

/// Runs a pod, and returns its exit code and termination message, and its log.
async fn outcome(session: &Session<'_>, pod: Value) -> Result<(String, String)> {
    let name = text(&pod, "/metadata/name")?.to_owned();
    session.apply(&[pod]).await?;
    let ended = eventually(&name, 4 * SOON, async || {
        let state = session.pod(&name).await?["status"]["containerStatuses"][0]["state"].clone();
        state.get("terminated").cloned().with_context(|| state.to_string())
    })
    .await?;
    Ok((
        format!(
            "{} {}",
            ended["exitCode"],
            ended["message"].as_str().unwrap_or_default()
        ),
        session.run(&format!("logs {name}")).await?.stdout,
    ))
}

async fn programs_in_config_maps(session: &Session<'_>) -> Result<()> {
    let start = |body: &str| format!(r#"(module (memory 1) (table 1 funcref) (func $f (export "_start") {body}))"#);
    let (spin, lisp_spin) = (&*start("(loop (br 0))"), "(define (f) (f)) (f)");
    let cases = [
        ("invalid.wat", &*start("(i32.add)"), "", "not valid WebAssembly"),
        (
            "imports.wat",
            r#"(module (import "env" "launch" (func)))"#,
            "",
            "env::launch",
        ),
        ("exports.wat", "(component)", "", "exports neither"),
        ("fuel.wat", spin, "fuel=100000", "the fuel limit of 100000 is exceeded"),
        (
            "clock.wat",
            spin,
            "wall-clock=200ms",
            "the wall-clock limit of 200ms is exceeded",
        ),
        (
            "memory.wat",
            &start(
                "(loop (memory.fill (i32.shl (memory.grow (i32.const 1)) (i32.const 16)) (i32.const 1) (i32.const 65536)) (br 0))",
            ),
            "",
            "the memory limit is exceeded",
        ),
        (
            "table.wat",
            &start("(loop (drop (table.grow (ref.null func) (i32.const 99999999))) (br 0))"),
            "",
            "the memory limit is exceeded",
        ),
        ("stack.wat", &start("(call $f)"), "", "call stack exhausted"),
        ("steps.tlisp", lisp_spin, "fuel=12345", "12345"),
        ("clock.tlisp", lisp_spin, "wall-clock=100ms", "the wall-clock limit"),
        ("depth.tlisp", "(define (f) (+ 1 (f))) (f)", "max-depth=77", "77"),
        ("nesting.tlisp", &"(".repeat(100_000), "", "levels deep"),
        ("syntax.tlisp", "1\n(f", "", "syntax error in line 2"),
        ("proc.tlisp", r#"(read-file "/proc/self/maps")"#, "", "No such file"),
        (
            "good.tlisp",
            "\u{feff}(println (* 6 7) (env-get \"HOSTNAME\"))\r\n",
            "",
            "",
        ),
    ];
    let data: Value = cases.iter().map(|case| (case.0, case.1)).collect();
    session
        .apply(&[json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "programs"}, "data": data})])
        .await?;
    let mut wrong = Vec::new();
    for (name, _, limit, reason) in cases {
        let container = json!({"image": EMPTY_IMAGE, "command": [format!("/p/{name}")], "volumeMounts": [{"name": "p", "mountPath": "/p"}], "resources": {"limits": {"memory": "64Mi"}}});
        let mut pod = pod(name, if name.ends_with("wat") { "wasi" } else { "tlisp" }, container);
        pod["spec"]["volumes"] = json!([{"name": "p", "configMap": {"name": "programs"}}]);
        pod["metadata"]["annotations"] = limit
            .split_once('=')
            .map(|(key, value)| (format!("engenho.io/{key}"), value))
            .into_iter()
            .collect();
        let (ended, log) = outcome(session, pod).await?;
        let is_right = if reason.is_empty() {
            ended == "0 " && log == "42 good.tlisp\n"
        } else {
            ended.starts_with("1 ") && ended.contains(reason)
        };
        wrong.extend((!is_right).then(|| format!("{name}: {ended} {log}")));
    }
    ensure!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}

/// Writes an OCI layout with a CNCF WebAssembly artifact.
fn artifact(dir: &Path, module: &[u8]) -> Result<()> {
    std::fs::create_dir_all(dir.join("blobs/sha256"))?;
    let blob = |media_type: &str, content: &[u8]| {
        std::fs::write(dir.join("blobs/sha256").join(Digest::of(content).hex()), content).unwrap();
        json!({"mediaType": media_type, "digest": Digest::of(content), "size": content.len()})
    };
    let config = json!({"architecture": "wasm", "os": "wasip1", "layerDigests": [Digest::of(module)]}).to_string();
    let manifest = json!({"schemaVersion": 2, "config": blob("application/vnd.wasm.config.v0+json", config.as_bytes()), "layers": [blob("application/wasm", module)]});
    let index = json!({"schemaVersion": 2, "manifests": [blob("application/vnd.oci.image.manifest.v1+json", manifest.to_string().as_bytes())]});
    Ok(std::fs::write(dir.join("index.json"), index.to_string())?)
}

async fn images_share_one_compilation(world: &World, shell: &Shell) -> Result<()> {
    let (session, control) = (world.session(), world.cluster.member("n1")?);
    artifact(&shell.0.join("artifact"), NOTHING)?;
    std::fs::write(shell.path("Bare.wasm"), NOTHING)?;
    std::fs::write(shell.path("page.wasm"), "<html>")?;
    assert_contains(
        &cli(control, &format!("image import {}", shell.path("page.wasm")))
            .await?
            .stderr,
        "not a WebAssembly binary",
    );
    for (name, source) in [("artifact", "artifact --tag localhost/artifact"), ("bare", "Bare.wasm")] {
        cli(control, &format!("image import {}", shell.path(source)))
            .await?
            .ok()?;
        let ended = outcome(
            &session,
            pod(name, "wasi", json!({"image": format!("localhost/{name}")})),
        )
        .await?;
        ensure!(ended.0 == "0 ", "{ended:?}");
    }
    assert_eq!(
        shell.run("find ../n[12] -path '*/compiled/*' | cut -d/ -f2").await?,
        "n2"
    );
    assert_eq!(
        session.ok("get nodes -l runtime.engenho.io/wasi=true -o name").await?,
        "node/n2\n"
    );
    assert_eq!(
        session.pod("bare").await?["spec"]["nodeSelector"],
        json!({"runtime.engenho.io/wasi": "true"})
    );
    let mut native = pod("native", "", json!({"image": "localhost/bare"}));
    native["spec"]["runtimeClassName"].take();
    assert_contains(&outcome(&session, native).await?.0, "runtimeClassName: wasi");
    Ok(())
}

/// Runs components that componentize-py builds from `tests/guests`.
async fn python_components(world: &World, shell: &Shell) -> Result<()> {
    let Some(wit) = directory("ENGENHO_WASI_WIT").filter(|_| has_programs(&["componentize-py"])) else {
        return Ok(());
    };
    let (session, sources) = (world.session(), std::env::var("CARGO_MANIFEST_DIR")? + "/tests/guests");
    for (name, world_name) in [("server", "http/proxy"), ("client", "cli/command")] {
        shell.run(&format!("cp '{sources}/{name}.py' .; componentize-py -d '{}' -w wasi:{world_name} componentize {name} -o {name}.wasm", wit.display())).await?;
        cli(
            world.cluster.member("n2")?,
            &format!("image import {}.wasm --tag localhost/{name}:1", shell.path(name)),
        )
        .await?
        .ok()?;
    }
    let spec = json!({"image": "localhost/server:1", "runtimeClassName": "wasi", "healthPath": "/", "limits": {"memory": "128Mi", "wallClock": "3s"}});
    session.apply(&[json!({"apiVersion": "caixa.engenho.io/v1alpha1", "kind": "Servico", "metadata": {"name": "python"}, "spec": spec})]).await?;
    eventually("the component is compiled", 4 * SOON, async || {
        session.ready("caixa.engenho.io/name=python", 1).await
    })
    .await?;
    let (ended, log) = outcome(
        &session,
        pod(
            "client",
            "wasi",
            json!({"image": "localhost/client:1", "args": ["python", "/a", "/spin", "/grow", "/b"]}),
        ),
    )
    .await?;
    ensure!(ended == "0 " && log == "200 /a\n500 \n500 \n200 /b\n", "{ended} {log}");
    let log = session.ok("logs deployment/python").await?;
    ensure!(
        log.contains("the wall-clock limit of 3s") && log.contains("the memory limit"),
        "{log}"
    );
    // An exec process is a guest too. It finds the port taken.
    assert_contains(
        &session.run("exec deployment/python -- /server.wasm").await?.stderr,
        "failed to listen on port 8080",
    );
    Ok(())
}

fn directory(variable: &str) -> Option<PathBuf> {
    let found = std::env::var_os(variable);
    if found.is_none() {
        eprintln!("skipped: {variable} is not set; see docs/contributing/TESTING.md");
    }
    found.map(PathBuf::from)
}

/// Runs one test of WebAssembly/wasi-testsuite, and returns its name if it fails.
async fn suite_test(world: &World, module: &Path, name: String) -> Result<Option<String>> {
    let spec: Value =
        std::fs::read(module.with_extension("json")).map_or(Ok(Value::Null), |json| serde_json::from_slice(&json))?;
    let root = spec["root"].as_str().map(|root| module.with_file_name(root));
    let image = ImageBuilder::new().tar(|tar| root.iter().try_for_each(|root| tar.append_dir_all("", root)));
    let image: TestImage = image
        .file("test.wasm", 0o644, std::fs::read(module)?)
        .entrypoint(&["/test.wasm"])
        .build();
    world
        .cluster
        .member("n2")?
        .import(&image, &format!("localhost/{name}:1"))
        .await?;
    let env: Value = spec["env"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| json!({"name": name, "value": value}))
        .collect();
    let (ended, log) = outcome(
        &world.session(),
        pod(
            &name,
            "wasi",
            json!({"image": format!("localhost/{name}:1"), "args": spec["args"], "env": env}),
        ),
    )
    .await?;
    let has_passed = ended == format!("{} ", spec["exit_code"].as_i64().unwrap_or(0))
        && spec["stdout"]
            .as_str()
            .is_none_or(|expected| log.trim_end() == expected);
    Ok(module
        .file_stem()
        .filter(|_| !has_passed)
        .map(|test| test.display().to_string())
        .inspect(|test| eprintln!("{test}: {ended} {log:.300}")))
}

async fn suite(world: &World, shell: &Shell) -> Result<()> {
    let Some(checkout) = directory("ENGENHO_WASI_TESTSUITE") else {
        return Ok(());
    };
    let found = shell
        .run(&format!(
            "find '{}' -path '*/testsuite/wasm32-wasip1/*.wasm' | sort",
            checkout.display()
        ))
        .await?;
    let (modules, mut failed) = (Vec::from_iter(found.lines().enumerate()), Vec::new());
    for batch in modules.chunks(6) {
        failed.extend(
            try_join_all(
                batch
                    .iter()
                    .map(|(at, module)| suite_test(world, Path::new(module), format!("suite-{at}"))),
            )
            .await?
            .into_iter()
            .flatten(),
        );
    }
    // Every pod has variables such as PATH, and its root directory as descriptor 3. These tests expect otherwise.
    let known = [
        "environ_get-multiple-variables",
        "environ_sizes_get-multiple-variables",
        "environ_sizes_get-no-variables",
        "sock_shutdown-invalid_fd",
    ];
    ensure!(
        modules.len() == 72 && failed == known,
        "of {} tests, these failed: {failed:?}",
        modules.len()
    );
    Ok(())
}

#[test]
fn guest_programs_run_as_pods() {
    if !has_handlers() {
        return;
    }
    on_hosts(
        &[HostKind::Serves, HostKind::IsNode],
        Some(1),
        async |world: &mut World| {
            let (mut parts, shell) = (Parts::default(), Shell::new(world.cluster.root())?);
            eventually("the classes exist", SOON, async || {
                world.session().ok("get runtimeclass wasi tlisp").await
            })
            .await?;
            parts.run("images", images_share_one_compilation(world, &shell)).await;
            parts.run("limits", programs_in_config_maps(&world.session())).await;
            parts.run("suite", suite(world, &shell)).await;
            parts.run("python", python_components(world, &shell)).await;
            parts.end()
        },
    );
}
