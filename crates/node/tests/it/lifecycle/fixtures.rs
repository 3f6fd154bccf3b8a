//! Data directories of each format level, in `tests/fixtures`. Their keys belong to no real cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use engenho_harness::images::TestImage;
use engenho_harness::{Cluster, eventually};
use revoada_core::format;
use revoada_core::release::{ReleaseKey, ReleaseSigner};

use super::{cli_json, populate, start, verify};
use crate::support::{READY, binary, create, side_by_side};

const IMAGE: &str = "localhost/fixture:1";

fn fixture(level: u64) -> PathBuf {
    Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap()).join(format!("tests/fixtures/level-{level}.tar.gz"))
}

fn release_key() -> ReleaseKey {
    ReleaseSigner::from_seed(&[6; 32]).key()
}

fn tar(action: &str, archive: &Path, dir: &Path, rest: &[&str]) -> anyhow::Result<()> {
    let status = Command::new("tar")
        .arg(action)
        .arg(archive)
        .arg("-C")
        .arg(dir)
        .args(rest)
        .status()?;
    ensure!(status.success(), "tar failed on {}", archive.display());
    Ok(())
}

#[test]
fn data_of_every_level_opens() {
    side_by_side(async || {
        for level in format::FIRST..=format::SUPPORTED.max {
            let mut cluster = Cluster::empty(binary())?;
            tar("-xzf", &fixture(level.into()), cluster.root(), &["--no-same-owner"])?;
            let mut member = cluster.next_member();
            // The image is old and unused, so a nearly full disk would get it removed.
            member.flags.push(format!("--pin-image={IMAGE}"));
            start(&mut member).await?;
            verify(&member).await?;
            ensure!(member.cli(&["image", "list"]).await?.ok()?.contains(IMAGE));
            let status = eventually("the level of older data has risen", READY, async || {
                let status = cli_json(&member, &["status"]).await?;
                ensure!(status["formatLevel"] == level.max(format::BASE), "{status}");
                Ok(status)
            })
            .await?;
            let version = if level <= format::RECEIPTS { "1.34" } else { "1.36" };
            ensure!(status["kubernetes"]["version"] == version, "{status}");
            if format::has_base(level) {
                ensure!(status["release"]["keys"][0] == release_key().to_string(), "{status}");
            }
            let bundle = cluster.root().join("chain.json");
            member
                .cli(&["chain", "verify", "--bundle", &bundle.to_string_lossy()])
                .await?
                .ok()?;
            create(&member.api()?, "new").await?;
            cluster.members.push(member);
            cluster.finish().await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "writes the fixture of the highest level that ENGENHO_TEST_BINARY supports"]
fn write_fixture() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster
            .add(&["--kubernetes-version=1.36", "--cluster-domain=fixture.test"])
            .await?;
        let (root, member) = (cluster.root().to_owned(), &mut cluster.members[0]);
        let level = cli_json(member, &["version"]).await?["formatLevels"]["max"]
            .as_u64()
            .unwrap_or(1);
        if level > 2 {
            member.ticket_with(&["--node"]).await?;
            member.cli(&["kubeconfig", "--user", "ana"]).await?.ok()?;
        }
        if level >= u64::from(format::RELEASE_KEYS) {
            let key = root.join("release.pub");
            std::fs::write(&key, release_key().to_pem())?;
            member
                .cli(&["upgrade", "keys", "add", &key.to_string_lossy()])
                .await?
                .ok()?;
        }
        populate(member).await?;
        member.import(&TestImage::noise(1024, 0), IMAGE).await?;
        member.cli(&["formation", "set", "--standbys", "1"]).await?.ok()?;
        member
            .cli(&["chain", "export", "--out", &root.join("chain.json").to_string_lossy()])
            .await?
            .ok()?;
        member.stop(READY).await?;
        tar(
            "-czf",
            &fixture(level),
            &root,
            &["--sparse", "--exclude=reserve", "n1", "chain.json"],
        )?;
        cluster.finish().await
    });
}
