//! Replaces Kafka's shell scripts in the manual tests. `kafka-tool SOCKET SCRIPT ARGUMENT…` runs the script's tool in the shared JVM
//! that listens on the socket.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

fn main() -> Result<ExitCode> {
    let mut words = std::env::args().skip(1);
    let socket = words.next().context("no socket")?;
    let script = words.next().context("no script")?;
    let mut stdin = String::new();
    std::io::stdin().read_to_string(&mut stdin)?;
    let mut jvm = UnixStream::connect(socket)?;
    let args: Vec<String> = words.collect();
    writeln!(
        jvm,
        "{}",
        json!({"tool": script, "args": args, "stdin": stdin})
    )?;
    let mut response = String::new();
    jvm.read_to_string(&mut response)?;
    let response: Value = serde_json::from_str(&response).context("the JVM does not answer")?;
    eprint!("{}", response["stderr"].as_str().unwrap_or_default());
    print!("{}", response["stdout"].as_str().unwrap_or_default());
    let exit = response["exit"].as_u64().unwrap_or(1);
    Ok(ExitCode::from(u8::try_from(exit)?))
}
