//! Stand-ins for the images of upstream's e2e suite, so that it runs without access to registry.k8s.io.
//!
//! They have the names, programs and files that the tests rely on, and are otherwise not upstream's images.

use std::path::Path;

use anyhow::Context;
use engenho_harness::images::{ImageBuilder, TestImage, test_server};

use super::debian;
use super::rootfs::Rootfs;
use super::versions::SuiteVersion;

pub(crate) const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh
daemon:x:1:1:daemon:/usr/sbin:/bin/false
bin:x:2:2:bin:/bin:/bin/false
www-data:x:33:33:www-data:/var/www:/bin/false
nobody:x:65534:65534:nobody:/home:/bin/false
";
pub(crate) const GROUP: &str = "root:x:0:
daemon:x:1:
bin:x:2:
tty:x:5:
wheel:x:10:root
www-data:x:33:
users:x:100:
nogroup:x:65534:
";
const HTTPD_CONF: &str = r#"ServerRoot /usr/local/apache2
LoadModule mpm_event_module modules/mod_mpm_event.so
LoadModule authz_core_module modules/mod_authz_core.so
LoadModule dir_module modules/mod_dir.so
LoadModule mime_module modules/mod_mime.so
Listen 80
ServerName localhost
User daemon
Group daemon
StartServers 1
ThreadsPerChild 8
MaxRequestWorkers 64
MinSpareThreads 4
PidFile logs/httpd.pid
DefaultRuntimeDir logs
DocumentRoot /usr/local/apache2/htdocs
DirectoryIndex index.html
TypesConfig conf/mime.types
ErrorLog /proc/self/fd/2
CustomLog /proc/self/fd/1 "%h %l %u %t \"%r\" %>s %b"
"#;
const HTTPD_FOREGROUND: &str = "#!/bin/sh
rm -f /usr/local/apache2/logs/httpd.pid
exec /usr/local/apache2/bin/httpd -d /usr/local/apache2 -f conf/httpd.conf -DFOREGROUND
";
pub(crate) const NGINX_CONF: &str = "user www-data;
worker_processes 1;
error_log /var/log/nginx/error.log warn;
pid /var/run/nginx.pid;
events {}
http { access_log /var/log/nginx/access.log; server { listen 80; root /usr/share/nginx/html; } }
";

