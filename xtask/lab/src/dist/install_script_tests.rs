//! Tests of `packaging/install.sh` against a local server. The release's binary is a script that records its runs.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::tests::{add_build, key_pair, sign};
use super::{Arch, VERSION, output, read, write};

const BINARY: &[u8] =
    b"#!/bin/sh\nprintf '[%s]' \"$@\" >>\"$RUNS\"\ntest -f \"${0%/*}/../../MANIFEST.sig\" -o \"$1\" = --version\n";

struct Fixture {
    dir: tempfile::TempDir,
    url: String,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let release = dir.path().join("release");
        add_build(&release, Arch::host().unwrap(), "aa", BINARY);
        sign(&release, &key_pair(dir.path(), "owner")[0]);
        fs::create_dir(dir.path().join("tmp")).unwrap();
        for path in [dir.path().to_owned(), dir.path().join("tmp")] {
            fs::set_permissions(path, fs::Permissions::from_mode(0o777)).unwrap();
        }
        fs::set_permissions(dir.path().join("owner.pub"), fs::Permissions::from_mode(0o644)).unwrap();
        let url = serve(release);
        Self { dir, url }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns `sh -s` with the usual options, for a user other than root. Later options replace them.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-s", "--", "--url", &self.url, "--key", "owner.pub"]);
        shell.args(arguments).current_dir(self.dir.path());
        shell.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin");
        shell.env("TMPDIR", self.path("tmp")).env("RUNS", self.path("runs"));
        if rustix::process::geteuid().is_root() {
            shell.uid(65534).gid(65534);
        }
        shell
    }

    /// Pipes `script` to the shell, and returns whether it succeeded, and its standard error.
    fn pipe(&self, mut shell: Command, script: &[u8]) -> (bool, String) {
        let mut child = shell.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(script).unwrap();
        let done = child.wait_with_output().unwrap();
        assert_eq!(fs::read_dir(self.path("tmp")).unwrap().count(), 0);
        (
            done.status.success(),
            String::from_utf8_lossy(&done.stderr).into_owned(),
        )
    }

    fn succeeds(&self, shell: Command) {
        let (is_ok, said) = self.pipe(shell, &script());
        assert!(is_ok && said.contains(&format!("verified engenho {VERSION}")), "{said}");
    }

    fn refuses(&self, mut shell: Command, reason: &str) {
        shell.args(["--prefix", "prefix"]);
        let (is_ok, said) = self.pipe(shell, &script());
        assert!(!is_ok && said.contains(reason), "expected `{reason}`: {said}");
        assert!(!self.path("prefix").exists() && !self.path("runs").exists());
    }

    /// Returns a directory with links to the system's programs, except `missing`.
    fn path_without(&self, missing: &[&str]) -> PathBuf {
        let dir = self.path(&missing.join("-"));
        fs::create_dir(&dir).unwrap();
        let tools = "awk base64 cat cp curl dirname find grep gzip head id mkdir mktemp mv openssl rm sed sha256sum \
                     tar timeout tr uname wc wget";
        for tool in tools.split(' ').filter(|tool| !missing.contains(tool)) {
            let mut places = ["/usr/bin", "/bin"].iter().map(|dir| Path::new(dir).join(tool));
            let found = places.find(|path| path.exists());
            std::os::unix::fs::symlink(found.unwrap_or_else(|| panic!("install {tool}")), dir.join(tool)).unwrap();
        }
        dir
    }
}

fn script() -> Vec<u8> {
    read(&xtask::workspace().join("packaging/install.sh")).unwrap()
}

/// Serves the files of `release`. Below `/page` every answer is a web page, and below `/hung` there is none.
fn serve(release: PathBuf) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut held = Vec::new();
        for mut stream in listener.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let path = head.first().and_then(|line| line.split(' ').nth(1)).unwrap_or("/");
            let (status, body) = match fs::read(release.join(&path[1..])) {
                _ if path.starts_with("/hung") => {
                    held.push(stream);
                    continue;
                }
                _ if path.starts_with("/page") => (200, b"<!DOCTYPE html><p>Sign in".to_vec()),
                Ok(body) => (200, body),
                Err(_) => (404, b"<html>Not found".to_vec()),
            };
            let length = body.len();
            let head = format!("HTTP/1.1 {status} X\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
            let _ = stream.write_all(&[head.into_bytes(), body].concat());
        }
    });
    url
}

