//! The cluster's name server on this node, and the process that stands in for it while the daemon is away.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use engenho_engine::dns::{Dns, DnsOptions, StandIn};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use super::{CLUSTER_DOMAIN, node_settings};

/// The hidden subcommand of the stand-in.
pub const STAND_IN: &str = "dns-stand-in";
/// The port that it listens on. nftables redirects port 53 there, so that the host can have a resolver on `0.0.0.0:53`.
pub const PORT: u16 = 10_253;

fn options(dir: &Path, address: IpAddr, client: Option<kube::Client>, stop: CancellationToken) -> DnsOptions {
    DnsOptions {
        client,
        memory: Some(StandIn::memory(dir)),
        domain: CLUSTER_DOMAIN.to_owned(),
        listen: vec![(address, PORT).into()],
        upstreams: Vec::new(),
        resolv_conf: PathBuf::from(node_settings::RESOLV_CONF),
        stop,
    }
}

/// Takes over from the stand-in of the last daemon, and starts the next one.
pub(super) async fn start(
    dir: &Path,
    address: IpAddr,
    client: kube::Client,
    stop: &CancellationToken,
) -> Result<(Dns, StandIn)> {
    StandIn::dismiss(dir).await.context("its stand-in does not end")?;
    // The file of this program may have been replaced since it started.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("engenho").arg(STAND_IN).arg(dir).arg(address.to_string());
    let dns = Dns::start(options(dir, address, Some(client), stop.clone())).await?;
    Ok((
        dns,
        StandIn::spawn(command, dir).context("its stand-in does not start")?,
    ))
}

/// Runs the hidden subcommand; `args` are what follows it.
pub fn stand_in_main(args: &[OsString]) -> ExitCode {
    let address = args.get(1).and_then(|address| address.to_str()?.parse().ok());
    let ([dir, _], Some(address)) = (args, address) else {
        eprintln!("this command is for the node agent itself: it answers for names while the daemon is away");
        return ExitCode::from(2);
    };
    let _ = rustix::thread::set_name(c"engenho-dns");
    let (dir, runtime) = (
        Path::new(dir),
        tokio::runtime::Builder::new_current_thread().enable_all().build(),
    );
    let options = options(dir, address, None, CancellationToken::new());
    match runtime.and_then(|runtime| runtime.block_on(StandIn::run(dir, options))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("standing in for the cluster's DNS: {error}");
            ExitCode::FAILURE
        }
    }
}
