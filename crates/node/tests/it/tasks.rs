//! Failure policies of the real binary's tasks, on a member without pods. `pods::tasks` covers the other tasks.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use engenho_harness::{Cluster, MemberProcess, eventually, free_port};
use foundation::task::FAIL_TASK_VARIABLE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{HANG, READY, binary, create, side_by_side, value};

/// Kills the member if it runs, and starts it with an empty log. `failing` names a task that panics when it starts.
pub(crate) async fn restart(member: &mut MemberProcess, failing: Option<&str>) -> Result<()> {
    if member.is_running() {
        member.kill().await?;
    }
    std::fs::write(member.log(), "")?;
    member.environment.retain(|(name, _)| name != FAIL_TASK_VARIABLE);
    if let Some(task) = failing {
        member
            .environment
            .push((FAIL_TASK_VARIABLE.to_owned(), task.to_owned()));
    }
    member.up()
}

/// Returns the member's log since its last [`restart`].
pub(crate) fn log(member: &MemberProcess) -> Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(member.log())?).into_owned())
}

pub(crate) fn require_logged(member: &MemberProcess, text: &str) -> Result<()> {
    ensure!(
        log(member)?.contains(text),
        "no `{text}` in the log:\n{}",
        member.log_tail(20)
    );
    Ok(())
}

/// Makes a critical task panic. The process must exit with an error code, and name the task.
pub(crate) async fn require_exit(member: &mut MemberProcess, task: &str) -> Result<()> {
    restart(member, Some(task)).await?;
    let status = member.exit(READY).await?;
    ensure!(
        status.code().is_some_and(|code| code != 0),
        "{status}:\n{}",
        member.log_tail(20)
    );
    require_logged(member, &format!("task panicked task=\"{task}\""))
}

/// Makes a restarting task panic once. It must start again, and the member must become ready.
pub(crate) async fn require_restart(member: &mut MemberProcess, task: &str) -> Result<()> {
    restart(member, Some(task)).await?;
    member.ready(READY).await?;
    let restarted = format!("restarting task task=\"{task}\"");
    eventually("the task restarts", HANG, async || require_logged(member, &restarted)).await
}

async fn scrape(address: SocketAddr) -> Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await?;
    tokio::time::timeout(HANG, stream.read_to_string(&mut response)).await??;
    Ok(response)
}

#[test]
fn restarting_task_works_again_and_its_panic_is_counted() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let member = &mut cluster.members[0];
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into())));
        member.flags.push(format!("--metrics={address}"));
        require_restart(member, "metrics listener").await?;
        let metrics = eventually("the listener responds", HANG, async || scrape(address).await).await?;
        let panics = Vec::from_iter(
            metrics
                .lines()
                .filter(|line| line.starts_with("engenho_task_panics_total")),
        );
        ensure!(
            panics == [r#"engenho_task_panics_total{task="metrics listener"} 1"#],
            "{panics:?}"
        );
        cluster.finish().await
    });
}

#[test]
fn critical_task_ends_the_process_at_each_stage_of_startup() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let member = &mut cluster.members[0];
        create(&member.api()?, "kept").await?;
        // Before the member exists, inside consensus, among the components, and after readiness.
        for task in ["signal handler", "revoada-log", "role", "API listener", "readiness"] {
            require_exit(member, task).await.context(task)?;
        }
        restart(member, None).await?;
        member.ready(READY).await?;
        ensure!(value(&member.api()?, "kept").await? == "kept");
        cluster.finish().await
    });
}
