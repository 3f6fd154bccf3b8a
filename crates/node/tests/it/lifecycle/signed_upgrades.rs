//! Upgrades in a cluster with release keys. Keys and signatures are made with openssl, as the manual describes.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use engenho_harness::{CliOutput, Cluster, MemberProcess, run, run_cli};
use engenho_host::VERSION;
use engenho_host::machine_info::architecture;
use serde_json::json;

use super::cli_json;
use super::upgrades::{ROLLOUT, add, installed};
use crate::support::{SETTLED, binary, side_by_side};

/// Runs a program in `dir`, and returns the first word of its output.
fn tool(dir: &Path, line: &str) -> anyhow::Result<String> {
    let words = Vec::from_iter(line.split(' '));
    let output = Command::new(words[0]).args(&words[1..]).current_dir(dir).output();
    let output = output.with_context(|| format!("failed to run {line}"))?;
    ensure!(output.status.success(), "{line}: {output:?}");
    let printed = String::from_utf8(output.stdout)?;
    Ok(printed.split(' ').next().unwrap_or_default().to_owned())
}

/// Creates `NAME.key` and `NAME.pub`, and returns the fingerprint.
fn generate_key(dir: &Path, name: &str) -> anyhow::Result<String> {
    tool(dir, &format!("openssl genpkey -algorithm ed25519 -out {name}.key"))?;
    tool(dir, &format!("openssl pkey -in {name}.key -pubout -out {name}.pub"))?;
    tool(
        dir,
        &format!("openssl pkey -in {name}.key -pubout -outform DER -out der"),
    )?;
    Ok(format!("sha256:{}", tool(dir, "sha256sum der")?))
}

fn sign(dir: &Path, key: &str, version: &str, architecture: &str, sha256: &str) -> anyhow::Result<()> {
    let text = format!("engenho-release 1\nversion {version}\nbinary {architecture} {sha256}\n");
    fs::write(dir.join("MANIFEST"), text)?;
    let line = format!("openssl pkeyutl -sign -rawin -inkey {key}.key -in MANIFEST -out MANIFEST.sig");
    tool(dir, &line).map(drop)
}

async fn upgrade(member: &MemberProcess, dir: &Path, line: &str) -> anyhow::Result<CliOutput> {
    let mut command = member.command(&Vec::from_iter(["upgrade"].into_iter().chain(line.split(' '))));
    command.current_dir(dir);
    run(command, ROLLOUT).await
}

/// Checks that `engenho upgrade` fails with this code and text.
async fn refused(member: &MemberProcess, dir: &Path, line: &str, code: i32, expected: &str) -> anyhow::Result<()> {
    let said = upgrade(member, dir, line).await?.refused(code)?;
    ensure!(said.contains(expected), "{line}: {said}");
    Ok(())
}

#[test]
fn binary_is_refused_before_it_runs_unless_a_release_key_has_signed_it() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        add(&mut cluster, binary(), &[]).await?;
        let (dir, member) = (cluster.root(), &cluster.members[0]);
        fs::create_dir_all(dir.join("new/bin"))?;
        let (new, start) = (dir.join("new/bin/engenho"), "new/bin/engenho --yes");
        fs::copy("/bin/true", &new)?;
        let (owner, sha256) = (generate_key(dir, "owner")?, tool(dir, "sha256sum new/bin/engenho")?);
        generate_key(dir, "other")?;

        refused(member, dir, &format!("{start} --manifest M"), 4, "has no release key").await?;
        refused(member, dir, "keys add owner.key", 2, "it has a private key").await?;
        ensure!(upgrade(member, dir, "keys add owner.pub").await?.ok()?.trim() == owner);
        let unsigned = engenho_upgrade::check_binary(member.data_dir(), &new);
        ensure!(unsigned.is_err(), "the key is not on disk when the command returns");
        refused(member, dir, start, 4, "has no signed manifest").await?;
        for (key, architecture, sha256, expected) in [
            (
                "other",
                architecture(),
                sha256.clone(),
                "is not signed by a release key",
            ),
            ("owner", "s390x", sha256.clone(), "lists no binary for"),
            ("owner", architecture(), "0".repeat(64), "its SHA-256 differs"),
            // Only a verified file is run, and found not to be engenho.
            ("owner", architecture(), sha256.clone(), "printed invalid output"),
        ] {
            sign(dir, key, VERSION, architecture, &sha256)?;
            refused(member, dir, start, 4, expected).await?;
        }
        ensure!(engenho_upgrade::check_binary(member.data_dir(), &new)? == Some(owner.clone()));
        fs::copy("/bin/false", &new)?;
        ensure!(engenho_upgrade::check_binary(member.data_dir(), &new).is_err());

        refused(member, dir, &format!("keys remove {owner}"), 2, "requires confirmation").await?;
        upgrade(member, dir, &format!("keys remove {owner} --yes"))
            .await?
            .ok()?;
        ensure!(cli_json(member, &["upgrade", "keys"]).await?["keys"] == json!([]));
        cluster.finish().await
    });
}

