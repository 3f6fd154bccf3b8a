//! `image import` from standard input, FIFOs and process substitutions.

use std::fs;

use engenho_harness::images::TestImage;
use engenho_harness::{Cluster, run};
use tokio::process::Command;

use crate::support::{HANG, binary, side_by_side};

#[test]
fn whole_streams_are_imported_and_others_leave_nothing() {
    side_by_side(async || {
        let cluster = Cluster::found(binary()).await?;
        let member = cluster.running()?;
        TestImage::noise(300_000, 0).write_docker_archive(&cluster.root().join("a.tar"), &["localhost/a:1"])?;
        let shell = async |line: &str| {
            let mut command = Command::new("bash");
            command.current_dir(cluster.root());
            command.env("E", binary()).env("D", member.data_dir());
            command.args([
                "-c",
                &format!(r#"import() {{ "$E" image import --data-dir "$D" "$@"; }}; {line}"#),
            ]);
            run(command, HANG).await
        };
        for (line, cause) in [
            ("true | import -", "standard input is empty"),
            ("head -c 200000 a.tar | import -", "standard input is truncated"),
            ("head -c -512 a.tar | import -", "standard input is truncated"),
            ("gzip <a.tar | head -c -4 | import -", "standard input"),
            ("cat a.tar a.tar | import -", "more than one archive"),
            ("cat a.tar a.tar >b.tar; import b.tar", "more than one archive"),
            ("(gzip <a.tar; gzip <a.tar) | import -", "more than one archive"),
            ("import /dev/zero", "is not an image archive"),
        ] {
            let error = shell(line).await?.refused(1)?;
            assert!(error.contains(cause), "{line}: {error}");
        }
        assert!(!member.cli(&["image", "list"]).await?.ok()?.contains("localhost/"));

        for (line, tag) in [
            ("cat a.tar | import -", "stdin"),
            ("gzip <a.tar | import /dev/stdin", "gzip"),
            ("(cat a.tar; head -c 8192 /dev/zero) | import -", "padded"),
            ("import <(cat a.tar)", "substitution"),
            ("mkfifo fifo; cat a.tar >fifo & import fifo", "fifo"),
        ] {
            let imported = shell(&format!("{line} --tag localhost/b:{tag}")).await?;
            assert!(imported.stderr.contains("keep the archive"), "{}", imported.stderr);
            imported.ok()?;
            let list = member.cli(&["image", "list"]).await?.ok()?;
            assert!(list.contains(&format!("localhost/b:{tag}")), "{list}");
        }
        for entry in fs::read_dir(member.data_dir())? {
            assert!(!entry?.file_name().to_string_lossy().starts_with(".stream-"));
        }
        cluster.finish().await
    });
}
