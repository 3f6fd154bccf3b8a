//! `engenho import uninstall-source` on the machine of a stopped member.

use std::path::Path;
use std::process::Command;

use engenho_host::uninstallers::Uninstaller;

use crate::support::binary;

#[test]
fn source_is_uninstalled_only_with_all_volumes_out_of_its_reach() {
    let isolated = || {
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "sh", "-c"]);
        command
    };
    if !isolated()
        .arg("true")
        .output()
        .is_ok_and(|output| output.status.success())
    {
        return eprintln!("skipped: namespaces need root and unshare");
    }
    if !Uninstaller::find(Path::new("/")).is_empty() {
        return eprintln!("skipped: this host has another distribution, which the test could uninstall");
    }
    let dir = tempfile::tempdir().unwrap();
    let output = isolated()
        .args([include_str!("uninstall_source.sh"), "sh"])
        .arg(binary())
        .arg(dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
