//! Node addresses and certificate SANs on a host whose network comes up late and then changes.

use std::process::Stdio;

use anyhow::Context;
use engenho_harness::{Kubectl, NetnsTestbed, eventually, run};
use tokio::process::Command;

use super::SOON;
use crate::support::{binary, side_by_side};

#[test]
fn the_node_and_its_certificate_follow_the_default_route() {
    if let Some(reason) = crate::pods::missing() {
        return eprintln!("skipped: {reason}");
    }
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let ground = NetnsTestbed::new(1, dir.path())?;
        let (host, config) = (&ground.hosts()[0], dir.path().join("config.toml"));
        let kubectl = Kubectl::all(dir.path()).into_iter().next().context("no kubectl")?;
        let shell = async |script: &str| {
            let mut command = Command::from(host.netns.command("sh"));
            command
                .args(["-ec", script])
                .env("K", kubectl.binary())
                .env("HOME", dir.path());
            command.env("KUBECONFIG", host.data_dir.join("admin.kubeconfig"));
            run(command, SOON).await?.ok()
        };
        let until = async |script: &str, wanted: &str| {
            let has_it = async || {
                shell(script)
                    .await
                    .and_then(|text| (text == wanted).then_some(()).context(text))
            };
            eventually(script, SOON, has_it).await
        };
        shell("ip address flush scope global").await?;
        std::fs::write(&config, "")?;
        let mut member = Command::from(host.netns.command(binary()));
        member
            .args(["up", "--name=n1", "--runtime=none", "--stop-with-stdin", "--config"])
            .arg(&config);
        member
            .arg("--data-dir")
            .arg(&host.data_dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut member = member.kill_on_drop(true).spawn()?;
        until("$K get --raw /readyz", "ok").await?;

        shell("ip link add lan type veth peer name virbr0; ip link set lan up; ip link set virbr0 up").await?;
        shell("ip address add 10.0.0.1/24 dev virbr0").await?;
        for address in ["192.168.1.10", "192.168.1.77"] {
            shell(&format!(
                "ip address flush lan; ip address add {address}/24 dev lan; ip route add default via 192.168.1.1"
            ))
            .await?;
            let at = format!("$K --server https://{address}:6443 get -o");
            until(
                &format!("{at} 'jsonpath={{.status.addresses[?(@.type==\"InternalIP\")].address}}' node n1"),
                address,
            )
            .await?;
            until(
                &format!("{at} 'jsonpath={{.endpoints[*].addresses[*]}}' endpointslice kubernetes"),
                address,
            )
            .await?;
        }
        let by_name = "$K --server https://192.168.1.77:6443 --tls-server-name lb.example get --raw /readyz";
        assert!(shell(by_name).await.is_err());
        std::fs::write(&config, "tls-san = ['lb.example']")?;
        until(by_name, "ok").await?;
        // `wait` closes the member's standard input, which stops it.
        assert!(tokio::time::timeout(SOON, member.wait()).await??.success());
        ground.remove()
    });
}