/// Builds all images, each with its name below `registry.k8s.io`.
pub(crate) fn build(
    tags: &SuiteVersion,
    programs: &Path,
    debian: &Path,
    scratch: &Path,
) -> anyhow::Result<Vec<(String, TestImage)>> {
    let stand_in = test_server(scratch)?;
    let from = Sources {
        programs,
        debian,
        stand_in: &stand_in,
    };
    let mut images = Vec::new();
    let mut add = |name: &str, image: ImageBuilder| images.push((name.to_owned(), image.build()));
    let e2e = |name: &str| format!("e2e-test-images/{name}");

    let pause = ImageBuilder::new().file("pause", 0o755, std::fs::read(&stand_in)?);
    add(
        &format!("pause:{}", tags.pause),
        pause.entrypoint(&["/pause"]).user("65535:65535"),
    );
    add(
        &e2e(&format!("busybox:{}", tags.busybox)),
        from.busybox()?.image.cmd(&["sh"]),
    );
    add(
        &e2e(&format!("nonroot:{}", tags.nonroot)),
        from.bash()?.image.cmd(&["/bin/sh"]).user("1234"),
    );

    let mut root = from.dnsutils()?;
    // The tests of block volumes use flags that busybox's dd lacks.
    root.packaged("bin/dd", "usr/bin/dd")?;
    add(&e2e(tags.dnsutils), root.image.cmd(&["bash"]));

    let mut root = from.distribution()?;
    root.copy(&stand_in, "usr/bin/nnp", 0o6755)?;
    add(
        &e2e(&format!("nonewprivs:{}", tags.nonewprivs)),
        root.image.cmd(&["nnp"]),
    );

    let mut root = from.distribution()?;
    for program in ["usr/bin/ipcmk", "usr/bin/ipcs", "usr/bin/ipcrm"] {
        root.packaged(program, program)?;
    }
    add(
        &e2e(&format!("ipc-utils:{}", tags.ipc_utils)),
        root.image.cmd(&["/bin/sh"]),
    );

    let mut root = from.distribution()?;
    root.packaged("usr/bin/etcd", "usr/local/bin/etcd")?;
    add(&format!("etcd:{}", tags.etcd), root.image);

    for version in tags.iptables {
        let mut root = from.distribution()?;
        root.packaged("usr/sbin/conntrack", "usr/sbin/conntrack")?;
        add(&format!("build-image/distroless-iptables:{version}"), root.image);
    }

    for version in tags.httpd.iter().copied() {
        let image = from.httpd()?.env("HTTPD_VERSION", version);
        add(&e2e(&format!("httpd:{version}")), image);
    }
    for version in tags.nginx.iter().copied() {
        let image = from.nginx()?.env("NGINX_VERSION", version);
        add(&e2e(&format!("nginx:{version}")), image);
    }

    let tls = rcgen::generate_simple_self_signed(["localhost", "127.0.0.1", "::1"].map(String::from))?;
    let (certificate, key) = (tls.cert.pem(), tls.signing_key.serialize_pem());
    let agnhost = || from.agnhost(&certificate, &key);
    for version in tags.agnhost.iter().copied() {
        // The variable gives each tag its own image ID.
        let image = agnhost()?.env("AGNHOST_VERSION", version);
        add(&e2e(&format!("agnhost:{version}")), image.cmd(&["pause"]));
    }
    for pet in ["kitten", "nautilus"] {
        let data = format!("{{\n  \"image\": \"{pet}.jpg\"\n}}\n");
        let image = agnhost()?.layer().file("data.json", 0o644, data);
        // Upstream's images are based on Alpine, and the image volume test reads this file.
        let image = image.file("etc/os-release", 0o644, "NAME=\"Alpine Linux\"\n");
        add(&e2e(&format!("{pet}:{}", tags.pets)), image.cmd(&["test-webserver"]));
    }

    let mut single_programs = vec![
        (e2e("sample-apiserver:1.29.2"), "sample-apiserver"),
        (
            e2e(&format!("regression-issue-74839:{}", tags.regression)),
            "regression-issue-74839",
        ),
    ];
    // Only the DRA tests of 1.36 use it.
    if programs.join("sample-device-plugin").exists() {
        single_programs.push((e2e("sample-device-plugin:1.7"), "sample-device-plugin"));
    }
    // Only the tests of autoscaling use it.
    if programs.join("consumer").exists() {
        single_programs.push((e2e("resource-consumer:1.14"), "consumer"));
    }
    for (name, program) in single_programs {
        let mut root = from.distribution()?;
        from.program(&mut root, program)?;
        add(&name, root.image.entrypoint(&[&format!("/{program}")]));
    }

    let mut root = from.distribution()?;
    root.copy(&stand_in, "hostpathplugin", 0o755)?;
    let image = root.image.entrypoint(&["/hostpathplugin"]);
    add(&format!("sig-storage/hostpathplugin:{}", tags.hostpathplugin), image);
    Ok(images)
}

/// Sources of the images' files. Each method returns an image that others extend; they share its layers.
pub(crate) struct Sources<'a> {
    pub programs: &'a Path,
    pub debian: &'a Path,
    /// The test server, which also stands in for small programs.
    pub stand_in: &'a Path,
}

