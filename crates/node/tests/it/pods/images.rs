//! Image pull secrets, and image garbage collection above the quota.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::images::{BUSYBOX, ImageBuilder, RegistryAccess, TestImage, TestRegistry};
use engenho_harness::{eventually, eventually_every};
use serde_json::{Value, json};

use super::SOON;
use super::namespaced::Namespaced;
use super::objects::pod;

const USED: &str = "localhost/tests/used:1";
const SPARE: &str = "localhost/tests/spare:1";
/// The end of the name of an image from a registry.
const UNUSED: &str = "unused:1";

fn with_file(name: &str) -> anyhow::Result<TestImage> {
    Ok(ImageBuilder::new()
        .busybox(Path::new(BUSYBOX))?
        .file(name, 0o644, name)
        .build())
}

fn sleeping(name: &str, image: &str, policy: &str) -> Value {
    let mut pod = pod(name, &["sleep", "10000"]);
    let container = &mut pod["spec"]["containers"][0];
    (container["image"], container["imagePullPolicy"]) = (image.into(), policy.into());
    pod
}

/// An image in a private registry is available only to the pod that has the pull secret.
pub(crate) async fn private(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let session = world.session();
    let runtime = tokio::runtime::Handle::current();
    let registry = world
        .ground
        .host("n1")?
        .netns
        .run(|| Ok(runtime.block_on(TestRegistry::start())?))?;
    registry.allow(RegistryAccess::Token("ana".into(), "secret".into()));
    let (image, server) = (registry.push("private:1", &with_file("private")?), registry.address);
    session
        .apply(&[
            sleeping("stranger", &image, "Always"),
            sleeping("modest", &image, "Never"),
        ])
        .await?;
    for (pod, reason) in [("stranger", "Pull"), ("modest", "ErrImageNeverPull")] {
        eventually(reason, SOON, async || {
            let state = session.pod(pod).await?["status"]["containerStatuses"][0]["state"].clone();
            ensure!(
                state["waiting"]["reason"]
                    .as_str()
                    .is_some_and(|told| told.contains(reason)),
                "{state}"
            );
            Ok(())
        })
        .await?;
    }
    session
        .ok(&format!(
            "create secret docker-registry key --docker-server={server} --docker-username=ana --docker-password=secret"
        ))
        .await?;
    let mut owner = sleeping("owner", &image, "Always");
    owner["spec"]["imagePullSecrets"] = json!([{"name": "key"}]);
    session.apply(&[owner]).await?;
    let status = session.ready("app=owner", 1).await?[0]["status"].to_string();
    ensure!(!status.contains("ContainersNotReady"), "{status}");
    session.shell("owner", "test -f /private").await?;
    session
        .ok("delete pod stranger modest owner --wait=false")
        .await
        .map(drop)
}

/// Pods run the latest build of a tag under every pull policy, and their Events say how they got it.
pub(crate) async fn moved_tag(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let (session, runtime) = (world.session(), tokio::runtime::Handle::current());
    let registry = world
        .ground
        .host("n1")?
        .netns
        .run(|| Ok(runtime.block_on(TestRegistry::start())?))?;
    let image = registry.push("moved:1", &with_file("pushed")?);
    let run = async |name: &str, policy: &str, file: &str, event: &str| {
        let mut once = sleeping(name, &image, policy);
        once["spec"]["containers"][0]["args"] = json!(["cat", file]);
        once["spec"]["restartPolicy"] = "Never".into();
        session.succeeds(once).await?;
        eventually(event, SOON, async || {
            let events = session
                .ok(&format!("get events --field-selector involvedObject.name={name}"))
                .await?;
            ensure!(events.contains(event) && events.contains("Started"), "{events}");
            ensure!(
                events.contains("Pulled") != events.contains("ImageFallback"),
                "{events}"
            );
            Ok(())
        })
        .await
    };
    run("pushed", "Always", "/pushed", "Successfully pulled").await?;
    for (name, policy, event) in [
        ("first", "IfNotPresent", "was updated"),
        ("second", "Never", "was updated"),
        ("third", "Always", "from another member"),
    ] {
        world.cluster.member("n2")?.import(&with_file(name)?, &image).await?;
        run(name, policy, &format!("/{name}"), event).await?;
    }
    drop(registry);
    run("outage", "Always", "/third", "ImageFallback").await
}

/// Adds three unpinned images: an import that a pod uses, one that nothing names, and one from a registry. They
/// become eligible for collection after two minutes.
pub(crate) async fn import_collectable(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let member = world.cluster.member("n1")?;
    member.import(&with_file("used")?, USED).await?;
    world.session().apply(&[sleeping("user", USED, "Never")]).await?;
    world.session().ready("app=user", 1).await?;
    member.import(&with_file("spare")?, SPARE).await?;
    let runtime = tokio::runtime::Handle::current();
    let host = world.ground.host("n1")?;
    let registry = host.netns.run(|| Ok(runtime.block_on(TestRegistry::start())?))?;
    let unused = registry.push(UNUSED, &with_file("unused")?);
    member.cli(&["image", "pull", &unused]).await?.ok().map(drop)
}

/// While new images keep arriving from another member, only the unused one from the registry is collected.
pub(crate) async fn collected(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let (member, source) = (world.cluster.member("n1")?, world.cluster.member("n2")?);
    let mut round = 0;
    // The image must be two minutes old, and collection runs once a minute. The pause leaves CPU time to other tests.
    let pause = Duration::from_secs(3);
    eventually_every("the image without a pod is gone", 5 * SOON, pause, async || {
        round += 1;
        let name = format!("localhost/tests/passing:{round}");
        source.import(&with_file(&format!("passing-{round}"))?, &name).await?;
        world
            .session()
            .succeeds({
                let mut once = sleeping("passing", &name, "IfNotPresent");
                once["spec"]["containers"][0]["args"] = json!(["cat", format!("/passing-{round}")]);
                once["spec"]["restartPolicy"] = "Never".into();
                once
            })
            .await
            .expect("each new image runs");
        let list = member.cli(&["image", "list"]).await?.ok()?;
        assert!(list.contains(USED) && list.contains("tests/server"), "{list}");
        assert!(list.contains(SPARE), "{list}");
        (!list.contains(UNUSED)).then_some(()).context(list)
    })
    .await?;
    world.session().shell("user", "grep used /used").await?;
    world.session().ok("delete pod user --wait=false").await.map(drop)
}