#[test]
fn script_installs_into_a_prefix_twice_with_curl_and_wget() {
    let fixture = Fixture::new();
    fixture.succeeds(fixture.command(&["--prefix", "my prefix", "--version", VERSION]));
    // A file with two keys, as an editor on Windows saves it.
    let keys = [
        key_pair(fixture.dir.path(), "old")[1].clone(),
        fixture.path("owner.pub"),
    ];
    let keys = keys.map(|path| fs::read_to_string(path).unwrap()).concat();
    let saved = format!("\u{feff}{}", keys.replace('\n', "\r\n"));
    write(&fixture.path("both.pub"), saved.as_bytes(), 0o644).unwrap();
    let mut again = fixture.command(&["--prefix=my prefix", "--key=both.pub"]);
    again.env("PATH", fixture.path_without(&["curl"]));
    fixture.succeeds(again);
    assert_eq!(read(&fixture.path("my prefix/bin/engenho")).unwrap(), BINARY);
    assert!(fixture.path("my prefix/share/man/man1/engenho.1.gz").exists());
    assert_eq!(fs::read_dir(fixture.path("my prefix")).unwrap().count(), 2);
}

#[test]
fn script_passes_arguments_to_install() {
    let fixture = Fixture::new();
    let (is_ok, said) = fixture.pipe(fixture.command(&["--root", "an image", "--zone=*"]), &script());
    assert!(is_ok && said.contains("engenho upgrade keys add"), "{said}");
    let runs = fs::read_to_string(fixture.path("runs")).unwrap();
    assert_eq!(runs, "[--version][install][--root][an image][--zone=*]");
}

#[test]
fn script_refuses_a_changed_release() {
    let fixture = Fixture::new();
    let refuses = |arguments: &[&str], reason| fixture.refuses(fixture.command(arguments), reason);
    let arch = Arch::host().unwrap();
    let [other_key, _] = key_pair(fixture.dir.path(), "other");
    fs::set_permissions(fixture.path("other.pub"), fs::Permissions::from_mode(0o644)).unwrap();
    refuses(&["--key", "other.pub"], "does not match the key");
    refuses(&["--version", "0.0.1"], "not 0.0.1");

    // The files of a release with another binary replace the owner's, one after the other.
    let changed = fixture.path("changed");
    add_build(&changed, arch, "aa", &[BINARY, b"#"].concat());
    sign(&changed, &other_key);
    let [tarball, _] = arch.packages();
    for (name, reason) in [
        (tarball.as_str(), "differs from the signed manifest"),
        ("MANIFEST", "does not match the key"),
        ("MANIFEST.sig", "does not match the key"),
    ] {
        fs::copy(changed.join(name), fixture.path("release").join(name)).unwrap();
        refuses(&[], reason);
    }
    fs::write(fixture.path("release/MANIFEST.sig"), [0; 65]).unwrap();
    refuses(&[], "larger than 64 bytes");
    fs::remove_file(fixture.path("release/MANIFEST.sig")).unwrap();
    refuses(&[], "an unsigned release");
}

#[test]
fn script_refuses_bad_servers_options_and_hosts() {
    let fixture = Fixture::new();
    let refuses = |arguments: &[&str], reason| fixture.refuses(fixture.command(arguments), reason);
    let url = |path| format!("--url={}/{path}", fixture.url);
    refuses(&[&url("page")], "is a web page");
    refuses(&[&url("missing")], "404");
    refuses(&[&url("hung"), "--download-timeout=1"], "failed to download");
    refuses(&["--url", ""], "--url needs a value");
    refuses(&["--key", "missing.pub"], "failed to read the key file");
    refuses(&["--zone", "attic"], "own options first");
    let private = fs::read_to_string(fixture.path("owner.key")).unwrap();
    refuses(&["--key", &private], "is a private key");
    for (missing, reason) in [
        (&["openssl"][..], "OpenSSL 3"),
        (&["curl", "wget"][..], "neither curl nor wget"),
        (&["tar"][..], "tar is not installed"),
    ] {
        let mut shell = fixture.command(&[]);
        shell.env("PATH", fixture.path_without(missing));
        fixture.refuses(shell, reason);
    }
}

#[test]
fn script_that_is_cut_off_runs_nothing() {
    let (fixture, script) = (Fixture::new(), script());
    let last_line = script.len() - 2;
    for length in (last_line - 12..=last_line).chain((100..last_line).step_by(1000)) {
        let (is_ok, said) = fixture.pipe(fixture.command(&["--prefix", "prefix"]), &script[..length]);
        assert!(
            !is_ok && (said.contains("yntax error") || said.contains("EOF")),
            "{length}: {said}"
        );
    }
    assert!(!fixture.path("prefix").exists());
    output(
        Command::new("sh")
            .arg("-n")
            .arg(xtask::workspace().join("packaging/install.sh")),
    )
    .unwrap();
}
