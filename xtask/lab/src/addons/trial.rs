//! One cluster's run: install, check, fail over, check again, and judge the logs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{NetnsTestbed, scaled};
use futures_util::{StreamExt, stream};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use super::description::Origin;
use super::hosts::Hosts;
use super::judge::{Phase, Side, is_unknown_error};
use super::logs::Logs;
use super::{Fetched, Setup, registry, step};
use crate::conformance::cluster::{HOSTS, resolver};

/// The owner of the faults that belong to no single add-on.
pub(crate) const CLUSTER: &str = "the cluster";
const REGISTRY_PORT: u16 = 5000;
const STEP_DEADLINE: Duration = Duration::from_secs(1200);
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);

/// Faults by the name of their add-on, or by [`CLUSTER`].
pub(crate) type Faults = BTreeMap<String, Vec<String>>;

struct Trial<'a> {
    setup: &'a Setup<'a>,
    addons: &'a [Fetched],
    /// Data directories and other scratch files.
    root: PathBuf,
    out: &'a Path,
    logs: RefCell<Logs>,
    faults: RefCell<Faults>,
}

/// Runs add-ons that have the same flags in one new cluster, and removes it.
pub(crate) fn run(setup: &Setup, addons: &[Fetched], out: &Path) -> anyhow::Result<Faults> {
    // Avoid /tmp and /run, because each host mounts its own.
    let root = PathBuf::from(format!("/var/tmp/engenho-addons-{}", std::process::id()));
    fs::create_dir(&root).with_context(|| format!("failed to create {}", root.display()))?;
    let is_emulated = addons.iter().any(|fetched| fetched.addon.vm);
    let testbed = NetnsTestbed::new(if is_emulated { 1 } else { HOSTS }, &root)?;
    let faults = testbed.outside().block_on(async || {
        let trial = Trial {
            setup,
            addons,
            root,
            out,
            logs: RefCell::default(),
            faults: RefCell::default(),
        };
        let mut terminated = signal(SignalKind::terminate())?;
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => ensure!(setup.args.keep, "interrupted"),
            _ = terminated.recv() => ensure!(setup.args.keep, "terminated"),
            done = Box::pin(trial.execute(&testbed)) => { trial.record(CLUSTER, done); }
        }
        Ok(trial.faults.into_inner())
    });
    testbed.remove_with_files().and(faults)
}

/// A step's process group, which is killed on drop.
struct Group(Pid);

