//! `engenho dev add` and `engenho dev remove`: the commands, and the supervisor's part of them.
//!
//! The supervisor owns the processes and the namespaces, and also writes the record. A change that it has begun is
//! therefore completed if the command is interrupted.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use engenho_admin::Client;
use engenho_admin::api::GetStatus;
use engenho_cli::output::{CommandError, Output, OutputFlag, print, print_json};
use engenho_host::identity::has_been_member;
use foundation::unix_socket::{self, ShortPath};
use foundation::{Wait, input};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};

use super::super::cluster::{DevCluster, STATUS_DEADLINE};
use super::super::cluster_dir::{self, MEMBERS_MAX, member_name};
use super::super::ports::{PortClaims, Ports};
use super::super::process::{ChildMember, SpawnOptions};
use super::super::{Binary, STARTING_PERIOD, cleanup};
use super::store::Named;
use super::supervisor::{REPORT_MARGIN, Report};
use super::{state, to_json};

/// The supervisor's socket, in the cluster's directory.
const SOCKET: &str = "dev.sock";

/// The one line that a command sends to the supervisor, which answers with a [`Report`].
#[derive(Serialize, Deserialize)]
enum Change {
    Add { number: u8, timeout_s: u64 },
    Remove { number: u8 },
}

/// Adds a member to a locked cluster, and waits until its Node is ready.
pub(super) async fn add(cluster: &Named, timeout_s: u64, output: &OutputFlag) -> Result<(), CommandError> {
    let mut record = cluster.record()?;
    let used = record.settings.members();
    let number = (1..=MEMBERS_MAX).find(|number| !used.contains(number)).ok_or_else(|| {
        CommandError::failed(
            format!("a development cluster has at most {MEMBERS_MAX} members"),
            "create another cluster, with --fake-nodes for more Nodes",
        )
    })?;
    let name = member_name(number);
    let wait = Wait::new(format!("member {name}"), Duration::from_secs(timeout_s)).every(STARTING_PERIOD);
    let supervisor = connect(cluster).await?;
    request(supervisor, &Change::Add { number, timeout_s }, timeout_s).await?;
    // The other members may be down on purpose.
    record.settings.set_members(&[number].into());
    let check = async || {
        let checked = state::check(cluster, &record).await;
        checked.map_err(|error| format!("{error:#}"))
    };
    let waited = wait.until(check).await;
    waited.map_err(|error| CommandError::failed(error.to_string(), ""))?;
    report(cluster, &name, "added", "to", output).await
}

/// Makes a member of a locked cluster leave, by default the last one, and deletes its data.
pub(super) async fn remove(
    cluster: &Named,
    wanted: Option<&str>,
    force: bool,
    output: &OutputFlag,
    binary: &dyn Binary,
) -> Result<(), CommandError> {
    let members = cluster.record()?.settings.members();
    let is_wanted = |number: &u8| wanted.is_none_or(|name| name == member_name(*number));
    let number = members.iter().copied().rfind(is_wanted);
    let number = number.ok_or_else(|| cluster.no_member(wanted.unwrap_or_default(), &members))?;
    let name = member_name(number);
    if members.len() == 1 {
        return Err(CommandError::failed(
            format!("{name} is the only member of the cluster {}", cluster.name),
            format!("run `engenho dev delete {}` to delete the cluster", cluster.name),
        ));
    }
    // A member that has left could not be released without the supervisor.
    drop(connect(cluster).await?);
    let others = members.iter().filter(|other| **other != number);
    let others = Vec::from_iter(others.map(|other| member_name(*other)));
    if is_admitted(cluster, &name, &others).await? {
        let data_dir = cluster.dir.join(&name);
        if !engenho_admin::is_answered(&data_dir) {
            return Err(CommandError::failed(
                format!("member {name} is not running, so it cannot leave"),
                format!("run `engenho dev start {}` first", cluster.name),
            ));
        }
        binary.leave(&data_dir, force, output.output).await?;
    }
    request(connect(cluster).await?, &Change::Remove { number }, 0).await?;
    report(cluster, &name, "removed", "from", output).await
}

/// Asks the other members whether a member still belongs to the cluster.
async fn is_admitted(cluster: &Named, name: &str, others: &[String]) -> Result<bool, CommandError> {
    for other in others {
        let client = Client::new(&cluster.dir.join(other));
        if let Ok(Ok(status)) = tokio::time::timeout(STATUS_DEADLINE, client.call(&GetStatus)).await
            && status.cluster.quorum
        {
            return Ok(status.cluster.members.iter().any(|member| member.name == name));
        }
    }
    Err(CommandError::failed(
        format!("no member besides {name} has a quorum"),
        format!("run `engenho dev start {}` first", cluster.name),
    ))
}

async fn report(
    cluster: &Named,
    member: &str,
    verb: &str,
    link: &str,
    output: &OutputFlag,
) -> Result<(), CommandError> {
    if output.output != Output::Json {
        return print(&format!("{verb} {member} {link} the cluster {}", cluster.name));
    }
    let mut value = to_json(state::describe(cluster, false).await)?;
    value["member"] = member.into();
    print_json(&value)
}

