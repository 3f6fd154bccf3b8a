//! A tag means the build that was last pushed or imported, on every member.

use engenho_content::testing::{Access, Faults, TestImage, TestRegistry};
use engenho_content::{
    Carried, Credentials, Images, ImagesOptions, Platform, Reference, Signature, SignatureFormat, TagSource,
};
use engenho_peers::SecondCopies;
use futures_util::FutureExt as _;

use crate::it::{Machine, World};

impl Machine {
    /// Returns the seed of the image that a tag names on this member.
    fn build(&self, name: &str) -> u8 {
        let id = &self.images.find(name).unwrap().id;
        (0..4)
            .find(|seed| TestImage::noise(1_000, *seed).blobs.contains_key(id))
            .unwrap()
    }

    /// Takes a build that another runtime has pulled.
    async fn carry(&self, name: &str, seed: u8, pulled_secs: u64) {
        let layout = tempfile::tempdir().unwrap();
        TestImage::write_layout(layout.path(), &[(&TestImage::noise(1_000, seed), None)]).unwrap();
        let mut carried = Carried::new(name.parse().unwrap());
        carried.pulled_secs = Some(pulled_secs);
        carried.namespaces.insert("shop".to_owned());
        let path = layout.path().join("index.json");
        let mut index: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        index["manifests"][0]["annotations"] = serde_json::json!(carried.annotations());
        std::fs::write(path, index.to_string()).unwrap();
        self.images.import(layout.path()).await.unwrap();
        self.exchange.announce(name).await;
    }

    /// Acts as for the pull policy `Always`.
    async fn pulled(&self, name: &str) -> (u8, TagSource) {
        let observer = self.images.observe_tag(name);
        self.images.pull(name, None, None).await.unwrap();
        (self.build(name), observer.source())
    }

    /// Acts as for the other pull policies. Returns the build and any warning.
    async fn cached(&self, name: &str) -> (u8, Option<String>) {
        let id = self.images.find(name).unwrap().id.to_string();
        let warning = self.images.refresh(name, &id).await.warning;
        (self.build(name), warning)
    }
}

/// Returns members that all have build 1 of a tag that the registry lacks.
async fn imported(count: u8) -> (World, String) {
    let world = World::new(count, 1_000).await;
    let name = world.name.replace("app:1", "own:1");
    world.machines[0].import(&name, 1).await;
    for machine in &world.machines {
        assert_eq!(machine.pulled(&name).await, (1, TagSource::Import));
    }
    (world, name)
}

