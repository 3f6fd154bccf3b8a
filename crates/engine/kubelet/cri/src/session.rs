//! Client side of exec, attach and port-forward against an external runtime's SPDY streaming server.

use std::io;
use std::pin::Pin;

use bytes::Bytes;
use foundation::task;
use futures_util::{StreamExt, future, stream};
use serde::Deserialize;
use tokio::io::AsyncRead;
use tokio::sync::{mpsc, oneshot};
use tokio_util::io::{ReaderStream, StreamReader};

use crate::stream::{CHUNKS_MAX, Connection, Input, Output};
use crate::{Duplex, RuntimeError, Session, TerminalSize};

/// Version 4 of the remote command protocol supports exit codes (as JSON) and terminal resize.
const COMMAND_PROTOCOL: &str = "v4.channel.k8s.io";
const PORT_PROTOCOL: &str = "portforward.k8s.io";
/// Size of one write, and of the send buffer.
const WRITE_BYTES: usize = 32 * 1024;
/// Longer messages on the error stream are truncated.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// Streams requested for an exec or attach session.
pub(crate) struct StreamOptions {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
    /// True if the server reports an exit code, which it does not for `attach`.
    pub exit_code: bool,
}

/// Opens an exec or attach session at the URL returned by the runtime.
pub(crate) async fn command(url: &str, wanted: StreamOptions) -> Result<Session, RuntimeError> {
    let mut connection = Connection::connect(url, COMMAND_PROTOCOL).await?;
    let mut inputs = Vec::new();
    let mut outputs = Vec::new();
    let mut session = Session {
        stdin: None,
        stdout: None,
        stderr: None,
        resize: None,
        exit: oneshot::channel().1,
    };

    let (errors, status) = mpsc::channel(CHUNKS_MAX);
    outputs.push((connection.open(&[("streamtype", "error")]).await?, errors));
    if wanted.stdin {
        let (ours, theirs) = tokio::io::duplex(WRITE_BYTES);
        inputs.push((connection.open(&[("streamtype", "stdin")]).await?, bytes_of(theirs)));
        session.stdin = Some(Box::pin(ours));
    }
    if wanted.stdout {
        let (output, reader) = pipe();
        outputs.push((connection.open(&[("streamtype", "stdout")]).await?, output));
        session.stdout = Some(reader);
    }
    if wanted.stderr && !wanted.tty {
        let (output, reader) = pipe();
        outputs.push((connection.open(&[("streamtype", "stderr")]).await?, output));
        session.stderr = Some(reader);
    }
    if wanted.tty {
        let (resize, mut sizes) = mpsc::channel::<TerminalSize>(CHUNKS_MAX);
        let sizes = stream::poll_fn(move |context| sizes.poll_recv(context))
            .map(|size| Bytes::from(format!("{{\"Width\":{},\"Height\":{}}}\n", size.width, size.height)));
        inputs.push((connection.open(&[("streamtype", "resize")]).await?, sizes.boxed()));
        session.resize = Some(resize);
    }

    let (mut exit, told) = oneshot::channel();
    session.exit = told;
    // The task ends with the connection, or when every part of the session has been dropped.
    task::isolated("CRI streaming session", async move {
        let ended = async move {
            let status = tokio::select! {
                status = text(status) => status,
                () = exit.closed() => return,
            };
            let _ = exit.send(match status {
                Ok(status) => exit_code(&status, wanted.exit_code),
                Err(error) => Err(RuntimeError::Unavailable(error.to_string())),
            });
        };
        future::join(connection.run(inputs, outputs), ended).await;
    })
    .spawn();
    Ok(session)
}

/// Opens a port-forward connection at the URL returned by the runtime.
pub(crate) async fn port(url: &str, port: u16) -> Result<Pin<Box<dyn Duplex>>, RuntimeError> {
    let mut connection = Connection::connect(url, PORT_PROTOCOL).await?;
    let port = port.to_string();
    let headers = |kind| [("streamtype", kind), ("port", port.as_str()), ("requestid", "0")];
    let (errors, mut problems) = mpsc::channel(CHUNKS_MAX);
    let errors = (connection.open(&headers("error")).await?, errors);
    let (output, mut data) = mpsc::channel(CHUNKS_MAX);
    let output = (connection.open(&headers("data")).await?, output);
    let (ours, theirs) = tokio::io::duplex(WRITE_BYTES);
    let input = (output.0, bytes_of(theirs));
    // The task ends with the connection, or when the reader is dropped.
    task::isolated(
        "CRI port-forward connection",
        connection.run(vec![input], vec![errors, output]),
    )
    .spawn();

    // A refused connection is reported only at the end, on the error stream.
    let problem = stream::once(async move { text_of(&mut problems).await }).filter_map(|text| {
        future::ready(match text {
            Ok(text) if text.is_empty() => None,
            Ok(text) => Some(Err(io::Error::new(
                io::ErrorKind::ConnectionRefused,
                plain(&String::from_utf8_lossy(&text)).to_owned(),
            ))),
            Err(error) => Some(Err(error)),
        })
    });
    let reader = StreamReader::new(stream::poll_fn(move |context| data.poll_recv(context)).chain(problem));
    Ok(Box::pin(tokio::io::join(reader, ours)))
}

