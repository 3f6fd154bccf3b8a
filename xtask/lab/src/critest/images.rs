//! Stand-ins for critest's images. The one that it pulls by a fixed digest cannot have a stand-in.

use std::fs;

use engenho_harness::images::{ImageBuilder, TestImage};

use crate::conformance::images::{GROUP, NGINX_CONF, PASSWD, Sources};

/// The image of most containers.
pub(crate) const BUSYBOX: &str = "e2e-test-images/busybox:1.29-2";
/// containerd's sandbox image. It differs from the pause image that tests remove.
pub(crate) const SANDBOX: &str = "pause:sandbox";

/// Builds all images, each with its name without the registry.
pub(crate) fn build(from: &Sources<'_>) -> anyhow::Result<Vec<(String, TestImage)>> {
    let mut images = Vec::new();
    let mut add = |name: &str, image: ImageBuilder| images.push((name.to_owned(), image.build()));
    let staging = |name: &str| format!("k8s-staging-cri-tools/{name}");

    for name in [SANDBOX, "pause:3.9"] {
        let pause = ImageBuilder::new().file("pause", 0o755, fs::read(from.stand_in)?);
        add(name, pause.entrypoint(&["/pause"]).env("NAME", name));
    }
    let mut root = from.busybox()?;
    // A test masks this path. Through a symbolic link, that would mask every applet.
    root.copy(&from.programs.join("busybox"), "bin/ls", 0o755)?;
    add(BUSYBOX, root.image.cmd(&["sh"]));

    let mut root = from.busybox()?;
    root.copy(from.stand_in, "usr/bin/nnp", 0o6755)?;
    add("e2e-test-images/nonewprivs:1.3", root.image.cmd(&["/usr/bin/nnp"]));

    add("e2e-test-images/httpd:2.4.39-4", from.httpd()?);
    add("e2e-test-images/nginx:1.14-2", from.nginx()?);
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let config = NGINX_CONF.replace("listen 80", "listen 12003");
    let nginx = from.nginx()?.layer().file("etc/nginx/nginx.conf", 0o644, config);
    add(&staging(&format!("hostnet-nginx-{architecture}:latest")), nginx);

    let mut root = from.busybox()?;
    root.text(
        "etc/passwd",
        &format!("{PASSWD}default-user:x:1000:1000::/home:/bin/sh\n"),
    );
    root.text(
        "etc/group",
        &format!("{GROUP}default-user:x:1000:\ngroup-defined-in-image:x:50000:default-user\n"),
    );
    add(
        &staging("test-image-predefined-group:latest"),
        root.image.cmd(&["sh"]).user("1000"),
    );

    let mut root = from.busybox()?;
    root.text("name", "test");
    add(&staging("test-image-tag:test"), root.image.cmd(&["sh"]));

    // The remaining images are only pulled and listed.
    let marked = |name: &str| ImageBuilder::new().file("name", 0o644, name);
    for name in ["1:latest", "2:latest", "3:latest", "latest:latest", "tag:all"] {
        add(&staging(&format!("test-image-{name}")), marked(name));
    }
    for (name, user) in [
        ("uid", "1002"),
        ("username", "www-data"),
        ("uid-group", "1003:1004"),
        ("username-group", "www-data:1004"),
    ] {
        add(
            &staging(&format!("test-image-user-{name}:latest")),
            marked(name).user(user),
        );
    }
    let same = marked("tags").build();
    images.extend((1..=3).map(|tag| (staging(&format!("test-image-tags:{tag}")), same.clone())));
    Ok(images)
}
