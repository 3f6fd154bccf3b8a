//! `cargo xtask netns`: a multi-host cluster on this machine that runs pods, for manual testing.
//!
//! Each host is a network namespace. Hosts persist until `down` and have no external route, so load images with
//! `engenho image import`.

mod list;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::{Subcommand, ValueEnum};
use engenho_harness::{ClusterBuilder, Direction, Host, MemberProcess, NetnsTestbed};

/// Name of the group of hosts.
const NAME: &str = "xtask";
/// Root of the data directories. It is on disk because images and container writes need space.
const ROOT: &str = "/var/tmp/engenho-netns";
/// Name of the network namespace from which clients reach the hosts.
const OUTSIDE: &str = "outside";

/// Arguments of `netns`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create hosts n1, n2, ... and start one cluster with a member on each
    Up(UpArgs),
    /// List the hosts with their addresses and member processes
    List,
    /// Run a command on a host, or `outside` the hosts, with kubectl and engenho configured for its member
    Exec {
        /// Host name or number, such as n1 or 1
        host: String,
        /// Command and arguments
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Kill a host's member with SIGKILL; its pods keep running
    Kill {
        /// Host name or number, such as n1 or 1
        host: String,
    },
    /// Restart a host's member
    Start {
        /// Host name or number, such as n1 or 1
        host: String,
        #[command(flatten)]
        with: StartArgs,
    },
    /// Take a host's network link down or up
    Link {
        /// Host name or number, such as n1 or 1
        host: String,
        /// Desired link state
        state: LinkState,
    },
    /// Drop all packets between two hosts
    Cut {
        /// Host name or number, such as n1 or 1
        from: String,
        /// The other host
        to: String,
        /// Drop only packets from the first host to the second
        #[arg(long)]
        one_way: bool,
        /// Stop dropping packets
        #[arg(long)]
        heal: bool,
    },
    /// Limit a host's bandwidth, or remove the limit if no rate is given
    Limit {
        /// Host name or number, such as n1 or 1
        host: String,
        /// Rate in each direction, in kbit/s
        kbit: Option<u32>,
    },
    /// Stop all members and pods, and remove the hosts and their files
    Down,
}

#[derive(clap::Args)]
struct UpArgs {
    /// Number of hosts
    #[arg(value_parser = clap::value_parser!(u8).range(1..=32))]
    hosts: u8,
    #[command(flatten)]
    with: StartArgs,
}

#[derive(clap::Args)]
struct StartArgs {
    /// engenho binary to run [default: build with the `dev` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Container runtime, as for `engenho up --runtime`
    #[arg(long, default_value = "embedded")]
    runtime: String,
}

/// State of a link.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LinkState {
    Up,
    Down,
}

/// Runs the selected subcommand.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    if let Some(reason) = NetnsTestbed::missing() {
        bail!("cannot create hosts on this machine: {reason}");
    }
    match args.command {
        Command::Up(args) => up(&args),
        Command::List => {
            let found = NetnsTestbed::find(NAME);
            print!(
                "{}",
                found.map_or_else(
                    || "there are no hosts\n".to_owned(),
                    |ground| list::table(ground.hosts())
                )
            );
            Ok(())
        }
        Command::Exec { host, command } => exec(&host, &command),
        Command::Kill { host } => {
            let ground = hosts()?;
            let host = ground.host(&name(&host))?;
            let pid = list::member(host).with_context(|| format!("no member is running on {}", host.name))?;
            rustix::process::kill_process(pid, rustix::process::Signal::KILL)?;
            Ok(())
        }
        Command::Start { host, with } => start(&host, &with),
        Command::Link { host, state } => hosts()?.link(&name(&host), state == LinkState::Up),
        Command::Cut {
            from,
            to,
            one_way,
            heal,
        } => {
            let direction = if one_way { Direction::OneWay } else { Direction::Both };
            let (ground, from, to) = (hosts()?, name(&from), name(&to));
            match heal {
                true => ground.heal(&from, &to, direction),
                false => ground.cut(&from, &to, direction),
            }
        }
        Command::Limit { host, kbit } => hosts()?.limit(&name(&host), kbit),
        Command::Down => match NetnsTestbed::find(NAME) {
            Some(ground) => ground.remove_with_files(),
            None => {
                println!("there are no hosts");
                Ok(())
            }
        },
    }
}

fn hosts() -> anyhow::Result<NetnsTestbed> {
    NetnsTestbed::find(NAME).context("there are no hosts; create them with `cargo xtask netns up 3`")
}

/// Expands a host number such as `1` to its name `n1`.
fn name(text: &str) -> String {
    match text.bytes().all(|byte| byte.is_ascii_digit()) {
        true => format!("n{text}"),
        false => text.to_owned(),
    }
}

fn binary(args: &StartArgs) -> anyhow::Result<PathBuf> {
    xtask::binary::given_or_built(args.binary.as_deref(), "dev")
}

fn member(host: &Host, binary: &Path, runtime: &str) -> MemberProcess {
    let mut member = MemberProcess::new(binary, Path::new(ROOT), &host.name);
    member.runtime = runtime.to_owned();
    member.outlives = true;
    host.take(&mut member);
    member
}

fn up(args: &UpArgs) -> anyhow::Result<()> {
    ensure!(
        NetnsTestbed::find(NAME).is_none(),
        "hosts already exist; remove them with `cargo xtask netns down`"
    );
    let binary = binary(&args.with)?;
    std::fs::create_dir_all(ROOT).with_context(|| format!("failed to create {ROOT}"))?;
    let ground = NetnsTestbed::persistent(NAME, args.hosts, Path::new(ROOT))?;
    let mut members: Vec<_> = ground
        .hosts()
        .iter()
        .map(|host| member(host, &binary, &args.with.runtime))
        .collect();
    let started = tokio::runtime::Runtime::new()?.block_on(ClusterBuilder::on(&ground).start(&mut members));
    if let Err(error) = started {
        ground
            .remove_with_files()
            .context("failed to remove the hosts after a failed start")?;
        return Err(error);
    }
    print!("{}", list::table(ground.hosts()));
    println!("try: cargo xtask netns exec 1 -- kubectl get nodes");
    Ok(())
}

fn start(host: &str, args: &StartArgs) -> anyhow::Result<()> {
    let ground = hosts()?;
    let host = ground.host(&name(host))?;
    ensure!(
        list::member(host).is_none(),
        "a member is already running on {}",
        host.name
    );
    let mut member = member(host, &binary(args)?, &args.runtime);
    tokio::runtime::Runtime::new()?.block_on(async {
        member.up()?;
        let took = member.ready(std::time::Duration::from_secs(60)).await?;
        println!("{} is ready after {:.1} s", host.name, took.as_secs_f64());
        Ok(())
    })
}

/// Replaces this process with `command`, in the network namespace of the host `on`.
fn exec(on: &str, command: &[OsString]) -> anyhow::Result<()> {
    let ground = hosts()?;
    let (program, arguments) = command.split_first().context("no command")?;
    let (space, data_dir) = match on {
        OUTSIDE => (ground.outside(), &ground.hosts()[0].data_dir),
        host => {
            let host = ground.host(&name(host))?;
            (&host.netns, &host.data_dir)
        }
    };
    let error = space
        .command(program)
        .args(arguments)
        .env("KUBECONFIG", data_dir.join("admin.kubeconfig"))
        .env("ENGENHO_DATA_DIR", data_dir)
        .exec();
    Err(error).context("failed to start nsenter")
}
