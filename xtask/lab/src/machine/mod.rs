//! One machine: a testbed host with its own disk, mount namespace and boot id, and the member on it.
//!
//! `chaos` and `bench faults` run machines in a [`sandbox`], and give them faults.

pub(crate) mod device;
mod disk;
mod impairment;
mod os;
pub(crate) mod sandbox;

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{CliOutput, Host, MemberProcess, NetnsTestbed};
use serde_json::Value;

use self::disk::Disk;
pub(crate) use self::disk::run;
pub(crate) use self::impairment::{Impaired, Impairment};

/// Keeps a mount namespace alive. The disk is `/var/lib`, where `engenho` is a link to the data directory. Volumes are
/// therefore inside the data directory, as in a default installation, while each member has a cgroup of its own.
const BOOT: &str = r#"mount --bind "$1" /var/lib && mount --bind "$2" /proc/sys/kernel/random/boot_id &&
mount --make-rshared / && echo booted && exec sleep infinity"#;
const READY: Duration = Duration::from_secs(180);
const COMMAND: Duration = Duration::from_secs(900);

/// A machine.
pub(crate) struct Machine {
    pub host: Host,
    pub member: MemberProcess,
    pub disk: Disk,
    /// The member's own binary, which an upgrade replaces.
    installed: PathBuf,
    /// The process that holds the mount namespace, while the machine is on.
    init: Option<Child>,
}

impl Machine {
    /// Creates and boots a machine. Its member is not started.
    pub(crate) fn new(host: &Host, root: &Path, binary: &Path) -> anyhow::Result<Self> {
        let name = &host.name;
        let disk = Disk::create(name, root.join(format!("{name}.disk")))?;
        let installed = root.join(format!("{name}.engenho"));
        let mut member = MemberProcess::new(&installed, &disk.root, name);
        member.runtime = "embedded".to_owned();
        host.take(&mut member);
        // The log survives a full disk and a power cut.
        member.keep_log_in(root)?;
        symlink(name, disk.root.join("engenho"))?;
        fs::File::open(&disk.root)?.sync_all()?;
        let host = Host {
            data_dir: member.data_dir().to_owned(),
            ..host.clone()
        };
        let mut machine = Self {
            host,
            member,
            disk,
            installed,
            init: None,
        };
        machine.install(binary)?;
        machine.boot().map(|()| machine)
    }

    /// Returns the name of the machine, its member and its Node.
    pub(crate) fn name(&self) -> &str {
        &self.host.name
    }

    /// Replaces the member's binary. An upgrade renames over it, so a link is safe.
    pub(crate) fn install(&self, binary: &Path) -> anyhow::Result<()> {
        let _ = fs::remove_file(&self.installed);
        Ok(fs::hard_link(binary, &self.installed).or_else(|_| fs::copy(binary, &self.installed).map(drop))?)
    }

    fn boot(&mut self) -> anyhow::Result<()> {
        let boot_id = Path::new("/run").join(self.name()).with_extension("boot-id");
        fs::write(&boot_id, fs::read("/proc/sys/kernel/random/uuid")?)?;
        let mut init = (self.host.netns.command("unshare"))
            .args(["--mount", "--propagation=slave", "sh", "-c", BOOT, "sh"])
            .args([&self.disk.root, &boot_id])
            .stdout(Stdio::piped())
            .spawn()?;
        let (stdout, pid) = (init.stdout.take(), init.id());
        self.init = Some(init);
        let booted = BufReader::new(stdout.context("no output")?).lines().next();
        ensure!(booted.is_some(), "failed to create the mounts of {}", self.name());
        self.member.wrapper = vec!["nsenter".into(), format!("--mount=/proc/{pid}/ns/mnt").into()];
        Ok(())
    }

    /// Cuts the power.
    pub(crate) async fn power_off(&mut self, testbed: &NetnsTestbed) -> anyhow::Result<()> {
        self.stop_member(testbed).await?;
        self.disk.lose_power()?;
        self.remove(testbed)
    }

    /// Reboots a machine whose file system has already failed. The member is not started.
    pub(crate) async fn reboot(&mut self, testbed: &NetnsTestbed) -> anyhow::Result<()> {
        self.stop_member(testbed).await?;
        // A file system that is shut down may refuse this.
        let _ = self.disk.lose_power();
        self.remove(testbed)?;
        self.power_on(testbed)
    }

    /// Nothing may acknowledge a write, or react to I/O errors, after the disk has stopped.
    async fn stop_member(&mut self, testbed: &NetnsTestbed) -> anyhow::Result<()> {
        testbed.link(self.name(), false)?;
        if self.member.is_running() {
            self.member.kill().await?;
        }
        Ok(())
    }

    /// Removes the processes, cgroups and namespaces of a machine that is on.
    pub(crate) fn remove(&mut self, testbed: &NetnsTestbed) -> anyhow::Result<()> {
        let Some(mut init) = self.init.take() else {
            return Ok(());
        };
        let removed = testbed.power_off(&self.host);
        init.kill()?;
        init.wait()?;
        removed
    }

    /// Boots after a power cut. The member is not started.
    pub(crate) fn power_on(&mut self, testbed: &NetnsTestbed) -> anyhow::Result<()> {
        self.disk.remount()?;
        testbed.power_on(&self.host)?;
        self.boot()
    }

    /// Starts the member, and waits for its `ready:` line.
    pub(crate) async fn start(&mut self) -> anyhow::Result<()> {
        self.member.up()?;
        self.member.ready(READY).await.map(drop)
    }

    /// Builds a command that runs on this machine.
    pub(crate) fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = self.host.netns.command("nsenter");
        command.args(self.member.wrapper.iter().skip(1)).arg(program);
        command
    }

    /// Runs an engenho command on this machine. Dropping the future kills the command.
    pub(crate) fn try_engenho(&self, args: &[&str]) -> impl Future<Output = anyhow::Result<CliOutput>> + use<> {
        let mut command = self.command(&self.installed);
        command.args(args).arg("--data-dir").arg(self.member.data_dir());
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default());
        engenho_harness::run(command.into(), COMMAND)
    }

    /// Runs an engenho command that must succeed, and returns its output.
    pub(crate) async fn engenho(&self, args: &[&str]) -> anyhow::Result<String> {
        let output = self.try_engenho(args).await?.ok();
        output.with_context(|| format!("`engenho {}` failed on {}", args.join(" "), self.name()))
    }

    /// Like [`Self::engenho`], with `-o json`.
    pub(crate) async fn json(&self, args: &[&str]) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(
            &self.engenho(&[args, &["-o", "json"]].concat()).await?,
        )?)
    }

    /// Returns the member's log, from all of its starts.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.member.log()).unwrap_or_default()).into_owned()
    }

    /// Returns the mount points below the data directory and the member's directory in `/run`.
    pub(crate) fn mounts(&self) -> anyhow::Result<Vec<String>> {
        let pid = self.init.as_ref().context("the machine is off")?.id();
        let table = fs::read_to_string(format!("/proc/{pid}/mountinfo"))?;
        let points = table.lines().filter_map(|line| line.split(' ').nth(4));
        let is_own =
            |point: &&str| Path::new(point).starts_with(self.member.data_dir()) || point.starts_with("/run/engenho-");
        Ok(points.filter(is_own).map(str::to_owned).collect())
    }
}
