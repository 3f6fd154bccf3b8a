//! A signed image on real hosts that have no registry, and the pod's page in the console.

use std::path::Path;

use anyhow::ensure;
use engenho_harness::eventually;
use engenho_harness::images::{BUSYBOX, ImageBuilder};
use serde_json::json;

use super::SOON;
use super::world::{HostKind, World, on_hosts};
use crate::attest::registry::{self, BUNDLE, HOST};
use crate::attest::{Shell, assert_contains, cli, console, has_programs};

#[test]
fn a_node_runs_the_verified_digest_and_gets_its_signatures() {
    if !has_programs(&registry::PROGRAMS) {
        return;
    }
    on_hosts(
        &[HostKind::Serves, HostKind::IsNode],
        Some(1),
        async |world: &mut World| {
            let (shell, session, name) = (
                Shell::new(world.cluster.root())?,
                world.session(),
                format!("{HOST}/app:1"),
            );
            let (control, node) = (world.cluster.member("n1")?, world.cluster.member("n2")?);
            let image = |text: &str| {
                anyhow::Ok(
                    ImageBuilder::new()
                        .busybox(Path::new(BUSYBOX))?
                        .cmd(&["/bin/sh", "-c", &format!("echo '{text}'; sleep 600")])
                        .build(),
                )
            };
            // The node has another image under the same tag.
            node.import(&image("impostor")?, &name).await?;
            let _registry = registry::start(&shell).await?;
            let digest = registry::push(
                &shell,
                &image("<b>signed</b>")?,
                "app",
                &format!("{BUNDLE} --key good.key"),
            )
            .await?;
            shell
                .run(&format!(
                    "crane pull --format oci --annotate-ref {name} {HOST}/app:{} out; tar -C out -cf app.tar .",
                    digest.replace(':', "-")
                ))
                .await?;
            cli(control, &format!("image import {}", shell.path("app.tar")))
                .await?
                .ok()?;
            session.apply(&[registry::policy(&shell).await?]).await?;
            session.ok(&format!("run app --image {name}")).await?;
            session.ok("wait --for=condition=Ready pod/app --timeout=60s").await?;
            // A pod is ready before its script has printed anything.
            let log = eventually("the pod has logged a line", SOON, async || {
                let log = session.ok("logs app").await?;
                ensure!(!log.is_empty(), "the log is empty");
                Ok(log)
            })
            .await?;
            assert_contains(&log, "signed");
            eventually("the node has the signatures", SOON, async || {
                Ok(node.data_dir().join("images/signatures").join(&digest).metadata()?)
            })
            .await?;
            if console::has_browser() {
                console::browse(
                    control,
                    "pod",
                    json!({"name": "app", "line": "<b>signed</b>", "image": "tests/server"}),
                )
                .await?;
            }
            Ok(())
        },
    );
}
