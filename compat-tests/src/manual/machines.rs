//! Simulates the machines of a manual page. Each has its own network namespace, directory and terminals, so commands can use the exact
//! ports that the page shows.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dohle_testkit::wait::SOON;
use rustix::process::{Pid, Signal, kill_process_group};

use super::page::shows;
use crate::netns::Network;

/// Output that shows that a server is running, at which point the reader would continue in another terminal.
const SERVES: &[&str] = &[
    "Kafka Server started",
    "nodes are ready after",
    "waiting to join the cluster",
];
/// How long to wait after that output, in case the server still exits.
const SETTLED: Duration = Duration::from_millis(300);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Sets the machine's host name and its `/etc/hosts`.
const MACHINE: &str = r#"hostname "$1" && mount --bind "$0" /etc/hosts && shift && exec "$@""#;

/// Runs the commands from standard input, and prints the exit status after each.
const TERMINAL: &str = r#"exec 2>&1; set -o pipefail
while IFS= read -r -d '' typed; do eval "$typed" </dev/null; printf '\036%s\036' $?; done"#;
const MARK: char = '\x1e';

pub struct Machines {
    dir: PathBuf,
    names: Vec<String>,
    network: Network,
    /// The directory of the programs that a page runs by name.
    programs: PathBuf,
    terminals: Vec<Terminal>,
}

impl Machines {
    pub fn new(dir: PathBuf, names: Vec<String>, programs: PathBuf) -> Result<Self> {
        let network = Network::new(u16::try_from(names.len())?, 1)?;
        let mut hosts = "127.0.0.1 localhost\n::1 localhost\n".to_owned();
        for (node, name) in (1..).zip(&names) {
            fs::create_dir_all(dir.join(name))?;
            if name != "localhost" {
                hosts += &format!("{} {name}\n", network.host(node));
            }
        }
        fs::write(dir.join("hosts"), hosts)?;
        Ok(Self {
            dir,
            names,
            network,
            programs,
            terminals: Vec::new(),
        })
    }

    /// The indexes of the named machines, or the first machine if `names` is empty.
    pub fn find(&self, names: &[String]) -> Vec<usize> {
        let all = self.names.iter().enumerate();
        let named = all.filter(|(at, name)| match names {
            [] => *at == 0,
            names => names.contains(name),
        });
        named.map(|(at, _)| at).collect()
    }

    /// Returns a command that runs `program` in a machine's working directory.
    pub fn command(&self, machine: usize, program: &Command) -> Result<Command> {
        let name = self.names.get(machine).context("no such machine")?;
        let home = self.dir.join(name);
        let path = std::env::var_os("PATH").unwrap_or_default();
        let path = std::iter::once(self.programs.clone()).chain(std::env::split_paths(&path));
        let node = u16::try_from(machine + 1)?;
        let mut command = self.network.command(node, "unshare");
        command
            .args(["--uts", "bash", "-c", MACHINE])
            .arg(self.dir.join("hosts"))
            .arg(name)
            .arg(program.get_program())
            .args(program.get_args())
            .env("PATH", std::env::join_paths(path)?)
            .env("HOME", &home)
            // Cargo's library path would give kcat a librdkafka without GSSAPI.
            .env_remove("LD_LIBRARY_PATH")
            .current_dir(&home);
        Ok(command)
    }

    /// Starts a command on all the given machines, then waits for each. Returns the exit statuses, with `None` for a server that keeps running.
    pub fn enter(&mut self, machines: &[usize], command: &str) -> Result<Vec<Option<i32>>> {
        let mut typed = Vec::new();
        for machine in machines {
            let at = self.free_terminal(*machine)?;
            self.terminals[at].press(command)?;
            typed.push(at);
        }
        let ended = typed.into_iter().map(|at| self.terminals[at].wait(false));
        ended.collect()
    }

    /// Returns the machine's most recently used idle terminal, or opens a new one.
    fn free_terminal(&mut self, machine: usize) -> Result<usize> {
        let all = self.terminals.iter().enumerate();
        let free = all.filter(|(_, terminal)| terminal.machine == machine && !terminal.serves);
        if let Some((at, _)) = free.max_by_key(|(_, terminal)| terminal.entered) {
            return Ok(at);
        }
        let mut shell = Command::new("bash");
        shell.args(["-c", TERMINAL]);
        let shell = self.command(machine, &shell)?;
        self.terminals.push(Terminal::open(machine, shell)?);
        Ok(self.terminals.len() - 1)
    }

