//! Interoperability with a third-party registry: the distribution project's, as packaged by Debian.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use engenho_content::testing::TestImage;
use engenho_content::{ContentError, Credentials};
use foundation::Wait;
use reqwest::header::{CONTENT_TYPE, LOCATION};
use reqwest::{Client, StatusCode};

use crate::it::{is_root, store, two_layers};

/// Installed by Debian's `docker-registry` package.
const PROGRAM: &str = "/usr/bin/docker-registry";
const USER: &str = "someone";
const PASSWORD: &str = "right";
/// The bcrypt hash of `PASSWORD`, for the htpasswd file.
const HASHED: &str = "$2b$05$abcdefghijklmnopqrstuu8xaCxxL82bnl.UY74PMksDxIJShppPC";

/// A registry process that is killed on drop.
struct Server {
    process: Child,
    address: String,
    client: Client,
    _dir: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Server {
    /// Starts the registry. Prints a skip notice and returns `None` if it is not installed.
    async fn start() -> Option<Server> {
        if !Path::new(PROGRAM).exists() {
            println!("skipped: {PROGRAM} not found; run `apt-get install docker-registry`");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        // Keeps other tests off the port until the registry, which also sets SO_REUSEADDR, listens on it.
        let reserved = tokio::net::TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let port = reserved.local_addr().unwrap();
        let config = config(dir.path(), &port.to_string());
        let process = Command::new(PROGRAM)
            .arg("serve")
            .arg(config)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // reqwest requires a TLS crypto provider even for plain HTTP.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let server = Server {
            process,
            address: port.to_string(),
            client: Client::new(),
            _dir: dir,
        };
        let wait = Wait::new("the registry", Duration::from_secs(30));
        wait.until(async || server.client.get(server.url("")).send().await)
            .await
            .unwrap();
        Some(server)
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/v2/{path}", self.address)
    }

    /// Pushes an image through the registry API, and returns its reference.
    async fn push(&self, repository: &str, tag: &str, image: &TestImage) -> String {
        for (digest, content) in &image.blobs {
            let begin = self.client.post(self.url(&format!("{repository}/blobs/uploads/")));
            let begun = begin.basic_auth(USER, Some(PASSWORD)).send().await.unwrap();
            assert_eq!(begun.status(), StatusCode::ACCEPTED);
            let place = begun.headers()[LOCATION].to_str().unwrap();
            let sent = self
                .client
                .put(format!("{place}&digest={digest}"))
                .basic_auth(USER, Some(PASSWORD))
                .body(content.clone());
            assert_eq!(sent.send().await.unwrap().status(), StatusCode::CREATED);
        }
        let named = self
            .client
            .put(self.url(&format!("{repository}/manifests/{tag}")))
            .basic_auth(USER, Some(PASSWORD))
            .header(CONTENT_TYPE, image.media_type)
            .body(image.blobs[&image.manifest].clone());
        assert_eq!(named.send().await.unwrap().status(), StatusCode::CREATED);
        format!("{}/{repository}:{tag}", self.address)
    }
}

fn config(dir: &Path, address: &str) -> PathBuf {
    let (users, config) = (dir.join("users"), dir.join("config.yml"));
    std::fs::write(&users, format!("{USER}:{HASHED}\n")).unwrap();
    let text = format!(
        "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {:?}}}}}\n\
         http: {{addr: {address:?}}}\nauth: {{htpasswd: {{realm: test, path: {users:?}}}}}\n",
        dir.join("images")
    );
    std::fs::write(&config, text).unwrap();
    config
}

#[tokio::test]
async fn images_are_pulled_from_the_distribution_registry() {
    if !is_root() {
        return;
    }
    let Some(server) = Server::start().await else {
        return;
    };
    let credentials = || {
        Some(Credentials::Basic {
            username: USER.to_owned(),
            password: PASSWORD.to_owned(),
        })
    };
    let image = two_layers(300_000);
    let name = server.push("some/thing", "1", &image).await;
    let (_dir, images) = store();
    let refused = images.pull(&name, None, None).await.unwrap_err();
    assert!(matches!(refused, ContentError::Unauthorized { .. }), "{refused}");
    let pulled = images.pull(&name, credentials(), None).await.unwrap();
    assert_eq!(pulled.manifest, image.manifest);
    let layers = images.layers(&pulled, "container").await.unwrap();
    assert_eq!(std::fs::metadata(layers[1].join("below")).unwrap().len(), 300_000);

    // Pull through a multi-platform index, and by digest.
    server
        .push("some/thing", "2", &TestImage::index(std::slice::from_ref(&image)))
        .await;
    let index = images
        .pull(&name.replace(":1", ":2"), credentials(), None)
        .await
        .unwrap();
    assert_eq!(index.id, pulled.id);
    let by_digest = format!("{}@{}", name.strip_suffix(":1").unwrap(), image.manifest);
    assert_eq!(
        images.pull(&by_digest, credentials(), None).await.unwrap().id,
        pulled.id
    );

    let missing = images
        .pull(&name.replace(":1", ":3"), credentials(), None)
        .await
        .unwrap_err();
    assert!(matches!(missing, ContentError::NotFound { .. }), "{missing}");
}