#[tokio::test(flavor = "multi_thread")]
async fn last_import_wins_also_if_it_is_an_older_build() {
    let (world, name) = imported(3).await;
    for (importer, build) in [(0, 2), (1, 1), (2, 2), (0, 1)] {
        world.machines[importer].import(&name, build).await;
        assert_eq!(
            world.machines[(importer + 1) % 3].pulled(&name).await,
            (build, TagSource::Import)
        );
        let requests = world.registry.requests();
        assert_eq!(world.machines[(importer + 2) % 3].cached(&name).await, (build, None));
        assert_eq!(world.registry.requests(), requests);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_the_image_fetches_only_an_import() {
    let world = World::new(2, 1_000).await;
    let imported = world.name.replace("app:1", "own:1");
    world.machines[0].import(&imported, 1).await;
    world.machines[0].images.pull(&world.name, None, None).await.unwrap();
    let requests = world.registry.requests();
    let other = &world.machines[1];
    assert!(other.images.refresh(&imported, "").await.replacement.is_some());
    assert_eq!(other.build(&imported), 1);
    assert_eq!(other.images.refresh(&world.name, "").await.replacement, None);
    assert!(other.images.find(&world.name).is_none());
    assert_eq!(world.registry.requests(), requests);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_missed_an_import_warns_until_it_gets_the_build() {
    let (world, name) = imported(3).await;
    let late = world.roster.lock().remove(2);
    world.machines[0].import(&name, 2).await;
    let importer = std::mem::replace(&mut world.roster.lock()[0], late);
    let late = &world.machines[2];
    assert!(matches!(late.cached(&name).await, (1, Some(why)) if why.contains("no reachable member")));
    assert!(matches!(late.pulled(&name).await, (1, TagSource::Unconfirmed(_))));
    world.roster.lock().push(importer);
    assert_eq!(late.cached(&name).await, (2, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_a_majority_warns() {
    let (world, name) = imported(2).await;
    let importer = world.roster.lock().remove(0);
    world.suspects.lock().push(importer);
    assert!(matches!(world.machines[1].cached(&name).await, (1, Some(why)) if why.contains("1 of 2 members")));
}

#[tokio::test(flavor = "multi_thread")]
async fn pushes_and_imports_replace_each_other_in_order() {
    let world = World::new(2, 1_000).await;
    let first = &world.machines[0];
    let second = &world.machines[1];
    let name = &world.name;
    first.import(name, 1).await;
    assert_eq!(second.pulled(name).await, (1, TagSource::Import));
    for build in [2, 0, 2] {
        world.registry.push("app:1", &TestImage::noise(1_000, build));
        assert_eq!(second.pulled(name).await, (build, TagSource::Registry));
        assert_eq!(first.cached(name).await, (build, None));
    }
    world.close_registry();
    assert!(matches!(first.pulled(name).await, (2, TagSource::Unconfirmed(why)) if why.contains("unavailable")));
    let resolved = first.images.resolve(&name.parse().unwrap(), None).await;
    assert!(resolved.unwrap().1.unwrap().contains("unavailable"));
    first.import(name, 3).await;
    world.registry.fail(Faults::default());
    assert_eq!(second.pulled(name).await, (3, TagSource::Import));
    for machine in &world.machines {
        machine.images.remove(name).await.unwrap();
    }
    assert_eq!(first.pulled(name).await, (2, TagSource::Registry));
}

#[tokio::test(flavor = "multi_thread")]
async fn push_of_unknown_age_warns_until_the_next_push() {
    let world = World::new(2, 1_000).await;
    world.close_registry();
    world.machines[0].import(&world.name, 1).await;
    world.registry.fail(Faults::default());
    assert!(matches!(
        world.machines[1].pulled(&world.name).await,
        (0, TagSource::Fallback(_))
    ));
    assert!(matches!(world.machines[0].cached(&world.name).await, (1, Some(why)) if why.contains("has another")));
    world.registry.push("app:1", &TestImage::noise(1_000, 2));
    assert_eq!(world.machines[1].pulled(&world.name).await, (2, TagSource::Registry));
    assert_eq!(world.machines[0].cached(&world.name).await, (2, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn private_pull_over_an_unchecked_import_warns_at_later_starts() {
    let world = World::new(1, 1_000).await;
    let machine = &world.machines[0];
    let name = &world.name;
    world.close_registry();
    machine.import(name, 1).await;
    world.registry.fail(Faults::default());
    let credentials = Credentials::RegistryToken("secret".to_owned());
    machine.images.pull(name, Some(credentials), None).await.unwrap();
    assert!(matches!(machine.cached(name).await, (0, Some(why)) if why.contains("credentials")));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_does_not_replace_the_images_of_others() {
    let (world, name) = imported(2).await;
    let control = &world.machines[0];
    let node = &world.machines[1];
    world.nodes.lock().push(node.id);
    node.import(&name, 2).await;
    assert!(node.exchange.announce(&name).await.is_empty());
    assert!(matches!(control.cached(&name).await, (1, Some(why)) if why.contains("class node")));
    control.import(&name, 3).await;
    assert_eq!(node.cached(&name).await, (3, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn private_pull_is_neither_shared_nor_undone_by_an_earlier_import() {
    let (world, name) = imported(2).await;
    let importer = &world.machines[0];
    let puller = &world.machines[1];
    world.registry.push("own:1", &TestImage::noise(1_000, 2));
    let credentials = Credentials::RegistryToken("secret".to_owned());
    puller.images.pull(&name, Some(credentials), None).await.unwrap();
    assert_eq!(
        (importer.cached(&name).await, puller.cached(&name).await),
        ((1, None), (2, None))
    );
    importer.import(&name, 3).await;
    assert_eq!(puller.cached(&name).await, (3, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_that_bypasses_the_store_warns_of_an_import() {
    let (world, name) = imported(1).await;
    let source = |name: &str| world.machines[0].images.observe_tag(name).source();
    assert_eq!(source(&world.name), TagSource::Unknown);
    assert!(matches!(source(&name), TagSource::Fallback(why) if why.contains("mirror")));
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_member_delays_one_start_and_is_asked_again_for_its_import() {
    let world = World::new(2, 1_000).await;
    let machine = &world.machines[0];
    let hung = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = std::mem::replace(&mut world.roster.lock()[1].addresses[0], hung.local_addr().unwrap());
    machine.import(&world.name, 1).await;
    let first = machine.cached(&world.name).await;
    assert!(matches!(&first, (1, Some(why)) if why.contains("1 of 2 members")));
    assert_eq!(machine.cached(&world.name).now_or_never(), Some(first));
    world.roster.lock()[1].addresses[0] = address;
    world.machines[1].import(&world.name, 2).await;
    assert_eq!(machine.cached(&world.name).await, (2, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn import_wins_over_an_earlier_private_pull_until_the_next_push() {
    let world = World::new(3, 1_000).await;
    let name = &world.name;
    world
        .registry
        .allow(Access::Basic("user".to_owned(), "secret".to_owned()));
    let pulled = async |machine: &Machine| {
        let credentials = Credentials::Basic {
            username: "user".to_owned(),
            password: "secret".to_owned(),
        };
        let observer = machine.images.observe_tag(name);
        machine.images.pull(name, Some(credentials), None).await.unwrap();
        (machine.build(name), observer.source())
    };
    let puller = &world.machines[1];
    assert_eq!(pulled(puller).await, (0, TagSource::Registry));
    let question = format!("latest {} {name}", Platform::host());
    let answer = puller.images.answer(&question, false).await.unwrap();
    assert!(!String::from_utf8(answer).unwrap().contains("sha256"));
    for pushed in [2, 3] {
        world.machines[0].import(name, 1).await;
        for machine in &world.machines {
            assert_eq!(pulled(machine).await, (1, TagSource::Import));
        }
        world.registry.push("app:1", &TestImage::noise(1_000, pushed));
        assert_eq!(pulled(puller).await.0, pushed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_prefers_a_later_import_only_if_it_is_signed_and_trusted() {
    let world = World::new(3, 1_000).await;
    world.nodes.lock().push(world.machines[2].id);
    let tag: Reference = world.name.parse().unwrap();
    let resolve = async || world.machines[0].images.resolve(&tag, None).await.unwrap();
    let sign = async |machine: &Machine| {
        let digest = machine.images.find(&world.name).unwrap().manifest.clone();
        let signature = Signature {
            format: SignatureFormat::Bundle,
            annotations: Default::default(),
            content: "{}".to_owned(),
        };
        machine.images.keep_signatures(&digest, vec![signature]).await.unwrap();
        digest
    };
    let (pushed, _) = resolve().await;
    world.machines[2].import(&world.name, 2).await;
    sign(&world.machines[2]).await;
    assert_eq!(resolve().await.0, pushed);
    world.machines[1].import(&world.name, 1).await;
    assert!(matches!(resolve().await, (digest, Some(why)) if digest == pushed && why.contains("no signatures")));
    let imported = sign(&world.machines[1]).await;
    assert_eq!(resolve().await, (imported.clone(), None));
    world.registry.push("app:1", &TestImage::noise(1_000, 3));
    assert!(matches!(resolve().await, (digest, None) if digest != pushed && digest != imported));
}

#[tokio::test(flavor = "multi_thread")]
async fn other_platform_warns_until_its_own_import_or_a_push() {
    // A later variant is another platform, and runs the same test images.
    let variant = Platform {
        variant: "v9".to_owned(),
        ..Platform::host()
    };
    let world = World::of_platforms(vec![Platform::host(), variant], 1_000).await;
    let name = &world.name;
    let first = &world.machines[0];
    let second = &world.machines[1];
    first.import(name, 1).await;
    assert!(matches!(second.pulled(name).await, (0, TagSource::Fallback(why)) if why.contains("architecture")));
    for (ahead, behind, build) in [(first, second, 2), (second, first, 1), (first, second, 3)] {
        ahead.import(name, build).await;
        assert!(behind.cached(name).await.1.unwrap().contains("architecture"));
        behind.import(name, build).await;
        for machine in &world.machines {
            assert_eq!(machine.cached(name).await, (build, None));
        }
    }
    first.import(name, 1).await;
    world.registry.push("app:1", &TestImage::noise(1_000, 2));
    assert_eq!(second.pulled(name).await, (2, TagSource::Registry));
    assert_eq!(second.cached(name).await, (2, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_sharing_warns_of_an_imported_tag() {
    let mut world = World::new(1, 1_000).await;
    let dir = tempfile::tempdir().unwrap();
    let machine = &mut world.machines[0];
    machine.images = Images::open(ImagesOptions {
        reserve_bytes: 0,
        ..ImagesOptions::new(dir.path())
    })
    .unwrap();
    let name = &world.name;
    machine.import(name, 1).await;
    assert_eq!(machine.cached(name).await, (1, None));
    machine.images.isolate(|| true);
    assert!(matches!(machine.cached(name).await, (1, Some(why)) if why.contains("--content off")));
    assert!(matches!(machine.pulled(name).await, (0, TagSource::Fallback(why)) if why.contains("replaced")));
    assert_eq!(machine.cached(name).await, (0, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn carried_build_runs_only_while_the_registry_is_down() {
    let world = World::new(3, 1_000).await;
    let (machines, name) = (&world.machines, &world.name);
    machines[0].carry(name, 1, 100).await;
    machines[1].carry(name, 2, 300).await;
    machines[1].carry(name, 3, 200).await;
    world.close_registry();
    for machine in machines {
        assert!(matches!(machine.pulled(name).await, (2, TagSource::Fallback(_))));
    }
    world.registry.fail(Faults::default());
    machines[0].carry(name, 3, 400).await;
    assert_eq!(machines[0].pulled(name).await, (0, TagSource::Registry));
    machines[0].carry(name, 3, 400).await;
    assert_eq!(machines[0].cached(name).await, (0, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn carried_image_stays_restricted_on_every_member_until_it_is_imported() {
    let world = World::new(4, 1_000).await;
    let (machines, name) = (&world.machines, &world.name);
    world.nodes.lock().push(machines[1].id);
    machines[0].carry(name, 0, 100).await;
    let by_digest = machines[0].images.find(name).unwrap().digests.first().unwrap().clone();
    world.close_registry();
    let wrong = Some(Credentials::RegistryToken("wrong".to_owned()));
    for (machine, name, credentials) in [
        (0, name, None),
        (1, name, None),
        (2, &by_digest, None),
        (3, name, wrong),
    ] {
        let image = machines[machine].images.pull(name, credentials, None).await.unwrap();
        assert!(image.admits("shop") && !image.admits("other"), "{machine}");
    }

    let layout = tempfile::tempdir().unwrap();
    TestImage::write_layout(layout.path(), &[(&world.image, Some(name))]).unwrap();
    assert!(machines[0].images.import(layout.path()).await.unwrap()[0].is_open());
    assert!(machines[1].images.pull(name, None, None).await.unwrap().is_open());
    // Another run of `import images` does not close it again.
    machines[0].carry(name, 0, 100).await;
    assert!(machines[0].images.find(name).unwrap().is_open());
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_decides_who_else_may_use_a_carried_image() {
    let world = World::new(1, 1_000).await;
    let (machine, name) = (&world.machines[0], &world.name);
    let images = &machine.images;
    machine.carry(name, 0, 100).await;
    world.registry.allow(Access::Basic("u".into(), "right".into()));
    let basic = |password: &str| Credentials::from_auth_config("u", password, "", "", "").unwrap();
    let image = images.pull(name, basic("right"), None).await.unwrap();
    assert!(!image.is_open());
    for (credentials, may_pull) in [(None, false), (basic("wrong"), false), (basic("right"), true)] {
        let checked = images.check_pull_right(&image, name, credentials).await;
        assert_eq!(checked.is_ok(), may_pull, "{checked:?}");
    }
    let elsewhere = format!("{}/other:1", world.registry.address);
    let checked = images.check_pull_right(&image, &elsewhere, basic("right")).await;
    checked.unwrap_err();
    images.admit(image.id.clone(), "other".to_owned()).await.unwrap();
    assert!(images.find(name).unwrap().admits("other"));

    world.registry.allow(Access::Free);
    assert!(images.pull(name, None, None).await.unwrap().is_open());
}

#[tokio::test(flavor = "multi_thread")]
async fn layer_of_a_carried_image_is_not_given_to_another_repository() {
    let world = World::new(2, 1_000).await;
    world.machines[0].carry(&world.name, 0, 100).await;
    let mut other = TestImage::noise(1_000, 0);
    let layer = other.largest().0.clone();
    other.blobs.remove(&layer);
    let registry = TestRegistry::start().await.unwrap();
    let name = registry.push("other:1", &other);
    for machine in &world.machines {
        let pulled = machine.images.pull(&name, None, None).await;
        assert!(
            matches!(pulled, Err(engenho_content::ContentError::NotFound { .. })),
            "{pulled:?}"
        );
    }
    assert!(world.machines[1].images.blob_path(&layer).is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn second_copy_keeps_the_audience_survives_collection_and_goes_with_its_lineage() {
    let world = World::new(2, 1_000).await;
    let [source, keeper] = &world.machines[..] else {
        unreachable!()
    };
    let name = world.name.replace("app:1", "own:1");
    source.carry(&name, 1, 1).await;
    let inventories = keeper.exchange.inventories(&[source.id].into()).await;
    let (id, entry) = inventories[0].1.images.first_key_value().unwrap();
    let requests = world.registry.requests();
    keeper.images.make_second_copy(id, &entry.references, 7).await.unwrap();
    assert_eq!(world.registry.requests(), requests);
    let copy = keeper.images.find(&name).unwrap();
    assert!(copy.admits("shop") && !copy.admits("other"));
    assert_eq!(keeper.images.inventory().images[id].references, entry.references);

    let reference: Reference = name.parse().unwrap();
    let is_last = async |fate| source.exchange.only_copy(source.id, &reference, fate).await.is_some();
    assert!(is_last(SecondCopies::Go).await && !is_last(SecondCopies::Stay).await);

    keeper.images.keep_second_copies([id.clone()].into());
    assert!(keeper.images.remove_unless_last(&name).await.is_err());
    keeper.images.remove_copy(id, 8).await.unwrap();
    assert!(keeper.images.find(&name).is_some());
    keeper.images.remove_copy(id, 7).await.unwrap();
    assert!(keeper.images.find(&name).is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn second_copy_takes_no_tag_on_the_word_of_a_node() {
    let world = World::new(2, 1_000).await;
    let [node, keeper] = &world.machines[..] else {
        unreachable!()
    };
    world.nodes.lock().push(node.id);
    node.import(&world.name, 1).await;
    let id = &node.images.find(&world.name).unwrap().id;
    let tags = [world.name.clone()].into();
    assert!(keeper.images.make_second_copy(id, &tags, 7).await.is_err());
    assert!(keeper.images.list().is_empty());
}
