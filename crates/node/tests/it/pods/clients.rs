//! kubectl exec, logs, cp, port-forward, run, debug and top, through any member.

use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::eventually;
use engenho_harness::images::{PROGRAM, SERVER};

use super::SOON;
use super::namespaced::Namespaced;
use super::objects::pod;
use super::reachability::client;
use super::session::{Session, is_ready};

/// Large enough to need many frames in every protocol on the path.
const COPIED_BYTES: usize = 5 << 20;

pub(crate) async fn exec(world: &Namespaced<'_>, member: &str) -> anyhow::Result<()> {
    let session = world.through(member)?;
    client(&session).await?;
    ensure!(session.shell("client", "hostname").await? == "client\n");
    let failed = session
        .run_all(&[
            "exec",
            "client",
            "-c",
            "main",
            "--",
            "sh",
            "-c",
            "echo out; echo err >&2; exit 7",
        ])
        .await?;
    ensure!(
        (failed.code, failed.stdout.as_str()) == (Some(7), "out\n") && failed.stderr.starts_with("err\n"),
        "{failed:?}"
    );
    let missing = session.run("exec client -- /nothing").await?;
    ensure!(
        missing.code != Some(0) && missing.stderr.contains("/nothing"),
        "{missing:?}"
    );
    let lines: String = (0..20_000).map(|number| format!("line {number}\n")).collect();
    let echoed = session.with_input("exec -i client -- cat", &lines).await?;
    ensure!(echoed == lines, "{} of {} bytes came back", echoed.len(), lines.len());

    let told = session.on_terminal("exec -it client -- sh", "tty; exit 3\n").await?;
    ensure!(told.code == Some(3) && told.stdout.contains("/dev/pts/"), "{told:?}");
    Ok(())
}

pub(crate) async fn logs(world: &Namespaced<'_>, member: &str) -> anyhow::Result<()> {
    let session = world.through(member)?;
    // 20 lines a second.
    session.apply(&[pod("writer", &["logs", "2000"])]).await?;
    session.ready("app=writer", 1).await?;
    let mut following = session.watch("logs -f writer")?;
    let mut expected = 1;
    while expected <= 60 {
        let line = following.next(SOON).await?.context("the log ended")?;
        ensure!(
            line.starts_with(&format!("line {expected} ")),
            "{line:?}, want line {expected}"
        );
        expected += 1;
    }
    drop(following);
    let tail = session.ok("logs --tail=2 --timestamps writer").await?;
    ensure!(tail.lines().count() == 2 && tail.starts_with("20"), "{tail}");
    let all = session
        .ok("logs --limit-bytes=250 --tail=-1 -l app=writer --prefix")
        .await?;
    ensure!(all.starts_with("[pod/writer/main] line 1 "), "{all}");
    Ok(())
}

pub(crate) async fn cp(world: &Namespaced<'_>, member: &str) -> anyhow::Result<()> {
    let session = world.through(member)?;
    client(&session).await?;
    let folder = world.cluster.root().join(format!("cp-{member}"));
    std::fs::create_dir_all(&folder)?;
    let (sent, back) = (folder.join("sent"), folder.join("back"));
    let bytes: Vec<u8> = (0..COPIED_BYTES as u32)
        .map(|number| (number.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect();
    std::fs::write(&sent, &bytes)?;
    let remote = format!("client:/tmp/{member}");
    session.ok(&format!("cp {} {remote}", sent.display())).await?;
    session.ok(&format!("cp {remote} {}", back.display())).await?;
    ensure!(std::fs::read(&back)? == bytes, "other bytes came back");
    Ok(())
}

pub(crate) async fn port_forward(world: &Namespaced<'_>, member: &str) -> anyhow::Result<()> {
    let session = world.through(member)?;
    client(&session).await?;
    let mut forwarding = session.watch("port-forward pod/client :80 :7000")?;
    let mut questions = Vec::new();
    for way in ["http", "tcp"] {
        let line = forwarding.until("Forwarding from 127.0.0.1:", SOON).await?;
        let port = line.split([':', ' ']).nth(3).context("no port")?;
        questions.extend(vec![format!("{way}://127.0.0.1:{port}"); 10]);
    }
    for answer in world.until_answered(None, &questions).await? {
        ensure!(answer.parts()?[0] == "client", "{answer:?}");
    }
    Ok(())
}

pub(crate) async fn run_and_debug(world: &Namespaced<'_>, member: &str) -> anyhow::Result<()> {
    let session = world.through(member)?;
    // `kubectl run -i` attaches to the container.
    let line = format!("run once-{member} --image={SERVER} --restart=Never --rm -i --quiet --command -- cat");
    let told = session.with_input(&line, "through attach\n").await?;
    ensure!(told == "through attach\n", "{told:?}");

    client(&session).await?;
    let name = format!("debugger-{member}");
    let line = format!("debug client --image={SERVER} --container={name} --target=main --quiet -- ps");
    session.ok(&line).await?;
    eventually("a debugger sees the processes of its target", SOON, async || {
        let told = session.ok(&format!("logs client -c {name}")).await?;
        ensure!(told.contains(PROGRAM), "{told}");
        Ok(())
    })
    .await
}

pub(crate) async fn top(world: &Namespaced<'_>, member: &str) -> anyhow::Result<()> {
    let session = world.through(member)?;
    client(&session).await?;
    session
        .ok("top node n1")
        .await
        .context("the first to ask gets an answer")?;
    for (line, wanted) in [
        ("top nodes", "n1"),
        ("top pods", "client"),
        ("top pods --containers", "main"),
    ] {
        eventually(&format!("kubectl {line}"), SOON, async || {
            let told = session.ok(line).await?;
            let row = told
                .lines()
                .find(|row| row.split_whitespace().any(|word| word == wanted));
            let row = row.with_context(|| told.clone())?;
            ensure!(row.contains("Mi"), "{row}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Checks that a node is Ready and completes an exec within 10 s.
pub(crate) async fn ensure_healthy(session: &Session<'_>, node: &str) -> anyhow::Result<()> {
    let node = session.get(&format!("/api/v1/nodes/{node}")).await?;
    ensure!(
        is_ready(&node),
        "the node is not ready: {}",
        node["status"]["conditions"]
    );
    let answered = tokio::time::timeout(Duration::from_secs(10), session.shell("client", "true")).await;
    answered.context("exec takes more than 10 s")?.map(drop)
}