#[test]
#[ignore = "copies the binary many times; `.ci/extended upgrade` runs it"]
fn installed_binary_can_be_verified_without_its_download() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let dir = cluster.root().to_owned();
        let owner = generate_key(&dir, "owner")?;
        upgrade(&cluster.members[0], &dir, "keys add owner.pub").await?.ok()?;
        cluster.stop_all(SETTLED).await?;
        let (root, new) = (dir.join("image"), dir.join("new"));
        let data = root.join("var/lib/engenho");
        fs::create_dir_all(&data)?;
        fs::copy(
            cluster.members[0].data_dir().join("member.bin"),
            data.join("member.bin"),
        )?;
        fs::copy(binary(), &new)?;
        let in_root = format!("--root={}", root.display());
        let install = ["install", "--init=systemd", in_root.as_str()];
        run_cli(&new, &install).await?.refused(4)?;

        sign(&dir, "owner", VERSION, architecture(), &tool(&dir, "sha256sum new")?)?;
        run_cli(&new, &install).await?.ok()?;
        fs::remove_file(dir.join("MANIFEST"))?;
        ensure!(engenho_upgrade::check_binary(&data, &root.join("usr/local/bin/engenho"))? == Some(owner));
        run_cli(&new, &["uninstall", &in_root]).await?.ok()?;
        ensure!(!root.join("usr/local/share/doc/engenho").exists());
        Ok(())
    });
}

#[test]
#[ignore = "copies the binary many times; `.ci/extended upgrade` runs it"]
fn members_run_only_signed_binaries_or_their_previous_one() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        for _ in 0..2 {
            add(&mut cluster, binary(), &[]).await?;
        }
        cluster.settled(SETTLED).await?;
        let (dir, first) = (cluster.root(), &cluster.members[0]);
        fs::copy(binary(), dir.join("new"))?;
        fs::OpenOptions::new()
            .append(true)
            .open(dir.join("new"))?
            .write_all(b"+")?;
        let (owner, sha256) = (generate_key(dir, "owner")?, tool(dir, "sha256sum new")?);
        upgrade(first, dir, "keys add owner.pub").await?.ok()?;
        refused(first, dir, "new --yes --rollback", 4, "is not the binary that").await?;
        sign(dir, "owner", "9.9.9", architecture(), &sha256)?;
        refused(first, dir, "new --yes", 4, "is that of 9.9.9").await?;

        sign(dir, "owner", VERSION, architecture(), &sha256)?;
        let done = upgrade(first, dir, "new --yes").await?;
        done.ok().with_context(|| cluster.tails(30))?;
        let verified = cli_json(first, &["chain", "verify"]).await?;
        let recorded = &verified["release"]["upgrades"][0];
        ensure!(recorded["signer"] == owner, "{verified}");
        ensure!(recorded["verifiedBy"] == json!(["n2", "n1"]), "{verified}");

        // A member decides by its own previous binary, whatever the first one has accepted.
        let (previous, aside) = (
            installed(&cluster, "n2").with_added_extension("previous"),
            dir.join("aside"),
        );
        let back = "n1-engenho.previous --yes --rollback";
        fs::rename(&previous, &aside)?;
        refused(first, dir, back, 1, "n2 stays on its old binary: the new binary is not").await?;
        fs::rename(&aside, &previous)?;
        upgrade(first, dir, back)
            .await?
            .ok()
            .with_context(|| cluster.tails(30))?;
        let release = &cli_json(first, &["upgrade", "status"]).await?["release"];
        ensure!(
            release["rollback"] == true && release["verified"] == json!([]),
            "{release}"
        );
        cluster.finish().await
    });
}