fn bytes_of(reader: impl AsyncRead + Send + 'static) -> Input {
    ReaderStream::with_capacity(reader, WRITE_BYTES)
        .filter_map(|read| future::ready(read.ok()))
        .boxed()
}

fn pipe() -> (Output, Pin<Box<dyn AsyncRead + Send>>) {
    let (output, mut data) = mpsc::channel(CHUNKS_MAX);
    (
        output,
        Box::pin(StreamReader::new(stream::poll_fn(move |context| {
            data.poll_recv(context)
        }))),
    )
}

async fn text(mut pieces: mpsc::Receiver<io::Result<Bytes>>) -> io::Result<Vec<u8>> {
    text_of(&mut pieces).await
}

/// Reads a short stream to its end.
async fn text_of(pieces: &mut mpsc::Receiver<io::Result<Bytes>>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    while let Some(piece) = pieces.recv().await {
        let piece = piece?;
        text.extend_from_slice(&piece[..piece.len().min(ERROR_BYTES_MAX - text.len())]);
    }
    Ok(text)
}

/// The `metav1.Status` that the server writes to the error stream when the process exits.
#[derive(Deserialize)]
struct Status {
    #[serde(default)]
    status: String,
    #[serde(default)]
    message: String,
    details: Option<Details>,
}

#[derive(Deserialize)]
struct Details {
    #[serde(default)]
    causes: Vec<Cause>,
}

#[derive(Deserialize)]
struct Cause {
    #[serde(default)]
    reason: String,
    #[serde(default)]
    message: String,
}

fn exit_code(text: &[u8], expected: bool) -> Result<i32, RuntimeError> {
    if text.is_empty() {
        return match expected {
            true => Err(RuntimeError::Unavailable(
                "container runtime closed the exec session without an exit code".into(),
            )),
            false => Ok(0),
        };
    }
    let Ok(status) = serde_json::from_slice::<Status>(text) else {
        return Err(RuntimeError::Failed(plain(&String::from_utf8_lossy(text)).to_owned()));
    };
    if status.status == "Success" {
        return Ok(0);
    }
    let causes = status.details.map(|details| details.causes).unwrap_or_default();
    let code = causes
        .iter()
        .find(|cause| cause.reason == "ExitCode")
        .and_then(|cause| cause.message.parse().ok());
    code.ok_or_else(|| RuntimeError::Failed(plain(&status.message).to_owned()))
}

/// Strips the prefixes that streaming servers add to every error message.
fn plain(message: &str) -> &str {
    let mut message = message.trim();
    for prefix in [
        "Internal error occurred: ",
        "error executing command in container: ",
        "error attaching to container: ",
    ] {
        message = message.strip_prefix(prefix).unwrap_or(message);
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_is_parsed_from_the_error_stream() {
        let code = |text: &str| exit_code(text.as_bytes(), true);
        assert_eq!(code(r#"{"metadata":{},"status":"Success"}"#), Ok(0));
        let failed = r#"{"metadata":{},"status":"Failure","message":"command terminated with non-zero exit code",
            "reason":"NonZeroExitCode","details":{"causes":[{"reason":"ExitCode","message":"7"}]}}"#;
        assert_eq!(code(failed), Ok(7));
        let missing = r#"{"status":"Failure","reason":"InternalError","details":{"causes":[{"message":"no such file"}]},
            "message":"Internal error occurred: error executing command in container: no such file","code":500}"#;
        assert_eq!(code(missing), Err(RuntimeError::Failed("no such file".into())));
        assert_eq!(
            code("container is gone"),
            Err(RuntimeError::Failed("container is gone".into()))
        );
        assert!(matches!(code(""), Err(RuntimeError::Unavailable(_))));
        assert_eq!(exit_code(b"", false), Ok(0));
    }
}
