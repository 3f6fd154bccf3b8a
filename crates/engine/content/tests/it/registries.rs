//! Registry authentication, TLS, mirrors and missing images.

use std::sync::Arc;

use engenho_content::testing::{Access, Faults, ImageBuilder, TestImage, TestRegistry};
use engenho_content::{ContentError, Credentials, Digest, Images, ImagesOptions, Registries, RegistryOptions};

use crate::it::{options, store, two_layers};

fn basic(password: &str) -> Option<Credentials> {
    Some(Credentials::Basic {
        username: "someone".to_owned(),
        password: password.to_owned(),
    })
}

fn with_registries(registries: Registries) -> (tempfile::TempDir, Images) {
    let dir = tempfile::tempdir().unwrap();
    let options = ImagesOptions {
        registries,
        ..options(dir.path())
    };
    (dir, Images::open(options).unwrap())
}

#[tokio::test]
async fn private_image_requires_valid_credentials() {
    let registry = TestRegistry::start().await.unwrap();
    let name = registry.push("private/thing:1", &two_layers(10));
    let (user, password) = ("someone".to_owned(), "right".to_owned());
    for access in [
        Access::Basic(user.clone(), password.clone()),
        Access::Token(user, password),
    ] {
        registry.allow(access.clone());
        let (_dir, images) = store();
        for wrong in [
            None,
            basic("wrong"),
            Some(Credentials::RegistryToken("wrong".to_owned())),
        ] {
            let error = images.pull(&name, wrong.clone(), None).await.unwrap_err();
            assert!(
                matches!(error, ContentError::Unauthorized { .. }),
                "{access:?} {wrong:?}: {error}"
            );
        }
        images.pull(&name, basic("right"), None).await.unwrap();
        // A stored image still requires credentials to be pulled.
        assert!(images.pull(&name, None, None).await.is_err());
    }
    let (_dir, images) = store();
    let token = Credentials::IdentityToken("identity-token".to_owned());
    images.pull(&name, Some(token), None).await.unwrap();
    let token = Credentials::RegistryToken("pass".to_owned());
    images.pull(&name, Some(token), None).await.unwrap();

    let settings = RegistryOptions {
        credentials: basic("right"),
        ..RegistryOptions::default()
    };
    let (_dir, images) = with_registries(Registries::from([(registry.address.to_string(), settings)]));
    images.pull(&name, None, None).await.unwrap();
}

#[tokio::test]
async fn layer_of_a_private_image_is_reused_only_if_the_other_repository_has_it() {
    let (first, second) = (
        TestRegistry::start().await.unwrap(),
        TestRegistry::start().await.unwrap(),
    );
    let with = |variant: &str| {
        ImageBuilder::new()
            .file("data", 0o644, "private")
            .env("V", variant)
            .build()
    };
    let layer_of = |image: &TestImage| {
        let mut blobs = image.blobs.iter();
        blobs
            .find(|(_, content)| content.starts_with(&[0x1f, 0x8b]))
            .unwrap()
            .0
            .clone()
    };
    let (_dir, images) = store();
    images
        .pull(&first.push("app:1", &with("1")), basic("right"), None)
        .await
        .unwrap();
    let layer = layer_of(&with("1"));
    images
        .pull(&first.push("app:2", &with("2")), basic("right"), None)
        .await
        .unwrap();
    let requests = first.requests();
    assert_eq!(
        requests.iter().filter(|request| request.contains(layer.hex())).count(),
        1
    );

    let mut incomplete = with("3");
    incomplete.blobs.remove(&layer);
    let error = images
        .pull(&second.push("app:3", &incomplete), None, None)
        .await
        .unwrap_err();
    assert!(matches!(error, ContentError::NotFound { .. }), "{error}");

    // The config claims the private layer's diff ID for another blob.
    let mut mixed = ImageBuilder::new().file("data", 0o644, "other").build();
    let manifest_of =
        |image: &TestImage| serde_json::from_slice::<serde_json::Value>(&image.blobs[&image.manifest]).unwrap();
    let mut manifest = manifest_of(&mixed);
    manifest["config"] = manifest_of(&incomplete)["config"].take();
    let manifest = manifest.to_string().into_bytes();
    mixed.manifest = Digest::of(&manifest);
    mixed
        .blobs
        .extend(incomplete.blobs.into_iter().chain([(mixed.manifest.clone(), manifest)]));
    let error = images
        .pull(&second.push("app:4", &mixed), None, None)
        .await
        .unwrap_err();
    assert!(matches!(error, ContentError::Layer { .. }), "{error}");
    assert!(images.is_private(&layer));

    images
        .pull(&second.push("app:3", &with("3")), None, None)
        .await
        .unwrap();
    assert!(!images.is_private(&layer));
}

