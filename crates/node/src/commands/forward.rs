//! `engenho forward`: a local TCP forwarder to a healthy member's API. TLS stays between the client and the member.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use engenho_admin::Target;
use engenho_cli::kubeconfig::client;
use engenho_cli::kubeconfig_file::Document;
use engenho_client::KubeContext;
use engenho_http::Client;
use foundation::task;
use futures_util::future::select_ok;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Invocation, Profile, Run, Scope, block_on};
use crate::output::{CommandError, print};

const FILE_BYTES_MAX: u64 = 16 << 20;
/// Interval and timeout of the check of the current member. Two failures in a row replace it.
const CHECK: Duration = Duration::from_secs(1);
/// Checks between two updates of the list of members.
const CHECKS_PER_UPDATE: u32 = 30;
/// Time for which a new connection waits for a healthy member.
const CONNECT_DEADLINE: Duration = Duration::from_secs(10);
/// The replicas' addresses.
const ENDPOINTS: &str = "apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";

/// Forward local connections to a healthy member, so that kubectl survives the loss of any one
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho kubeconfig --forwarded --out admin.kubeconfig    (on a member)\n  \
    engenho forward --kubeconfig admin.kubeconfig            (where kubectl runs)\n\n\
    Use it on networks where --api-vip cannot work. It needs no root, and runs until it is stopped.")]
pub struct ForwardArgs {}

impl Run for ForwardArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Kubeconfig)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(forward(&cx.target))
    }
}

fn address(server: &str) -> Option<SocketAddr> {
    server.strip_prefix("https://")?.trim_end_matches('/').parse().ok()
}

/// Returns the local address, the members, and a client with the context's credentials.
fn read(path: &Path, context: Option<&str>) -> Result<(SocketAddr, Vec<SocketAddr>, Client)> {
    let yaml = foundation::input::read(path, FILE_BYTES_MAX)?;
    let document = Document::parse(&yaml)?;
    let access = document.access(context)?;
    let local = address(&access.server).filter(|local| local.ip().is_loopback());
    let members: Vec<SocketAddr> = document
        .member_servers(&access.cluster)
        .into_iter()
        .filter_map(address)
        .collect();
    let local = local
        .filter(|_| !members.is_empty())
        .with_context(|| format!("the context {} is not a forwarded one", access.context))?;
    Ok((local, members, client(&access)?))
}

/// Runs the command until the process is stopped.
async fn forward(target: &Target) -> Result<(), CommandError> {
    let KubeContext { path, name } = match target {
        Target::Cluster(context) => context.clone(),
        Target::Member(_) => engenho_cli::kubeconfig::default_context(None)?,
    };
    let (local, members, client) = read(&path, name.as_deref()).map_err(|error| {
        let message = format!("failed to use {}: {error:#}", path.display());
        CommandError::failed(
            message,
            "write the file on a member with `engenho kubeconfig --forwarded`",
        )
    })?;
    let listener = TcpListener::bind(local).await.map_err(|error| {
        let hint = "stop the program that uses the port, or choose another with `engenho kubeconfig --forwarded 127.0.0.1:PORT`";
        CommandError::failed(format!("failed to listen on {local}: {error}"), hint)
    })?;
    print(&format!("listening on {local}"))?;
    let current = watch::Sender::new(None);
    let accept = async {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    drop(task::isolated("forwarder connection", relay(stream, current.subscribe())).spawn())
                }
                Err(_) => sleep(CHECK / 10).await,
            }
        }
    };
    tokio::select! {
        failed = follow_members(&client, members, &current) => failed,
        never = accept => never,
    }
}

/// Returns the member if it is ready. Any refusal of the credentials also shows that it serves.
async fn check(client: &Client, member: SocketAddr) -> Result<SocketAddr> {
    let status = client.get(format!("https://{member}/readyz")).send().await?.status();
    ensure!(!status.is_server_error(), "{member} is not ready");
    Ok(member)
}

/// Keeps `current` at a healthy member, and learns of new members.
async fn follow_members(
    client: &Client,
    seeds: Vec<SocketAddr>,
    current: &watch::Sender<Option<SocketAddr>>,
) -> Result<(), CommandError> {
    let (mut members, mut checks) = (seeds.clone(), 0);
    loop {
        let known = *current.borrow();
        if let Some(member) = known
            && (check(client, member).await.is_ok() || check(client, member).await.is_ok())
        {
            if checks % CHECKS_PER_UPDATE == 0
                && let Ok(replicas) = replicas(client, member).await
            {
                members = seeds
                    .iter()
                    .copied()
                    .chain(replicas.into_iter().filter(|replica| !seeds.contains(replica)))
                    .collect();
            }
            checks = checks.wrapping_add(1);
        } else {
            // Without a ready member the last one stays, because it may still serve reads.
            match select_ok(members.iter().map(|member| Box::pin(check(client, *member)))).await {
                Ok((member, _)) if Some(member) != known => {
                    current.send_replace(Some(member));
                    print(&format!("forwarding to {member}"))?;
                }
                Err(error) if std::mem::replace(&mut checks, 1) != 1 => {
                    eprintln!("no member is ready; retrying: {error:#}")
                }
                _ => {}
            }
        }
        sleep(CHECK / 2).await;
    }
}

async fn replicas(client: &Client, member: SocketAddr) -> Result<Vec<SocketAddr>> {
    let slice: Value = client
        .get(format!("https://{member}/{ENDPOINTS}"))
        .send()
        .await?
        .error_for_status()?
        .json()
        .await?;
    let port = u16::try_from(slice["ports"][0]["port"].as_u64().context("the slice has no port")?)?;
    let endpoints = slice["endpoints"].as_array().into_iter().flatten();
    let address = |endpoint: &Value| Some(SocketAddr::new(endpoint["addresses"][0].as_str()?.parse().ok()?, port));
    Ok(endpoints.filter_map(address).collect())
}

/// Forwards one connection. It is closed when its member is replaced, so that the client reconnects.
async fn relay(client: TcpStream, mut current: watch::Receiver<Option<SocketAddr>>) {
    let connecting = async {
        loop {
            let member = *current.borrow_and_update();
            let connected = async { TcpStream::connect(member?).await.ok() };
            tokio::select! {
                Some(stream) = connected => return stream,
                _ = current.changed() => {}
                () = sleep(CHECK) => {}
            }
        }
    };
    let Ok(member) = timeout(CONNECT_DEADLINE, connecting).await else {
        return;
    };
    let _ = client.set_nodelay(true).and(member.set_nodelay(true));
    tokio::select! {
        () = engenho_apiserver::outbound::relay::relay(client, member) => {}
        _ = current.changed() => {}
    }
}
