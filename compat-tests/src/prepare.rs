//! Downloads a client's dependencies from its package registry and builds its driver in `target/compat/<client>`.
//!
//! A stamp file with a fingerprint of the client's sources prevents unnecessary rebuilds.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context as _, Result, bail};

use crate::paths;

/// The Maven plugin that copies a project's dependencies, pinned.
const COPY_DEPENDENCIES: &str =
    "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies";

/// Whether a program is on `PATH`.
pub fn installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// Runs `build` in `target/compat/<name>`, unless it has already run for the same sources.
fn once(
    name: &str,
    source: &Path,
    salt: &str,
    build: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let dir = paths::work_dir().join(name);
    fs::create_dir_all(&dir)?;
    // Concurrent test runs must not download into the same directory.
    let lock = File::create(paths::work_dir().join(format!("{name}.lock")))?;
    lock.lock()?;
    let mut hasher = DefaultHasher::new();
    salt.hash(&mut hasher);
    fingerprint(source, &mut hasher)?;
    let wanted = format!("{:016x}", hasher.finish());
    let stamp = dir.join(".stamp");
    if fs::read_to_string(&stamp).ok().as_ref() != Some(&wanted) {
        fs::remove_dir_all(&dir)?;
        fs::create_dir_all(&dir)?;
        build(&dir).with_context(|| format!("preparing {name}"))?;
        fs::write(&stamp, wanted)?;
    }
    Ok(dir)
}

fn fingerprint(path: &Path, hasher: &mut DefaultHasher) -> Result<()> {
    let mut entries = fs::read_dir(path)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        entry.file_name().hash(hasher);
        if entry.file_type()?.is_dir() {
            fingerprint(&entry.path(), hasher)?;
        } else {
            fs::read(entry.path())?.hash(hasher);
        }
    }
    Ok(())
}

pub fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    if !output.status.success() {
        let (out, err) = (
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr),
        );
        bail!("{command:?}: {}\n{out}\n{err}", output.status);
    }
    Ok(())
}

/// Builds a Java project, with its jars in `lib` and its classes and resources in `classes`. A project may consist only of jars.
pub fn java(name: &str, project: &str, kafka_version: &str) -> Result<PathBuf> {
    let source = paths::client_source(project);
    once(name, &source, kafka_version, |dir| {
        // Maven's local repository is not safe for concurrent use.
        static MAVEN: Mutex<()> = Mutex::new(());
        let one = MAVEN.lock();
        run(Command::new("mvn")
            .args(["-q", "-B", "-f"])
            .arg(source.join("pom.xml"))
            .arg(format!("-Dkafka.version={kafka_version}"))
            .arg(format!("-DoutputDirectory={}", dir.join("lib").display()))
            .arg(COPY_DEPENDENCIES))?;
        drop(one);
        let classes = dir.join("classes");
        fs::create_dir_all(&classes)?;
        let code = source.join("src/main/java/dohle/compat");
        if !code.is_dir() {
            return Ok(());
        }
        let mut files = fs::read_dir(code)?
            .map(|entry| Ok(entry?.path()))
            .collect::<Result<Vec<_>>>()?;
        files.retain(|file| file.extension() == Some(OsStr::new("java")));
        run(Command::new("javac")
            .arg("-d")
            .arg(&classes)
            .arg("-cp")
            .arg(dir.join("lib/*"))
            .args(files))?;
        let resources = source.join("src/main/resources");
        if resources.is_dir() {
            for entry in fs::read_dir(resources)? {
                let entry = entry?;
                fs::copy(entry.path(), classes.join(entry.file_name()))?;
            }
        }
        Ok(())
    })
}

/// The JVM command for a prepared Java project, tuned for low memory use and fast startup.
pub fn jvm(dir: &Path, heap: &str) -> Command {
    let mut command = Command::new("java");
    command
        .args([
            &format!("-Xmx{heap}"),
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            "-Xshare:auto",
        ])
        .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn")
        .arg("-cp")
        .arg(format!(
            "{}:{}",
            dir.join("classes").display(),
            dir.join("lib/*").display()
        ));
    command
}

