//! `engenho ui`: serves the web console on this machine, and opens it.

use std::io::Write;
use std::net::SocketAddr;
use std::process::Stdio;

use clap::Args;
use engenho_admin::Target;
use engenho_cli::process::listen;
use engenho_client::KubeContext;
use engenho_console::Console;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::signal::unix::SignalKind;

use super::{Invocation, Profile, Run, Scope, block_on};
use crate::cli::{Origin, values};
use crate::output::{CommandError, print};

/// Open the web console
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho ui --kubeconfig ana.kubeconfig\n  \
    engenho ui --listen 127.0.0.1:8001 --no-open\n\n\
    The console only reads. Without --kubeconfig, it uses the local member's admin.kubeconfig, or else kubectl's.")]
pub struct UiArgs {
    /// Loopback address to serve the console on; port 0 picks a free one
    #[arg(long, value_name = "ADDR:PORT", value_parser = values::socket_address, default_value = "127.0.0.1:0")]
    pub listen: SocketAddr,

    /// Print the URL without opening a browser
    #[arg(long)]
    pub no_open: bool,
}

impl Run for UiArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster)
            .hint("pass --kubeconfig with a file from `engenho kubeconfig`, whose member is running")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(ui(self, &cx.target, cx.flags.origin("data-dir") == Origin::Default))
    }
}

/// Serves the console until it is interrupted. Without a local member, kubectl's kubeconfig is used if `may_default`.
async fn ui(args: UiArgs, target: &Target, may_default: bool) -> Result<(), CommandError> {
    if !args.listen.ip().is_loopback() {
        return Err(CommandError::usage(
            format!("{} is not a loopback address, and the console has no TLS", args.listen),
            "run `engenho ui --kubeconfig FILE` where the browser is, or forward the port with `ssh -L`",
        ));
    }
    let context = match target {
        Target::Cluster(context) => context.clone(),
        Target::Member(data_dir) => match data_dir.join("admin.kubeconfig") {
            path if path.exists() || !may_default => KubeContext { path, name: None },
            _ => engenho_cli::kubeconfig::default_context(None)?,
        },
    };
    let console = Console::connect(context).await?;
    let bound = TcpListener::bind(args.listen)
        .await
        .and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = bound.map_err(|error| {
        CommandError::failed(
            format!("failed to listen on {}: {error}", args.listen),
            "choose another port with --listen",
        )
    })?;
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let url = console.url(address);
    print(&url)?;
    let redirect = (!args.no_open).then(|| open(&url));
    if let Some(Err(error)) = &redirect {
        eprintln!("Failed to open a browser with xdg-open ({error}). Open the URL yourself.");
    }
    eprintln!("The URL gives read access with your rights. Press Ctrl-C to stop.");
    tokio::select! {
        () = console.serve(listener) => {}
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

/// Opens a private file that redirects to the URL. Other users could read the URL's token from a command line.
fn open(url: &str) -> std::io::Result<NamedTempFile> {
    let mut file = NamedTempFile::with_suffix("-engenho.html")?;
    write!(
        file,
        r#"<!doctype html><meta http-equiv="refresh" content="0;url={url}">"#
    )?;
    tokio::process::Command::new("xdg-open")
        .arg(file.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()?;
    Ok(file)
}
