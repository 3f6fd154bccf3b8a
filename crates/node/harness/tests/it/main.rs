//! Tests of the testbed: connectivity, fault injection and cleanup.

use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use engenho_harness::{Direction, NetnsTestbed, images};

/// Runs the test server's `ask` on a host, and returns the response or the failure reason.
fn ask(testbed: &NetnsTestbed, host: &str, program: &PathBuf, question: &str) -> Result<String, String> {
    let command = testbed
        .host(host)
        .unwrap()
        .netns
        .command(program)
        .args(["ask", question])
        .output();
    let told = String::from_utf8(command.unwrap().stdout).unwrap();
    let (_, answer) = told.trim().split_once(' ').unwrap();
    match answer.split_once(' ').unwrap() {
        ("ok", answer) => Ok(answer.to_owned()),
        (_, reason) => Err(reason.to_owned()),
    }
}

/// Retries until the request succeeds, because servers and links take a moment to come up.
fn eventually(ask: impl Fn() -> Result<String, String>) -> String {
    for _ in 0..50 {
        if let Ok(answer) = ask() {
            return answer;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    ask().unwrap()
}

fn serve(command: &mut Command) -> Child {
    command.arg("serve").spawn().unwrap()
}

#[test]
fn hosts_are_connected_and_removed() {
    if let Some(reason) = NetnsTestbed::missing().or_else(images::missing) {
        println!("skipped: {reason}");
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let images = images::make(folder.path()).unwrap();
    assert!(images.archive.exists() && images.layout.join("index.json").exists());
    let server = &images.server;
    let testbed = NetnsTestbed::new(2, folder.path()).unwrap();
    let hosts = testbed.hosts().to_vec();
    let mut first = serve(&mut hosts[0].netns.command(server));
    let question = format!("http://{}/", hosts[0].address);
    let answer = eventually(|| ask(&testbed, "n2", server, &question));
    assert!(answer.ends_with(&format!(" - {}", hosts[1].address)), "{answer}");
    let outside = testbed
        .outside()
        .run(|| Ok(Command::new(server).args(["ask", &question]).output()?));
    assert!(String::from_utf8(outside.unwrap().stdout).unwrap().contains(" ok "));

    // Dropped packets cause a timeout, not an ICMP error.
    for (from, to, direction) in [("n1", "n2", Direction::OneWay), ("n2", "n1", Direction::Both)] {
        testbed.cut(from, to, direction).unwrap();
        assert_eq!(
            ask(&testbed, "n2", server, &question),
            Err("no answer in time".to_owned())
        );
        testbed.heal(from, to, direction).unwrap();
        eventually(|| ask(&testbed, "n2", server, &question));
    }
    testbed.link("n1", false).unwrap();
    assert!(ask(&testbed, "n2", server, &question).is_err());
    testbed.link("n1", true).unwrap();
    eventually(|| ask(&testbed, "n2", server, &question));
    testbed.limit("n1", Some(1000)).unwrap();
    testbed.limit("n1", None).unwrap();
    eventually(|| ask(&testbed, "n2", server, &question));

    testbed.remove().unwrap();
    // Removing a host kills its processes.
    assert!(!first.wait().unwrap().success());
    assert!(hosts.iter().all(|host| !host.netns.path().exists()));
}

#[test]
fn testbed_of_a_crashed_run_is_removed() {
    if let Some(reason) = NetnsTestbed::missing() {
        println!("skipped: {reason}");
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("root");
    let mounted = root.join("n1/volume");
    std::fs::create_dir_all(&mounted).unwrap();
    let name = format!("crashed-{}", std::process::id());
    let testbed = NetnsTestbed::persistent(&name, 1, &root).unwrap();
    let netns = testbed.hosts()[0].netns.clone();
    let mut left = netns
        .command("sh")
        .args(["-c", "echo; exec sleep 100"])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    // The process has to enter the namespace before that is removed.
    std::io::Read::read_exact(left.stdout.as_mut().unwrap(), &mut [0]).unwrap();
    let mount = Command::new("mount")
        .args(["-t", "tmpfs", "tmpfs"])
        .arg(&mounted)
        .status();
    assert!(mount.unwrap().success());
    drop(testbed);
    assert!(netns.path().exists(), "the persistent testbed exists");

    NetnsTestbed::find(&name).unwrap().remove_with_files().unwrap();
    assert!(!left.wait().unwrap().success());
    assert!(!netns.path().exists() && !root.exists() && NetnsTestbed::find(&name).is_none());
}
