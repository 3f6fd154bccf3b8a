//! Startup of the cluster DNS server on this node, and of the stand-in process that serves DNS while engenho is not
//! running.

use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_client::Client;
use engenho_dns::{Dns, DnsSetup, StandIn};
use engenho_member::settings::DEFAULT_DOMAIN;
use foundation::helper::Starts;
use foundation::task;
use tokio::process::Command;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::node_settings;

/// The hidden subcommand of the stand-in.
pub const STAND_IN: &str = StandIn::HELPER.subcommand;
/// Port of the DNS server. nftables redirects port 53 to it, so that the host can run its own resolver on `0.0.0.0:53`.
pub const PORT: u16 = 10_253;
/// Interval between attempts to replace a stand-in that has exited.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// The task that keeps a stand-in waiting. At the stop it returns the stand-in, which takes over once it is dropped.
pub(super) type StandInTask = JoinHandle<StandIn>;

fn options(dir: &Path, address: IpAddr, domain: &str, client: Option<Client>, stop: CancellationToken) -> DnsSetup {
    let mut setup = DnsSetup::new(domain, vec![(address, PORT).into()], stop);
    setup.client = client;
    setup.memory = Some(StandIn::memory(dir));
    setup.resolv_conf = node_settings::RESOLV_CONF.into();
    setup
}

/// Stops the previous stand-in, starts the DNS server, and spawns a new stand-in.
pub(super) async fn start(
    dir: &Path,
    address: IpAddr,
    domain: &str,
    client: Client,
    events: Client,
    deps: &super::KubeletDeps,
    stop: &CancellationToken,
) -> Result<(Dns, StandInTask)> {
    StandIn::dismiss(dir)
        .await
        .context("failed to stop the DNS stand-in process")?;
    let mut setup = options(dir, address, domain, Some(client), stop.clone());
    setup.slice_amendment = deps.slot.slice_amendment();
    setup.events = Some((events, deps.name.clone()));
    setup.findings = Arc::clone(&deps.findings);
    let dns = Dns::start(setup).await?;
    let mut stand_in = spawn_stand_in(dir, address, domain).context("failed to start the DNS stand-in process")?;
    let (dir, domain, stop) = (dir.to_owned(), domain.to_owned(), stop.clone());
    let keeping = async move {
        stop.run_until_cancelled(replace_after_exit(&mut stand_in, &dir, address, &domain))
            .await;
        stand_in
    };
    Ok((dns, task::critical("DNS stand-in supervisor", keeping).spawn()))
}

fn spawn_stand_in(dir: &Path, address: IpAddr, domain: &str) -> io::Result<StandIn> {
    let mut command = Command::from(StandIn::HELPER.command());
    command.arg(dir).arg(address.to_string());
    // The stand-in of an older release takes no domain.
    command.args((domain != DEFAULT_DOMAIN).then_some(domain));
    StandIn::spawn(command, dir)
}

/// Replaces the stand-in whenever it exits. Never returns.
async fn replace_after_exit(stand_in: &mut StandIn, dir: &Path, address: IpAddr, domain: &str) {
    let starts = Starts::new(StandIn::HELPER);
    loop {
        let exited = stand_in.exited().await;
        tokio::time::sleep(RESTART_INTERVAL).await;
        if starts.permit().is_ok() {
            match exited.and_then(|()| spawn_stand_in(dir, address, domain)) {
                Ok(next) => *stand_in = next,
                Err(error) => tracing::warn!(%error, "failed to replace the DNS stand-in process"),
            }
        }
    }
}

/// Runs the hidden subcommand. `args` are the arguments after its name.
pub fn stand_in_main(args: &[OsString]) -> ExitCode {
    let address = args.get(1).and_then(|address| address.to_str()?.parse().ok());
    let domain = args.get(2).map_or(Some(DEFAULT_DOMAIN), |domain| domain.to_str());
    let ([dir, _] | [dir, _, _], Some(address), Some(domain)) = (args, address, domain) else {
        eprintln!("this is an internal command: it serves cluster DNS while engenho is not running");
        return ExitCode::from(2);
    };
    let dir = Path::new(dir);
    let options = options(dir, address, domain, None, CancellationToken::new());
    StandIn::HELPER.main_async(StandIn::run(dir, options), |error| {
        format!("failed to run the cluster DNS stand-in: {error}")
    })
}