    /// The machine's most recently used terminal. With `serves`, only terminals that run a server are considered.
    fn last_terminal(&mut self, machine: usize, serves: bool) -> Result<&mut Terminal> {
        let terminals = self.terminals.iter_mut().filter(|terminal| {
            let is_meant = terminal.serves || !serves;
            terminal.machine == machine && is_meant
        });
        let last = terminals.max_by_key(|terminal| terminal.entered);
        last.with_context(|| format!("nothing runs on {}", self.names[machine]))
    }

    pub fn press_ctrl_c(&mut self, machine: usize) -> Result<()> {
        self.last_terminal(machine, true)?.press_ctrl_c()
    }

    /// Returns the output of a machine's last command, and whether it matches `shown`. Waits for a running server to print it.
    pub fn last_words(&mut self, machine: usize, shown: &str) -> Result<(String, bool)> {
        let terminal = self.last_terminal(machine, false)?;
        let until = Instant::now() + SOON;
        while terminal.serves && !shows(&terminal.text(), shown) && Instant::now() < until {
            terminal.read()?;
        }
        let text = terminal.text();
        let is_shown = shows(&text, shown);
        Ok((text, is_shown))
    }

    /// Stops all running servers, which must exit cleanly.
    pub fn stop(&mut self) -> Result<()> {
        for terminal in self.terminals.iter_mut().filter(|terminal| terminal.serves) {
            terminal.press_ctrl_c()?;
        }
        Ok(())
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        self.network.end_all();
        for terminal in &mut self.terminals {
            let _ = terminal.child.kill();
            let _ = terminal.child.wait();
        }
    }
}

struct Terminal {
    machine: usize,
    child: Child,
    keys: ChildStdin,
    printed: Receiver<Vec<u8>>,
    /// The output since the last command was entered.
    bytes: Vec<u8>,
    entered: Instant,
    /// Whether the terminal runs a server, which continues until Ctrl-C.
    serves: bool,
}

impl Terminal {
    fn open(machine: usize, mut shell: Command) -> Result<Self> {
        let shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        // Use a separate process group, so that Ctrl-C reaches only this terminal's processes.
        let mut child = shell.process_group(0).spawn().context("no terminal")?;
        let keys = child.stdin.take().context("no input")?;
        let mut output = child.stdout.take().context("no output")?;
        let (sender, printed) = channel();
        thread::spawn(move || {
            let mut piece = [0; 4096];
            while let Ok(length @ 1..) = output.read(&mut piece) {
                if sender.send(piece[..length].to_vec()).is_err() {
                    break;
                }
            }
        });
        Ok(Self {
            machine,
            child,
            keys,
            printed,
            bytes: Vec::new(),
            entered: Instant::now(),
            serves: false,
        })
    }

    /// The output of the last command so far.
    fn text(&self) -> String {
        let text = String::from_utf8_lossy(&self.bytes);
        text.split(MARK).next().unwrap_or_default().to_owned()
    }

    fn press(&mut self, command: &str) -> Result<()> {
        self.bytes.clear();
        self.entered = Instant::now();
        self.keys.write_all(command.as_bytes())?;
        Ok(self.keys.write_all(&[0])?)
    }

    fn press_ctrl_c(&mut self) -> Result<()> {
        kill_process_group(Pid::from_child(&self.child), Signal::INT)?;
        let status = self.wait(true)?;
        let text = self.text();
        ensure!(status == Some(0), "Ctrl-C ends it with {status:?}:\n{text}");
        Ok(())
    }

    /// Waits until the command exits or, unless `must_end` is set, has started a server.
    fn wait(&mut self, must_end: bool) -> Result<Option<i32>> {
        let until = Instant::now() + SOON;
        let mut serves_since = None;
        loop {
            self.read()?;
            let text = String::from_utf8_lossy(&self.bytes);
            if let [_, status, ""] = text.split(MARK).collect::<Vec<_>>()[..] {
                self.serves = false;
                return Ok(Some(status.parse()?));
            }
            if !must_end && SERVES.iter().any(|said| text.contains(said)) {
                let since = *serves_since.get_or_insert_with(Instant::now);
                if since.elapsed() > SETTLED {
                    self.serves = true;
                    return Ok(None);
                }
            }
            ensure!(Instant::now() < until, "it does not end:\n{text}");
        }
    }

    fn read(&mut self) -> Result<()> {
        match self.printed.recv_timeout(LOOK_EVERY) {
            Ok(piece) => self.bytes.extend(piece),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => bail!("the terminal is gone:\n{}", self.text()),
        }
        Ok(())
    }
}

/// Installs a script that pages can run by name.
pub fn script(programs: &Path, name: &str, text: &str) -> Result<()> {
    let path = programs.join(name);
    fs::write(&path, text)?;
    Ok(fs::set_permissions(
        &path,
        fs::Permissions::from_mode(0o755),
    )?)
}