/// Creates a virtual environment from a requirements file, and returns its interpreter.
pub fn python(name: &str, requirements: &str) -> Result<PathBuf> {
    python_of("python3", name, requirements)
}

/// Like `python`, with another base interpreter.
pub fn python_of(interpreter: &str, name: &str, requirements: &str) -> Result<PathBuf> {
    let source = paths::client_source("python");
    let dir = once(name, &source, requirements, |dir| {
        run(Command::new(interpreter).args(["-m", "venv"]).arg(dir))?;
        run(Command::new(dir.join("bin/python"))
            .args([
                "-m",
                "pip",
                "install",
                "--quiet",
                "--disable-pip-version-check",
                "--requirement",
            ])
            .arg(source.join(requirements)))
    })?;
    Ok(dir.join("bin/python"))
}

/// Builds the Go commands and returns their directory.
pub fn go() -> Result<PathBuf> {
    let source = paths::client_source("go");
    once("go", &source, "", |dir| {
        // The trailing slash makes `go build` write every command into the directory.
        run(Command::new("go")
            .current_dir(&source)
            .args(["build", "-mod=readonly", "-o"])
            .arg(format!("{}/", dir.display()))
            .arg("./cmd/..."))
    })
}

/// Builds the program that uses sarama 1.38, and returns its path.
pub fn old_sarama() -> Result<PathBuf> {
    let source = paths::client_source("old-sarama");
    let dir = once("old-sarama", &source, "", |dir| {
        run(Command::new("go")
            .current_dir(&source)
            .args(["build", "-mod=readonly", "-o"])
            .arg(dir))
    })?;
    Ok(dir.join("old-sarama"))
}

/// Installs the modules of a Node.js project. Install scripts are disabled, except for the module `compiled`.
pub fn node(name: &str, compiled: Option<&str>) -> Result<PathBuf> {
    let source = paths::client_source(name);
    once(name, &source, "", |dir| {
        for file in ["package.json", "package-lock.json", "driver.js"] {
            fs::copy(source.join(file), dir.join(file))?;
        }
        run(Command::new("npm").current_dir(dir).args([
            "ci",
            "--no-audit",
            "--no-fund",
            "--ignore-scripts",
        ]))?;
        let Some(module) = compiled else {
            return Ok(());
        };
        let program = Command::new("node")
            .args(["-p", "process.execPath"])
            .output()?
            .stdout;
        // The headers are installed under the same prefix as `node`.
        let program = PathBuf::from(String::from_utf8_lossy(&program).trim());
        let installed = program.parent().and_then(Path::parent);
        run(Command::new("npm")
            .current_dir(dir)
            .env("npm_config_nodedir", installed.context("no node")?)
            // Link the system's C libraries. Static linking would download libraries outside the package manager.
            .env("CKJS_LINKING", "dynamic")
            .args(["rebuild", module]))
    })
}

/// Installs a package of conda-forge, and returns the directory of its programs.
pub fn conda(package: &str, version: &str) -> Result<PathBuf> {
    let dir = install_once(package, version, |dir| {
        run(Command::new("micromamba")
            .args([
                "create",
                "-q",
                "-y",
                "--override-channels",
                "-c",
                "conda-forge",
                "-p",
            ])
            .arg(dir.join("env"))
            .arg(format!("{package}={version}")))
    })?;
    Ok(dir.join("env/bin"))
}

/// Installs a package of npm, and returns the directory of its programs.
pub fn npm_program(package: &str, version: &str) -> Result<PathBuf> {
    let dir = install_once(package, version, |dir| {
        run(Command::new("npm")
            .args([
                "install",
                "--no-audit",
                "--no-fund",
                "--ignore-scripts",
                "--prefix",
            ])
            .arg(dir)
            .arg(format!("{package}@{version}")))
    })?;
    Ok(dir.join("node_modules/.bin"))
}

fn install_once(
    package: &str,
    version: &str,
    install: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let no_sources = tempfile::tempdir()?;
    once(package, no_sources.path(), version, install)
}
