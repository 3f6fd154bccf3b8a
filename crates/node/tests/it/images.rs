//! Images between members on slow links, without any registry.

use anyhow::ensure;
use engenho_harness::images::TestImage;
use engenho_harness::{Cluster, Ground};

use crate::support::{READY, alone, binary};

const NAME: &str = "localhost/tests/noise:1";
const BYTES: u64 = 24 << 20;

#[test]
fn air_gapped_images() {
    if let Some(reason) = Ground::missing() {
        return eprintln!("skipped: {reason}");
    }
    alone(async || {
        let mut cluster = Cluster::empty(binary())?;
        let ground = Ground::new(3, cluster.root())?;
        ground.grow(&mut cluster, 3, &[]).await?;
        let [source, middle, last] = &mut cluster.members[..] else {
            anyhow::bail!("not three members")
        };
        source.import(&TestImage::noise(BYTES as usize, 0), NAME).await?;
        ground.limit("n1", Some(16_000))?;

        // They line up, and the one in the middle is killed.
        middle.until_got(NAME, 0).await?;
        last.until_got(NAME, 0).await?;
        let interrupted = middle.pull(NAME);
        middle.until_got(NAME, 1).await?;
        let pulled = last.pull(NAME);
        last.until_got(NAME, BYTES / 4).await?;
        middle.kill().await?;
        ensure!(interrupted.await?.is_err(), "it was done before it was killed");
        ground.limit("n1", None)?;
        pulled.await??;
        let sent = source.image_figure(NAME, "bytesSent").await?;
        ensure!(sent < BYTES * 5 / 4, "the source sent {sent} bytes");

        middle.up()?;
        middle.ready(READY).await?;
        middle.until_got(NAME, 0).await?;
        middle.pull(NAME).await??;
        let rest = middle.image_figure(NAME, "bytesFromPeers").await?;
        ensure!(rest < BYTES * 7 / 8, "{rest} bytes came after the restart");
        let table = middle.cli(&["image", "peers", NAME]).await?.ok()?;
        ensure!(table.matches("n1, n2, n3").count() == 3, "{table}");
        cluster.kill_all().await?;
        ground.remove()?;
        cluster.finish().await
    });
}
