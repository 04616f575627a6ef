//! Commands that read a node's configuration file.

use std::fs;
use std::path::Path;
use std::process::Command;

const DOHLE: &str = env!("CARGO_BIN_EXE_dohle");

#[test]
fn the_image_passes_the_mounted_file_to_node_commands() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("server.properties"), "num.partitions=many").unwrap();
    let bin = Path::new(DOHLE).parent().unwrap().display();
    for line in [
        "restore --dry-run",
        "tables list",
        "table list",
        "link status",
    ] {
        let output = Command::new("sh")
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/config/image/run"))
            .args(line.split(' '))
            .args(["--set", "http.listen="])
            .env("PATH", format!("{bin}:{}", std::env::var("PATH").unwrap()))
            .env("KAFKA_MOUNTED_CONF_DIR", dir.path())
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains("num.partitions"), "{line}: {stderr}");
    }
}

#[test]
fn check_reports_all_mistakes_and_warnings_together() {
    let dir = tempfile::tempdir().unwrap();
    let options = "super.users=User:a\\nUser:b\nhttp.tls=true\nlistener.name.http.ssl.client.auth=required\nlog.retention.ms=6M";
    fs::write(dir.path().join("a.properties"), options).unwrap();
    let output = Command::new(DOHLE)
        .args(["check", "a.properties"])
        .current_dir(dir.path())
        .output()
        .unwrap();
    for text in ["a line break", "reverse proxy presents", "M is ambiguous"] {
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && stderr.contains(text),
            "{output:?}"
        );
    }
}

#[test]
fn check_reports_only_the_cause_if_it_cannot_read_the_file() {
    let dir = tempfile::tempdir().unwrap();
    // The default log directory is unusable, but the file may name another one.
    fs::write(dir.path().join("data"), "").unwrap();
    fs::write(dir.path().join("empty.toml"), "").unwrap();
    fs::write(dir.path().join("broken.toml"), "\"log.dirs\" = \"other").unwrap();
    fs::write(
        dir.path().join("nested.toml"),
        "log.dirs = 'other'\nnum.partitions = [[1]]",
    )
    .unwrap();
    for (file, cause) in [
        ("nested.toml", "num.partitions"),
        ("empty.toml", "is a file"),
        ("broken.toml", "broken.toml: line 1"),
        ("missing.toml", "missing.toml: No such file"),
    ] {
        let output = Command::new(DOHLE)
            .args(["check", file])
            .current_dir(dir.path())
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && stderr.contains(cause) && stderr.lines().count() == 1,
            "{output:?}"
        );
    }
}