impl Sources<'_> {
    /// Adds one of upstream's programs at the root.
    fn program(&self, root: &mut Rootfs, name: &str) -> anyhow::Result<()> {
        let program = self.programs.join(name);
        root.copy(&program, name, 0o755)?;
        root.libraries_of(&program)
    }

    pub(crate) fn busybox(&self) -> anyhow::Result<Rootfs<'_>> {
        let busybox = self.programs.join("busybox");
        let mut root = Rootfs::new(self.debian);
        let image = ImageBuilder::new().busybox(&busybox);
        root.image = image.context("failed to add busybox to an image")?.layer();
        root.libraries_of(&busybox)?;
        root.packaged("usr/bin/getent", "bin/getent")?;
        root.folders("home usr/bin usr/sbin var/www var/spool dev");
        root.symlink("usr/bin/env", "/bin/env");
        root.text("etc/passwd", PASSWD);
        root.text("etc/group", GROUP);
        root.text("etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n");
        root.edit(|image| image.file("etc/shadow", 0o600, "root:*:19000:0:99999:7:::\n").layer());
        Ok(root)
    }

    /// Returns busybox with the directories and files that Alpine and Debian have.
    fn distribution(&self) -> anyhow::Result<Rootfs<'_>> {
        let mut root = self.busybox()?;
        root.folders("run mnt opt srv media sbin proc sys usr/local/bin var/log var/lib var/cache");
        root.symlink("var/run", "/run");
        for file in ["etc/services", "etc/protocols"] {
            root.copy(&Path::new("/").join(file), file, 0o644)?;
        }
        for applet in ["tail", "test", "id", "head", "wget"] {
            root.symlink(&format!("usr/bin/{applet}"), &format!("/bin/{applet}"));
        }
        root.edit(|image| image.folder("var/tmp", 0o1777).layer());
        Ok(root)
    }

    pub(crate) fn bash(&self) -> anyhow::Result<Rootfs<'_>> {
        let mut root = self.distribution()?;
        root.packaged("bin/bash", "bin/bash")?;
        root.edit(ImageBuilder::layer);
        Ok(root)
    }

    fn dnsutils(&self) -> anyhow::Result<Rootfs<'_>> {
        let mut root = self.bash()?;
        for program in ["usr/bin/dig", "usr/bin/nslookup", "usr/bin/host"] {
            root.packaged(program, program)?;
        }
        root.edit(ImageBuilder::layer);
        Ok(root)
    }

    fn agnhost(&self, certificate: &str, key: &str) -> anyhow::Result<ImageBuilder> {
        let mut root = self.dnsutils()?;
        for (from, path) in [
            ("usr/bin/curl", "usr/bin/curl"),
            ("usr/bin/ipcs", "usr/bin/ipcs"),
            ("usr/bin/iperf", "usr/bin/iperf"),
            ("bin/nc.openbsd", "usr/bin/nc"),
            ("bin/ip", "sbin/ip"),
            ("bin/ss", "sbin/ss"),
            ("sbin/tc", "sbin/tc"),
        ] {
            root.packaged(from, path)?;
        }
        self.program(&mut root, "agnhost")?;
        root.symlink("usr/local/bin/iperf", "/usr/bin/iperf");
        root.symlink("agnhost-2", "agnhost");
        root.copy(self.stand_in, "coredns", 0o755)?;
        root.folders("uploads");
        root.text("localhost.crt", certificate);
        root.text("localhost.key", key);
        let user = "user-defined-in-image";
        root.text(
            "etc/passwd",
            &format!("{PASSWD}{user}:x:1000:1000::/home/{user}:/bin/sh\n"),
        );
        root.text(
            "etc/group",
            &format!("{GROUP}{user}:x:1000:\ngroup-defined-in-image:x:50000:{user}\n"),
        );
        Ok(root.image.entrypoint(&["/agnhost"]))
    }

    pub(crate) fn httpd(&self) -> anyhow::Result<ImageBuilder> {
        let mut root = self.distribution()?;
        let at = |path: &str| format!("usr/local/apache2/{path}");
        root.packaged("usr/sbin/apache2", &at("bin/httpd"))?;
        for module in ["mpm_event", "authz_core", "dir", "mime"] {
            let file = format!("modules/mod_{module}.so");
            root.packaged(&format!("usr/lib/apache2/{file}"), &at(&file))?;
        }
        // This library is loaded at thread exit, so ldd does not list it.
        let unwinder = format!("{}/libgcc_s.so.1", debian::libraries());
        root.packaged(&unwinder, &unwinder)?;
        root.folders(&at("logs"));
        root.text(&at("conf/httpd.conf"), HTTPD_CONF);
        root.text(&at("conf/mime.types"), "text/html html\n");
        root.text(
            &at("htdocs/index.html"),
            "<html><body><h1>It works!</h1></body></html>\n",
        );
        let image = root.image.file("usr/bin/httpd-foreground", 0o755, HTTPD_FOREGROUND);
        Ok(image.cmd(&["httpd-foreground"]).working_dir("/usr/local/apache2"))
    }

    pub(crate) fn nginx(&self) -> anyhow::Result<ImageBuilder> {
        let mut root = self.distribution()?;
        root.packaged("usr/sbin/nginx", "usr/sbin/nginx")?;
        root.folders("var/lib/nginx");
        root.symlink("var/log/nginx/access.log", "/dev/stdout");
        root.symlink("var/log/nginx/error.log", "/dev/stderr");
        root.text("etc/nginx/nginx.conf", NGINX_CONF);
        root.text(
            "usr/share/nginx/html/index.html",
            "<html><head><title>Welcome to nginx!</title></head><body><h1>Welcome to nginx!</h1></body></html>\n",
        );
        Ok(root.image.cmd(&["nginx", "-g", "daemon off;"]))
    }
}
