//! Kubeconfigs as people have them.

use engenho_import::Reader;
use serde_json::{Value, json};

use crate::it::server::{Server, assert_fails};

async fn open(server: &Server, content: &[u8]) -> anyhow::Result<Reader> {
    std::fs::write(&server.context.path, content)?;
    Reader::open(&server.context).await
}

fn exec(command: &str, script: &str) -> String {
    let plugin = json!({"apiVersion": "client.authentication.k8s.io/v1", "command": command, "args": ["-c", script]});
    format!("exec: {plugin}")
}

#[tokio::test]
async fn encodings_credentials_and_contexts_are_accepted() {
    let mut server = Server::start(Box::new(|_| None)).await;
    std::fs::write(server.directory.path().join("token"), "s3cret").unwrap();
    let plain = server.kubeconfig.clone();
    let windows = foundation::text::as_saved_on_windows(&plain);
    let plugin = exec("sh", r#"echo '{"status": {"token": "s3cret"}}'"#);
    for content in [
        Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes)),
        windows.into(),
        plain
            .replace(
                "token: s3cret",
                "{token: s3cret, client-certificate: '', client-key: '', username: '', password: ''}",
            )
            .into(),
        plain
            .replace(
                "\nusers",
                "\n    certificate-authority-data: |\n      YWJj\n      ZA==\nusers",
            )
            .into(),
        plain.replace("\nusers", "/\nusers").into(),
        plain.replace("token: s3cret", "tokenFile: token").into(),
        plain.replace("token: s3cret", &plugin).into(),
    ] {
        open(&server, &content).await.unwrap();
    }
    server.context.name = Some("old".to_owned());
    open(
        &server,
        plain
            .replace("current-context: old", "current-context: other")
            .as_bytes(),
    )
    .await
    .unwrap();
}

#[tokio::test]
async fn errors_name_the_cause_and_no_credential() {
    let server = Server::start(Box::new(|path| path.starts_with("/blog").then_some((404, Value::Null)))).await;
    for (old, new, message) in [
        ("current-context: old", "", "no current context"),
        ("current-context: old", "current-context: new", "no context \"new\""),
        ("current-context: old", "current-context: ''", "no current context"),
        (
            "server: http",
            "certificate-authority-data: DATA+OMITTED\n    server: https",
            "--raw",
        ),
        ("http://", "", "put https://"),
        ("\nusers", "/blog\nusers", "not a Kubernetes API server"),
        ("s3cret", "expired", "rejects the credentials"),
        ("s3cret", "\"s3cret", "failed to use the kubeconfig"),
        (
            "token: s3cret",
            &exec("sh", "echo s3cret; exit 3"),
            "exec plugin sh failed",
        ),
        ("token: s3cret", &exec("sh", "echo s3cret"), "no ExecCredential"),
        ("token: s3cret", &exec("./absent", ""), "did not start"),
    ] {
        assert_fails(
            open(&server, server.kubeconfig.replace(old, new).as_bytes()).await,
            message,
        );
    }
}

#[tokio::test]
async fn unreachable_server_is_named() {
    let (server, closed) = (
        Server::start(Box::new(|_| None)).await,
        tokio::net::TcpSocket::new_v4().unwrap(),
    );
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", closed.local_addr().unwrap());
    let content = server.kubeconfig.replace(server.reader().await.server(), &url);
    assert_fails(
        open(&server, content.as_bytes()).await,
        &format!("failed to reach {url}"),
    );
}
