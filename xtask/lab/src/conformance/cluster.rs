//! The cluster under test: members on hosts with their own mount, PID, UTS and IPC namespaces, a registry and a resolver.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use engenho_harness::images::{TestImage, TestRegistry};
use engenho_harness::{ClusterBuilder, MemberProcess, NetnsTestbed, StatusReport};
use tokio::process::{Child, Command};

use super::{Plan, Suite, debian, upgrade};

/// Number of members.
pub(crate) const HOSTS: u8 = 3;
const SETTLED: Duration = Duration::from_secs(90);

/// PID 1 of a host. Its arguments are the host name, the scratch folder and the member's command line. The suite mounts
/// host paths and expects the kubelet's usual folder.
pub(crate) const INIT: &str = r#"set -e
name=$1 root=$2
shift 2
echo "$name" >/proc/sys/kernel/hostname
for folder in /run /tmp /var/lib /var/log /mnt; do mount -t tmpfs tmpfs "$folder"; done
mkdir -p "$root/$name/kubelet"
ln -s "$root/$name/kubelet" /var/lib/kubelet
mount --bind "$root/hosts" /etc/hosts
[ -e /etc/resolv.conf ] || install -D /dev/null "$(readlink -m /etc/resolv.conf)"
mount --bind "$root/resolv.conf" /etc/resolv.conf
mount --make-rshared /
"$@" &
wait $!"#;

/// The member that receives the suite's API requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum EntryPoint {
    /// The leader of three voters
    Leader,
    /// The worker in a cluster with one voter, one standby and one worker
    Worker,
    /// A node in a cluster with one control member and two nodes
    Node,
}

/// Running members and the servers that they need.
pub(crate) struct Cluster {
    members: Vec<MemberProcess>,
    _registry: TestRegistry,
    _resolver: Child,
}

impl Cluster {
    /// Starts the registry, the resolver and the members, and upgrades those of a previous release. Must be called in
    /// the network namespace outside the hosts.
    pub(super) async fn start(
        plan: &Plan<'_>,
        ground: &NetnsTestbed,
        images: Vec<(String, TestImage)>,
    ) -> anyhow::Result<Self> {
        let (root, gateway) = (plan.root, ground.outside_address());
        let registry = TestRegistry::start_at(SocketAddr::from((gateway, 0))).await?;
        for (name, image) in images {
            registry.push(&name, &image);
        }
        let resolver = resolver(plan.debian, plan.out)?;
        let registries = root.join("registries.yaml");
        let mirror = format!("registry.k8s.io: {{mirrors: ['http://{}']}}\n", registry.address);
        fs::write(&registries, mirror)?;
        fs::write(root.join("resolv.conf"), format!("nameserver {gateway}\n"))?;
        fs::write(root.join("hosts"), "127.0.0.1 localhost\n::1 localhost\n")?;
        // The original may be in a directory that is not visible on the hosts.
        let binary = root.join("engenho");
        fs::copy(plan.binary, &binary)?;

        let mut members = Vec::new();
        for host in ground.hosts() {
            let mut member = MemberProcess::new(&binary, root, &host.name);
            if let Some(previous) = plan.previous {
                // An upgrade replaces the file, so each member needs its own.
                member.binary = root.join(format!("engenho-{}", host.name));
                fs::copy(previous, &member.binary)?;
            }
            // Tests of traffic distribution skip themselves without three zones.
            if plan.args.suite == Suite::Other {
                member
                    .flags
                    .extend(["--zone".to_owned(), format!("zone-{}", host.name)]);
            }
            let unshare = "unshare --mount --pid --uts --ipc --kill-child --mount-proc sh -c".split(' ');
            member.wrapper = unshare.chain([INIT, "init", &host.name]).map(Into::into).collect();
            member.wrapper.push(root.into());
            member.keep_log_in(plan.out)?;
            members.push(member);
        }
        let version = format!("--kubernetes-version={}", plan.args.kubernetes_version);
        let encryption = plan.args.pod_encryption.as_ref();
        let gates = plan.args.feature_gates.as_ref();
        let builder = ClusterBuilder::on(ground)
            .runtime("embedded")
            .flags([format!("--registries={}", registries.display())])
            .flags(plan.previous.is_none().then_some(version))
            .flags(gates.map(|gates| format!("--feature-gates={gates}")))
            .flags(encryption.map(|value| format!("--pod-encryption={value}")));
        let mut builder = match plan.args.through {
            EntryPoint::Leader => builder,
            EntryPoint::Worker => builder.formation(1, 1),
            EntryPoint::Node => builder.formation(1, 0).nodes(members.len() - 1),
        };
        if plan.args.through == EntryPoint::Node && plan.previous.is_none() {
            // A node gets a secret setting only after a command.
            builder = builder.command(&["config", "adopt", "registries"]);
        }
        builder.start(&mut members).await?;
        if plan.previous.is_some() {
            let image = format!("registry.k8s.io/pause:{}", plan.version.pause);
            Box::pin(upgrade::perform(
                &members,
                &binary,
                plan.args.kubernetes_version,
                &image,
            ))
            .await?;
        }
        Ok(Self {
            members,
            _registry: registry,
            _resolver: resolver,
        })
    }

    /// Waits until roles are stable and returns the kubeconfig of the member in that role.
    pub(crate) async fn kubeconfig(&self, entry: EntryPoint) -> anyhow::Result<PathBuf> {
        let settled = |status: &StatusReport| status.unsettled().map_or(Ok(()), Err);
        let status = self.members[0].until("roles are stable", SETTLED, settled).await?;
        let name = match entry {
            EntryPoint::Leader => status.leader_name(),
            EntryPoint::Worker | EntryPoint::Node => status.names_of("worker").first().copied(),
        };
        let member = self.members.iter().find(|member| Some(member.name.as_str()) == name);
        let member = member.with_context(|| format!("the cluster has no {entry:?}: {status:?}"))?;
        println!("sending requests to {} ({entry:?})", member.name);
        if entry != EntryPoint::Node {
            return Ok(member.kubeconfig());
        }
        // A node has no admin credentials, so point the control member's kubeconfig at the node.
        let control = &self.members[0];
        let text = fs::read_to_string(control.kubeconfig())?;
        let server = regex::Regex::new("https://[^\\s\"]+")?;
        let path = control.kubeconfig().with_extension("node");
        fs::write(
            &path,
            &*server.replace(&text, format!("https://{}", member.addresses.api)),
        )?;
        Ok(path)
    }

    /// Kills the members. Returns the names of those that had already exited.
    pub(crate) async fn stop(&mut self) -> anyhow::Result<Vec<String>> {
        let mut exited = Vec::new();
        for member in &mut self.members {
            match member.is_running() {
                true => member.kill().await?,
                false => exited.push(member.name.clone()),
            }
        }
        Ok(exited)
    }
}

/// Starts an upstream DNS server that answers NXDOMAIN to everything, so that lookups along a search path do not time out.
pub(crate) fn resolver(debian: &Path, out: &Path) -> anyhow::Result<Child> {
    Command::new(debian.join("usr/sbin/dnsmasq"))
        .args(["--keep-in-foreground", "--conf-file=/dev/null", "--user=root"])
        .args(["--pid-file=", "--log-facility=-", "--no-resolv", "--no-hosts"])
        .arg("--address=/#/")
        .env("LD_LIBRARY_PATH", debian::library_path(debian))
        .stdin(Stdio::null())
        .stderr(fs::File::create(out.join("dnsmasq.log"))?)
        .kill_on_drop(true)
        .spawn()
        .context("failed to start dnsmasq")
}