#[tokio::test]
async fn layer_of_an_unfinished_private_pull_is_withheld() {
    let (first, second) = (
        TestRegistry::start().await.unwrap(),
        TestRegistry::start().await.unwrap(),
    );
    let base = || ImageBuilder::new().file("data", 0o644, "private");
    let mut thief = base().build();
    let mut blobs = thief.blobs.iter();
    let layer = blobs.find(|(_, content)| content.starts_with(&[0x1f, 0x8b]));
    let layer = layer.unwrap().0.clone();
    thief.blobs.remove(&layer);
    // The registry lacks the second layer, so the pull fails after it has stored the first.
    let mut private = base().layer().file("more", 0o644, "more").build();
    private
        .blobs
        .retain(|digest, content| *digest == layer || !content.starts_with(&[0x1f, 0x8b]));
    let (dir, images) = store();
    let name = first.push("app:1", &private);
    images.pull(&name, basic("right"), None).await.unwrap_err();
    assert!(images.blob_path(&layer).is_some());
    drop(images);
    let images = Images::open(options(dir.path())).unwrap();
    assert!(images.blob_path(&layer).is_none());

    // A public pull keeps its layer, unless the store is that of a release which does not tell the two apart.
    images.pull(&name, None, None).await.unwrap_err();
    drop(images);
    let images = Images::open(options(dir.path())).unwrap();
    assert!(images.blob_path(&layer).is_some());
    drop(images);
    std::fs::remove_file(dir.path().join("marks-private-pulls")).unwrap();
    let images = Images::open(options(dir.path())).unwrap();
    assert!(images.blob_path(&layer).is_none());

    images.pull(&name, basic("right"), None).await.unwrap_err();
    assert!(images.blob_path(&layer).is_some());
    assert!(images.is_private(&layer));

    let error = images.pull(&second.push("app:2", &thief), None, None).await;
    assert!(matches!(error, Err(ContentError::NotFound { .. })));
    let name = second.push("app:2", &base().build());
    images.pull(&name, None, None).await.unwrap();
    assert!(images.is_public(&layer) && !images.is_private(&layer));
}

#[tokio::test]
async fn missing_image_and_unreachable_registry_are_distinguished() {
    let registry = TestRegistry::start().await.unwrap();
    let (_dir, images) = store();
    let name = format!("{}/nothing:1", registry.address);
    let error = images.pull(&name, None, None).await.unwrap_err();
    assert!(matches!(error, ContentError::NotFound { .. }), "{error}");
    assert!(error.to_string().contains("manifest unknown"), "{error}");
    drop(registry);
    let error = images.pull(&name, None, None).await.unwrap_err();
    assert!(matches!(error, ContentError::Unavailable { .. }), "{error}");
    assert!(matches!(
        images.pull("No Name", None, None).await,
        Err(ContentError::Reference(_))
    ));
}

#[tokio::test]
async fn pull_prefers_mirror_and_falls_back_to_registry() {
    let (origin, mirror) = (
        TestRegistry::start().await.unwrap(),
        TestRegistry::start().await.unwrap(),
    );
    let image = two_layers(100_000);
    let name = origin.push("thing:1", &image);
    let registry = origin.address.to_string();
    let mirrored = || {
        let settings = RegistryOptions {
            mirrors: vec![format!("http://{}", mirror.address)],
            ..RegistryOptions::default()
        };
        with_registries(Registries::from([(registry.clone(), settings)]))
    };
    // The mirror does not have the image.
    mirrored().1.pull(&name, None, None).await.unwrap();
    // The mirror sends corrupt content.
    mirror.push("thing:1", &image);
    mirror.fail(Faults {
        lies: true,
        ..Faults::default()
    });
    mirrored().1.pull(&name, None, None).await.unwrap();
    // The mirror has the image, and the registry is down.
    mirror.fail(Faults::default());
    origin.fail(Faults {
        broken: true,
        ..Faults::default()
    });
    let before = origin.requests().len();
    mirrored().1.pull(&name, None, None).await.unwrap();
    assert_eq!(origin.requests().len(), before);
    // Both are down, and the error names both.
    mirror.fail(Faults {
        broken: true,
        ..Faults::default()
    });
    let error = mirrored().1.pull(&name, None, None).await.unwrap_err().to_string();
    assert!(
        error.contains(&registry) && error.contains(&mirror.address.to_string()),
        "{error}"
    );
}

#[tokio::test]
async fn self_signed_registry_needs_ca_file_or_skip_verify() {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();
    let registry = TestRegistry::start_tls(Arc::new(tls)).await.unwrap();
    let name = registry.push("thing:1", &two_layers(10));
    let with =
        |settings: RegistryOptions| with_registries(Registries::from([(registry.address.to_string(), settings)]));

    let error = with(RegistryOptions::default())
        .1
        .pull(&name, None, None)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("certificate") && error.contains("settings"), "{error}");
    let files = tempfile::tempdir().unwrap();
    let ca_file = files.path().join("ca.pem");
    std::fs::write(&ca_file, made.cert.pem()).unwrap();
    let trusting = RegistryOptions {
        ca_file: Some(ca_file),
        ..RegistryOptions::default()
    };
    with(trusting).1.pull(&name, None, None).await.unwrap();
    let blind = RegistryOptions {
        skip_verify: true,
        ..RegistryOptions::default()
    };
    with(blind).1.pull(&name, None, None).await.unwrap();
}
