//! Decides whether a development cluster runs pods, and holds the network that its members need for that.

use std::path::{Path, PathBuf};

use anyhow::Result;
use engenho_engine::network::Lan;
use engenho_host::runtime::Runtime;

use super::machine::{Machine, VOLUMES};
use super::place::Place;
use super::process::Process;
use crate::cli::DevArgs;
use crate::output::CommandError;

/// Returns why pods are off and how to get them, or `None` if they are to be tried.
pub fn why_off(args: &DevArgs) -> Result<Option<&'static str>, CommandError> {
    let is_root = rustix::process::geteuid().is_root();
    match &args.runtime {
        Some(Runtime::None) => Ok(Some("leave out --runtime none to run them")),
        Some(Runtime::Embedded) if is_root => Ok(None),
        Some(Runtime::Embedded) => Err(CommandError::usage("pods need root", "run it with sudo")),
        Some(_) => Err(CommandError::usage(
            "members cannot share a CRI runtime",
            "use --runtime embedded or none",
        )),
        None if args.fake.fake_nodes > 0 => Ok(Some(
            "they are only simulated; add --runtime embedded as root to run them too",
        )),
        None if is_root => Ok(None),
        None => Ok(Some("run `sudo engenho dev` to get them")),
    }
}

/// What members with pods need of the host.
pub struct Hosting {
    lan: Lan,
    /// The directories of the mount point for volumes that did not exist before, the deepest first.
    created: Vec<PathBuf>,
}

impl Hosting {
    /// Gives each member a machine. Nothing is left if that fails.
    pub async fn open(place: &Place, members: &mut [Process]) -> Result<Self> {
        let created = Path::new(VOLUMES)
            .ancestors()
            .take_while(|dir| !dir.exists())
            .map(Path::to_owned)
            .collect();
        let hosting = Self {
            lan: Lan::open(place.path().join("network")).await?,
            created,
        };
        let mut machines = Vec::new();
        for (number, member) in (1..).zip(members.iter()) {
            match Machine::create(&hosting.lan, number, &member.name, &member.dir, member.ports).await {
                Ok(machine) => machines.push(machine),
                Err(error) => return hosting.close().await.and(Err(error)),
            }
        }
        for (member, machine) in members.iter_mut().zip(machines) {
            member.machine = Some(machine);
        }
        Ok(hosting)
    }

    /// Removes the network.
    pub async fn close(self) -> Result<()> {
        let others_run = self.lan.close().await?;
        if !others_run {
            // One that somebody has filled since stays.
            let _ = self.created.iter().try_for_each(std::fs::remove_dir);
        }
        Ok(())
    }
}