impl Drop for Group {
    fn drop(&mut self) {
        // The group is usually empty by now.
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

impl Trial<'_> {
    fn fail(&self, owner: &str, fault: String) {
        self.faults
            .borrow_mut()
            .entry(owner.to_owned())
            .or_default()
            .push(fault);
    }

    /// Records an error as a fault. Returns true if there was none.
    fn record(&self, owner: &str, result: anyhow::Result<()>) -> bool {
        result.map_err(|error| self.fail(owner, format!("{error:#}"))).is_ok()
    }

    async fn execute(&self, testbed: &NetnsTestbed) -> anyhow::Result<()> {
        let common = &self.setup.common;
        let own_flags = self.addons.first().map_or(&[][..], |first| &first.addon.flags);
        let address = (testbed.outside_address(), REGISTRY_PORT).into();
        let _registry = registry::serve(address)?;
        let _resolver = resolver(&common.roots[&Origin::Debian], self.out)?;
        let flags = [&common.addon.flags[..], own_flags, &self.setup.args.flags].concat();
        let mut hosts = Hosts::start(testbed, address, &self.setup.binary, &flags, &self.root, self.out).await?;
        for member in &hosts.members {
            self.logs
                .borrow_mut()
                .follow(&member.log(), Side::Member, member.name.clone())?;
        }
        let kubeconfig = self.root.join("kubeconfig");
        fs::copy(hosts.members[0].kubeconfig(), &kubeconfig)?;
        println!(
            "to look inside: nsenter --net={} kubectl --kubeconfig {} get pods -A",
            testbed.outside().path().display(),
            kubeconfig.display()
        );
        std::os::unix::fs::symlink(testbed.outside().path(), self.root.join(step::NETNS))?;
        if self.setup.args.keep {
            println!(
                "to run steps: cargo xtask addons --on {} --steps install,before NAME",
                self.root.display()
            );
            return std::future::pending().await;
        }
        let folders = hosts.pod_logs();
        tokio::select! {
            failed = self.discover_logs(&folders) => failed,
            done = self.exercise(&mut hosts) => done,
        }
    }

    async fn discover_logs(&self, folders: &[PathBuf]) -> anyhow::Result<()> {
        loop {
            for folder in folders {
                self.logs.borrow_mut().discover(folder)?;
            }
            tokio::time::sleep(DISCOVERY_INTERVAL).await;
        }
    }

    async fn exercise(&self, hosts: &mut Hosts) -> anyhow::Result<()> {
        let addons = self.steps(self.addons.iter().collect(), &["install", "before"]).await;
        self.judge(Phase::Before)?;
        hosts.fail_over().await?;
        let mut addons = self.steps(addons, &["after"]).await;
        self.judge(Phase::After)?;
        for Fetched { addon, .. } in &addons {
            for prefix in addon.pod_prefixes() {
                if !self.logs.borrow().0.values().any(|log| log.name.starts_with(&prefix)) {
                    self.fail(&addon.name, format!("{prefix} has no container log to judge"));
                }
            }
        }
        // These suites provoke errors, so the logs are not judged again.
        addons.retain(|fetched| self.setup.args.e2e && fetched.addon.e2e.is_some());
        for fetched in addons {
            self.steps(vec![fetched], &["e2e"]).await;
        }
        hosts.settled().await.map(drop)
    }

    /// Runs the steps of each add-on in order, and returns the add-ons that passed them.
    async fn steps<'a>(&self, addons: Vec<&'a Fetched>, steps: &[&str]) -> Vec<&'a Fetched> {
        let runs = stream::iter(addons).map(|fetched| async move {
            for step in steps {
                let (name, started) = (&fetched.addon.name, Instant::now());
                let has_passed = self.record(name, self.step(fetched, step).await);
                let verdict = if has_passed { "passed" } else { "failed" };
                println!(
                    "{name}: the step `{step}` {verdict} in {} s",
                    started.elapsed().as_secs()
                );
                if !has_passed {
                    return None;
                }
            }
            Some(fetched)
        });
        runs.buffer_unordered(self.setup.args.jobs.into())
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    async fn step(&self, fetched: &Fetched, step: &str) -> anyhow::Result<()> {
        let path = self.out.join(format!("{}.{step}.log", fetched.addon.name));
        let log = File::create(&path)?;
        let mut child = Command::from(step::command(fetched, step, &self.root)?)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .context("failed to start nsenter")?;
        let _group = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).map(Group);
        let status = tokio::time::timeout(scaled(STEP_DEADLINE), child.wait()).await;
        let status = status.with_context(|| format!("the step `{step}` hangs; see {}", path.display()))??;
        ensure!(status.success(), "the step `{step}` failed; see {}", path.display());
        Ok(())
    }

    /// Records the unknown errors among the new lines of all logs, and saves the containers' lines.
    fn judge(&self, phase: Phase) -> anyhow::Result<()> {
        let all = || self.addons.iter().map(|fetched| &fetched.addon);
        for log in self.logs.borrow_mut().0.values_mut() {
            let text = log.new_lines()?;
            if log.side == Side::Pod {
                let path = self.out.join(format!("{}.log", log.name.replace('/', "_")));
                write!(
                    File::options().create(true).append(true).open(path)?,
                    "--- {phase:?} the kill\n{text}"
                )?;
            }
            let owner = all().find(|addon| addon.owns(&log.name));
            let mut judges = owner.map_or_else(|| all().collect(), |owner| vec![owner]);
            judges.push(&self.setup.common.addon);
            for line in text
                .lines()
                .filter(|line| is_unknown_error(line, log.side, phase, &judges))
            {
                let fault = format!("{phase:?} the kill, {} logged: {line}", log.name);
                self.fail(owner.map_or(CLUSTER, |owner| &owner.name), fault);
            }
        }
        Ok(())
    }
}