async fn connect(cluster: &Named) -> Result<UnixStream, CommandError> {
    let name = &cluster.name;
    if cluster_dir::supervisor(&cluster.dir).is_none() {
        return Err(cluster.not_running());
    }
    let connected = async { UnixStream::connect(ShortPath::new(&cluster.dir, SOCKET)?.path()).await };
    connected.await.map_err(|error| {
        CommandError::failed(
            format!("failed to reach the supervisor of the cluster {name}: {error}"),
            format!("run `engenho dev stop {name}`, and then `engenho dev start {name}`"),
        )
    })
}

async fn request(mut supervisor: UnixStream, change: &Change, timeout_s: u64) -> Result<(), CommandError> {
    let exchange = async {
        write_line(&mut supervisor, change).await?;
        anyhow::Ok(serde_json::from_str::<Report>(&read_line(&mut supervisor).await?)?)
    };
    let deadline = Duration::from_secs(timeout_s) + REPORT_MARGIN;
    match tokio::time::timeout(deadline, exchange).await {
        Ok(Ok(report)) => report.into_result().map(drop),
        _ => Err(CommandError::failed("the supervisor did not answer", "")),
    }
}

async fn write_line(stream: &mut UnixStream, message: &impl Serialize) -> anyhow::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    Ok(stream.write_all(line.as_bytes()).await?)
}

async fn read_line(stream: &mut UnixStream) -> anyhow::Result<String> {
    let mut line = String::new();
    BufReader::new(stream.take(input::MIB)).read_line(&mut line).await?;
    Ok(line)
}

/// The supervisor's end of the commands.
pub(super) struct Scaler {
    listener: UnixListener,
    claims: PortClaims,
    /// The ports of removed members, which are still claimed.
    spare: Vec<Ports>,
}

impl Scaler {
    pub(super) async fn listen(dir: &Path, claims: PortClaims) -> anyhow::Result<Self> {
        let bound = unix_socket::bind(dir, SOCKET).await;
        let (listener, _) = bound.with_context(|| format!("failed to listen in {}", dir.display()))?;
        Ok(Self {
            listener,
            claims,
            spare: Vec::new(),
        })
    }

    /// Carries out the change of a command, if one connects within `period`.
    pub(super) async fn serve(
        &mut self,
        period: Duration,
        named: &Named,
        cluster: &mut DevCluster,
        spawn: &SpawnOptions,
    ) {
        let mut command = match tokio::time::timeout(period, self.listener.accept()).await {
            Ok(Ok((command, _))) => command,
            // Out of file descriptors.
            Ok(Err(_)) => return tokio::time::sleep(period).await,
            Err(_) => return,
        };
        let line = tokio::time::timeout(STATUS_DEADLINE, read_line(&mut command)).await;
        let result = match line.ok().and_then(|line| serde_json::from_str(&line.ok()?).ok()) {
            Some(Change::Add { number, timeout_s }) => self.add(named, cluster, spawn, number, timeout_s).await,
            Some(Change::Remove { number }) => self.release(named, cluster, number).await,
            None => return,
        };
        let report = match &result {
            Ok(()) => Report::Ready { notes: Vec::new() },
            Err(error) => {
                cluster.screen.print_event(&error.message);
                Report::of(error)
            }
        };
        // The command may be gone.
        let _ = write_line(&mut command, &report).await;
    }

    async fn add(
        &mut self,
        named: &Named,
        cluster: &mut DevCluster,
        spawn: &SpawnOptions,
        number: u8,
        timeout_s: u64,
    ) -> Result<(), CommandError> {
        let settings = named.record()?.settings;
        if settings.members().contains(&number) {
            return Err(CommandError::failed(
                "an interrupted command has just added a member",
                "see `engenho dev list`, and run the command again for another one",
            ));
        }
        if !cluster.last.as_ref().is_some_and(|status| status.cluster.quorum) {
            return Err(CommandError::failed(
                format!("the cluster {} has no quorum", named.name),
                format!("run `engenho dev start {}` first", named.name),
            ));
        }
        if self.spare.is_empty() {
            self.spare = self.claims.members(1, settings.base_port)?;
        }
        let member = ChildMember::new(&cluster.dir, number, self.spare[0]);
        // An interrupted removal can leave the directory of a member that has left.
        cleanup::remove_dir(&member.dir)?;
        let data_dir = member.dir.clone();
        named.set_member(number, true)?;
        self.spare.remove(0);
        let started = cluster.add(member, spawn, Duration::from_secs(timeout_s)).await;
        if started.is_err() && !has_been_member(&data_dir) {
            self.release(named, cluster, number).await?;
        }
        started
    }

    /// Ends a member that is not in the cluster, and removes its pods, its namespaces and its directory.
    async fn release(&mut self, named: &Named, cluster: &mut DevCluster, number: u8) -> Result<(), CommandError> {
        self.spare.extend(cluster.remove(number).await);
        let data_dir = named.dir.join(member_name(number));
        cleanup::sweep_member(&data_dir, cluster.host.is_some()).await?;
        named.set_member(number, false)?;
        Ok(cleanup::remove_dir(&data_dir)?)
    }
}
