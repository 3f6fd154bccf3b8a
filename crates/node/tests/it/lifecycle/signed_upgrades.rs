//! Upgrades in a cluster with release keys. Keys and signatures are made with openssl, as the manual describes.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use engenho_harness::{CliOutput, Cluster, MemberProcess, run};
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

#[test]
fn members_run_only_signed_binaries_or_their_previous_one() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        for _ in 0..2 {
            add(&mut cluster, binary(), &[]).await?;
        }
        cluster.settled(SETTLED).await?;
        let (dir, first) = (cluster.root().join("release"), &cluster.members[0]);
        let refused = async |line: &str, code: i32, expected: &str| {
            let said = upgrade(first, &dir, line).await?.refused(code)?;
            ensure!(said.contains(expected), "{line}: {said}");
            anyhow::Ok(())
        };
        fs::create_dir_all(dir.join("new/bin"))?;
        let (new, start) = (dir.join("new/bin/engenho"), "new/bin/engenho --yes");
        fs::copy(binary(), &new)?;
        fs::OpenOptions::new().append(true).open(&new)?.write_all(b"+")?;
        let (owner, sha256) = (generate_key(&dir, "owner")?, tool(&dir, "sha256sum new/bin/engenho")?);
        generate_key(&dir, "other")?;

        refused("new/bin/engenho --yes --manifest MANIFEST", 4, "has no release key").await?;
        refused("keys add owner.key", 2, "it has a private key").await?;
        ensure!(upgrade(first, &dir, "keys add owner.pub").await?.ok()?.trim() == owner);
        refused(start, 4, "has no signed manifest").await?;
        refused("new/bin/engenho --yes --rollback", 4, "is not the binary that").await?;
        let (version, architecture) = (engenho_host::VERSION, engenho_host::machine_info::architecture());
        for (key, version, architecture, expected) in [
            ("other", version, architecture, "is not signed by a release key"),
            ("owner", version, "s390x", "lists no binary for"),
            ("owner", "9.9.9", architecture, "is that of 9.9.9"),
        ] {
            sign(&dir, key, version, architecture, &sha256)?;
            refused(start, 4, expected).await?;
        }
        sign(&dir, "owner", version, architecture, &sha256)?;
        // If it were run first, the error would be about its output.
        refused("/bin/true --yes --manifest MANIFEST", 4, "its SHA-256 differs").await?;
        let data_dir = cluster.members[1].data_dir();
        ensure!(engenho_upgrade::check_binary(data_dir, &new)? == Some(owner.clone()));
        ensure!(engenho_upgrade::check_binary(data_dir, Path::new("/bin/true")).is_err());

        let done = upgrade(first, &dir, start).await?;
        done.ok().with_context(|| cluster.tails(30))?;
        let verified = cli_json(first, &["chain", "verify"]).await?;
        let recorded = &verified["release"]["upgrades"][0];
        ensure!(recorded["signer"] == owner, "{verified}");
        ensure!(recorded["verifiedBy"] == json!(["n2", "n1"]), "{verified}");

        // A member decides by its own previous binary, whatever the first one has accepted.
        let previous = installed(&cluster, "n2").with_added_extension("previous");
        fs::remove_file(&previous)?;
        let back = "../n1-engenho.previous --yes --rollback";
        refused(back, 1, "n2 stays on its old binary: the new binary is not").await?;
        let log = first.cli(&["chain", "log"]).await?.ok()?;
        ensure!(log.contains("rollback without a signature"), "{log}");

        refused(&format!("keys remove {owner}"), 2, "requires confirmation").await?;
        cluster.finish().await
    });
}
