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
fn check_reports_a_missing_separator_on_standard_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("dohle.toml");
    fs::write(&file, r#"super.users = "User:a\nUser:b""#).unwrap();
    let output = Command::new(DOHLE)
        .arg("check")
        .arg(file)
        .current_dir(dir.path())
        .output()
        .unwrap();
    let warns = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains("a line break");
    assert!(
        warns(&output.stderr) && !warns(&output.stdout),
        "{output:?}"
    );
}
