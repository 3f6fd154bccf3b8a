//! Tests of the CRI server's socket and streaming URLs. The embedded runtime's tests run the CRI suite through it.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use engenho_cri::testing::local::Local;
use engenho_cri::v1::runtime_service_client::RuntimeServiceClient;
use engenho_cri::{Client, Runtime, RuntimeError, v1};
use engenho_streaming::CriServer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Endpoint;

use crate::it::in_time;

fn endpoint(dir: &Path) -> String {
    format!("unix://{}", dir.join(CriServer::SOCKET_NAME).display())
}

#[tokio::test]
async fn socket_in_a_long_path_is_private_and_replaced_at_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (long, short) = (dir.path().join("d".repeat(200)), dir.path().join("short"));
    std::fs::create_dir(&long).unwrap();
    symlink(&long, &short).unwrap();
    for _ in 0..2 {
        let stop = CancellationToken::new();
        let serving = tokio::spawn(CriServer::bind(&long).unwrap().serve(Local::new(), stop.clone()));
        let socket = std::fs::metadata(long.join(CriServer::SOCKET_NAME)).unwrap();
        assert_eq!(socket.permissions().mode() & 0o777, 0o600);
        let client = Client::new(&endpoint(&short)).unwrap();
        assert_eq!(client.version().await.unwrap().runtime_name, "local");
        assert_eq!(client.cgroup_driver().await, Ok(v1::CgroupDriver::Cgroupfs));
        let missing = client.container_status("abc").await;
        assert_eq!(missing, Err(RuntimeError::NotFound("abc not found".to_owned())));

        // An open event stream does not delay the shutdown.
        let _events = client.events().await.unwrap();
        stop.cancel();
        in_time("the server to stop", serving).await.unwrap();
        assert!(client.version().await.is_err());
    }
}

/// Requests a port-forward upgrade and returns the status code.
async fn upgrade(stream: &mut TcpStream, token: &str) -> std::io::Result<String> {
    let request = format!(
        "POST /{token} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\
         X-Stream-Protocol-Version: portforward.k8s.io\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut start = [0; 12];
    in_time("a response", stream.read_exact(&mut start)).await?;
    Ok(String::from_utf8_lossy(&start[9..]).into_owned())
}

#[tokio::test]
async fn streaming_url_needs_its_token_and_works_once() {
    let (dir, runtime) = (tempfile::tempdir().unwrap(), Local::new());
    let pod_sandbox_id = runtime.run_pod_sandbox(Default::default(), "").await.unwrap();
    tokio::spawn(
        CriServer::bind(dir.path())
            .unwrap()
            .serve(runtime, CancellationToken::new()),
    );
    let mut client = RuntimeServiceClient::new(Endpoint::from_shared(endpoint(dir.path())).unwrap().connect_lazy());
    let request = v1::PortForwardRequest {
        pod_sandbox_id,
        port: Vec::new(),
    };
    let url = client.port_forward(request).await.unwrap().into_inner().url;
    let (address, token) = url.trim_start_matches("http://").split_once('/').unwrap();
    assert!(address.starts_with("127.0.0.1:"), "{url}");

    // All connections are opened while the listener exists.
    let mut streams = Vec::new();
    for _ in 0..4 {
        streams.push(TcpStream::connect(address).await.unwrap());
    }
    let mut codes = Vec::new();
    // The last connection goes first, so the server has accepted the others by then.
    for (stream, token) in streams.iter_mut().rev().zip(["", &token[..31], token, token]) {
        codes.push(upgrade(stream, token).await.unwrap());
    }
    assert_eq!(codes, ["404", "404", "101", "404"]);
}
