//! `engenho install` and `engenho uninstall`.

use std::path::Path;

use async_trait::async_trait;
use clap::Args;
use engenho_admin::{Client, ClientError};
use engenho_install::{MemberSettings, ScriptFlags, ServiceFlags, UninstallArgs, install, uninstall};
use engenho_settings::wire::{Reply, Request};
use revoada_core::Class;

use super::{Command, Invocation, Profile, Run, Scope, block_on, config};
use crate::cli::{ConfigKey, EffectiveConfig, JoinSecretFlags, NodeFlags, ignored};
use crate::output::{CommandError, note};

/// Install and start a member as a systemd or OpenRC service
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho install                               # create a cluster\n  \
    engenho install --tls-san k8s.example.org     # add a name to the API server certificate\n  \
    ssh first engenho ticket | engenho install -  # join a cluster\n  \
    engenho install --zone rack-2 --dry-run       # show what would change\n  \
    engenho install - --wait 10m -o json <ticket  # wait for a cluster that is not up yet\n\n\
    Flags are saved in /etc/engenho/config.toml. Run the command again to change them; pods keep running.\n\
    An identical run changes and restarts nothing.")]
pub struct InstallArgs {
    #[command(flatten)]
    pub service: ServiceFlags,
    #[command(flatten)]
    pub node: NodeFlags,
    #[command(flatten, next_help_heading = None::<&str>)]
    pub script: ScriptFlags,
    #[command(flatten)]
    pub join_secret: JoinSecretFlags,
}

impl Run for InstallArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Member).hint("fix the cause and run `engenho install` again")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        let secret_file = self.join_secret.join_secret_file.as_deref();
        block_on(Box::pin(install(
            &self.service,
            &self.script,
            secret_file,
            &cx.flags,
            &Settings,
        )))
    }
}

impl Run for UninstallArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Member).hint("fix the cause and run `engenho uninstall` again")
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        uninstall(&self, &cx.flags)
    }
}

struct Settings;

#[async_trait(?Send)]
impl MemberSettings for Settings {
    fn keys(&self) -> &[ConfigKey] {
        engenho_settings::keys::all()
    }

    fn parse(
        &self,
        file: &Path,
        given: &EffectiveConfig,
        checks_files: bool,
    ) -> Result<(EffectiveConfig, JoinSecretFlags), CommandError> {
        let cli = config::parse(file)?;
        for warning in ignored::install_warnings(given, &cli.effective) {
            note(&format!("warning: {warning}"));
        }
        let join_secret = match &cli.command {
            Command::Up(up) => up.join_secret.clone(),
            _ => JoinSecretFlags::default(),
        };
        let settings = cli.effective.clone();
        if checks_files {
            config::check(cli)?;
        }
        Ok((settings, join_secret))
    }

    fn unused_by(&self, class: Class, given: &EffectiveConfig) -> Vec<String> {
        ignored::admission_warnings(given, class, None)
    }

    async fn check_flags(&self, data_dir: &Path, flags: &EffectiveConfig) -> Result<Option<String>, CommandError> {
        engenho_settings::check_flags(data_dir, flags).await
    }

    async fn take_turn(&self, client: &Client) -> Result<Option<String>, ClientError> {
        Ok(match client.call(&Request::TakeTurn).await? {
            Reply::Text(reason) => reason,
            Reply::Written(_) => Some("it sent an unexpected response".to_owned()),
        })
    }
}
