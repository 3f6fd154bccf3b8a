//! Tests with the real kubectl: the first entry of `ENGENHO_KUBECTL`, or the one in PATH.

use std::net::SocketAddr;
use std::process::Stdio;

use engenho_streaming::Limits;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::it::server::Server;
use crate::it::{in_time, noise, ports};

/// Returns a kubectl command for this server, or `None` if kubectl is not installed.
fn kubectl(address: SocketAddr, websockets: bool) -> Option<Command> {
    let wanted = std::env::var("ENGENHO_KUBECTL").unwrap_or_default();
    let program = wanted.split(':').find(|path| !path.is_empty()).unwrap_or("kubectl");
    let tried = std::process::Command::new(program)
        .args(["version", "--client"])
        .output();
    if tried.is_err() {
        println!("skipped: there is no kubectl in PATH or ENGENHO_KUBECTL; scripts/install-test-tools.sh gets one");
        return None;
    }
    let is_on = if websockets { "true" } else { "false" };
    let mut command = Command::new(program);
    command
        .arg(format!("--server=http://{address}"))
        .env("KUBECONFIG", "/dev/null")
        .env("KUBECACHEDIR", std::env::temp_dir().join("engenho-streaming-kubectl"))
        .env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", is_on)
        .env("KUBECTL_PORT_FORWARD_WEBSOCKETS", is_on)
        .env_remove("HTTP_PROXY")
        .env_remove("http_proxy")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    Some(command)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubectl_runs_commands() {
    let server = Server::start(Limits::default()).await;
    for websockets in [true, false] {
        let Some(mut kubectl) = kubectl(server.address, websockets) else {
            return;
        };
        kubectl.args(["exec", "-i", "web", "--", "sh", "-c", "cat; echo err >&2; exit 7"]);
        let mut child = kubectl.spawn().unwrap();
        let sent = noise(1024 * 1024);
        let mut stdin = child.stdin.take().unwrap();
        let sending = async {
            stdin.write_all(&sent).await.unwrap();
            drop(stdin);
        };
        let both = async { tokio::join!(sending, child.wait_with_output()) };
        let ((), output) = in_time("the end of kubectl", both).await;
        let output = output.unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains("err\n"), "{errors}");
        assert_eq!(output.status.code(), Some(7), "websockets: {websockets}, {errors}");
        assert!(output.stdout == sent, "{} bytes came back", output.stdout.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kubectl_forwards_ports() {
    let server = Server::start(Limits::default()).await;
    let port = ports::echo().await;
    for websockets in [true, false] {
        let Some(mut kubectl) = kubectl(server.address, websockets) else {
            return;
        };
        kubectl.args(["port-forward", "web", &format!(":{port}")]);
        let mut child = kubectl.spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let line = in_time("an address", lines.next_line()).await.unwrap();
        let Some(line) = line else {
            let mut errors = String::new();
            let mut stderr = child.stderr.take().unwrap();
            stderr.read_to_string(&mut errors).await.unwrap();
            panic!("websockets: {websockets}, {errors}");
        };
        // Forwarding from 127.0.0.1:41234 -> 80
        let address: SocketAddr = line.split(' ').nth(2).unwrap().parse().unwrap();
        for length in [5, 1024 * 1024, 5] {
            let sent = noise(length);
            let mut connection = TcpStream::connect(address).await.unwrap();
            let (mut reader, mut writer) = connection.split();
            let mut echoed = vec![0; length];
            let both = async { tokio::join!(writer.write_all(&sent), reader.read_exact(&mut echoed)) };
            let (wrote, read) = in_time("an echo", both).await;
            wrote.unwrap();
            read.unwrap();
            assert!(echoed == sent);
        }
        child.kill().await.unwrap();
    }
}
