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
fn check_names_the_configurations_whose_requests_start_to_fail() {
    const PASSWORD: &str = "console.password=hush";
    const MIXED: &str = "listeners=PLAINTEXT://:1,SASL_PLAINTEXT://:2\ninter.broker.listener.name=SASL_PLAINTEXT\nsasl.enabled.mechanisms=SCRAM-SHA-256";
    let dir = tempfile::tempdir().unwrap();
    for (options, expected) in [
        (&[PASSWORD][..], true),
        (&[MIXED], true),
        (&[], false),
        (&[MIXED, "http.token=t"], false),
        (&[PASSWORD, "http.listen="], false),
    ] {
        fs::write(dir.path().join("a.properties"), options.join("\n")).unwrap();
        let output = Command::new(DOHLE)
            .args(["check", "a.properties"])
            .current_dir(dir.path())
            .output()
            .unwrap();
        let warns = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains("since release 0.5");
        assert!(
            output.status.success() && warns(&output.stderr) == expected && !warns(&output.stdout),
            "{options:?}: {output:?}"
        );
    }
}

#[test]
fn check_warns_on_standard_error_about_a_variable_with_escapes() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("a.properties"), "").unwrap();
    let output = Command::new(DOHLE)
        .args(["check", "a.properties"])
        .env("KAFKA_BROKER_RACK", r"CORP\\bob")
        .current_dir(dir.path())
        .output()
        .unwrap();
    let warns = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains("read as escapes");
    assert!(
        output.status.success() && warns(&output.stderr) && !warns(&output.stdout),
        "{output:?}"
    );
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
