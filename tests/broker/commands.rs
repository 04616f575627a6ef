//! The `dohle` command as a user runs it: which cluster it acts on, what it does before it fails, and what reaches the terminal.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Output, Stdio};

use dohle::Embedded;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};

/// A broker, and a default context that selects it.
struct User {
    broker: Embedded,
    home: tempfile::TempDir,
}

impl User {
    fn new() -> Self {
        let broker = Embedded::builder().start().unwrap();
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("dohle")).unwrap();
        let context = format!("bootstrap.servers={}", broker.bootstrap_servers());
        fs::write(home.path().join("dohle/usual.properties"), context).unwrap();
        Self { broker, home }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dohle"));
        command
            .args(line.split(' '))
            .current_dir(self.home.path())
            .env("XDG_CONFIG_HOME", self.home.path())
            .env("DOHLE_CONTEXT", "usual")
            .env_remove("DOHLE_PASSWORD");
        command
    }

    fn run(&self, line: &str, input: &[u8]) -> Output {
        let path = self.home.path().join("input");
        fs::write(&path, input).unwrap();
        let input = File::open(path).unwrap();
        self.command(line).stdin(input).output().unwrap()
    }

    fn stdout(&self, line: &str, input: &[u8]) -> Vec<u8> {
        let output = self.run(line, input);
        assert!(output.status.success(), "{line}: {output:?}");
        output.stdout
    }
}

/// A command on a pseudoterminal.
struct Terminal {
    screen: File,
    child: Child,
}

impl Terminal {
    fn run(mut command: Command) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let screen = openpt(flags).unwrap();
        grantpt(&screen).and_then(|()| unlockpt(&screen)).unwrap();
        let device = ioctl_tiocgptpeer(&screen, flags).unwrap();
        let stream = || Stdio::from(device.try_clone().unwrap());
        command.stdin(stream()).stdout(stream()).stderr(stream());
        Self {
            screen: screen.into(),
            child: command.spawn().unwrap(),
        }
    }

    /// Reads up to `end`, or until the command exits.
    fn read(&mut self, end: Option<&str>) -> String {
        let (mut shown, mut byte) = (Vec::new(), [0]);
        while !end.is_some_and(|end| shown.ends_with(end.as_bytes()))
            && self.screen.read_exact(&mut byte).is_ok()
        {
            shown.extend(byte);
        }
        String::from_utf8(shown).unwrap()
    }

    fn finish(&mut self) -> (Option<i32>, String) {
        let shown = self.read(None);
        (self.child.wait().unwrap().code(), shown)
    }

    fn echoes(&self) -> bool {
        let settings = tcgetattr(&self.screen).unwrap();
        settings.local_modes.contains(LocalModes::ECHO)
    }
}

#[test]
fn a_rejected_command_changes_nothing() {
    let user = User::new();
    user.stdout("topics create orders", b"");
    fs::write(user.home.path().join("staging.toml"), "").unwrap();
    for line in [
        "--config staging.toml topics delete orders",
        "staging.toml topics delete orders",
        "--set bootstrap.servers=staging:9092 topics delete orders",
        "produce orders --separator : a:1 b",
    ] {
        assert_eq!(user.run(line, b"").status.code(), Some(1), "{line}");
        assert_eq!(user.stdout("consume orders", b""), b"", "{line}");
    }
    let deleted = user.run("topics delete orders", b"");
    assert_eq!(deleted.stdout, b"deleted orders\n");
    let notice = String::from_utf8(deleted.stderr).unwrap();
    assert!(
        notice.contains(&user.broker.bootstrap_servers()),
        "{notice}"
    );
}

#[test]
fn json_input_may_have_blank_lines_and_a_byte_order_mark() {
    let user = User::new();
    user.stdout("topics create t", b"");
    let lines = "\u{feff}{\"value\":\"a\"}\r\n \r\n{\"value\":\"b\"}\n\n";
    user.stdout("produce t --json", lines.as_bytes());
    assert_eq!(user.stdout("consume t --raw", b""), b"a\nb\n");
}

#[test]
fn a_typed_password_is_not_echoed_and_the_terminal_is_restored() {
    let user = User::new();
    for signal in [None, Some(Signal::INT), Some(Signal::TERM)] {
        let mut terminal = Terminal::run(user.command("users set alice"));
        terminal.read(Some("password for alice: "));
        assert!(!terminal.echoes());
        match signal {
            None => terminal.screen.write_all(b"xyzzy\n").unwrap(),
            Some(signal) => kill_process(Pid::from_child(&terminal.child), signal).unwrap(),
        }
        let (status, shown) = terminal.finish();
        assert_eq!(status, Some(signal.map_or(0, |one| 128 + one.as_raw())));
        assert!(terminal.echoes() && !shown.contains("xyzzy"), "{shown}");
    }
}

#[test]
fn escape_codes_reach_pipes_as_data_and_never_a_terminal() {
    const NAME: &str = "a\u{1b}[2J\u{9b}b";
    let user = User::new();
    let payload = [NAME.as_bytes(), b"\xff\n"].concat();
    user.stdout("topics create t", b"");
    user.stdout(&format!("produce t --key {NAME}"), &payload);
    user.stdout(&format!("groups reset {NAME} --topic t --to 0 --yes"), b"");
    let tool = |name: &str, line: &str| {
        let servers = user.broker.bootstrap_servers();
        let mut command = user.command(&format!("{line} --bootstrap-server {servers}"));
        command.arg0(name);
        command
    };
    let consumer = || {
        let line = "--topic t --from-beginning --max-messages 1";
        tool("kafka-console-consumer", line)
    };
    let groups = || tool("kafka-consumer-groups", "--list");
    assert_eq!(user.stdout("consume t --raw", b""), payload);
    assert_eq!(consumer().output().unwrap().stdout, payload);
    let listed = groups().output().unwrap().stdout;
    assert_eq!(listed, format!("{NAME}\n").as_bytes());
    for command in [
        consumer(),
        groups(),
        user.command("consume t --raw"),
        user.command("consume t --json"),
        user.command("groups list --json"),
        user.command(&format!("groups describe {NAME}")),
        user.command(&format!("groups describe missing-{NAME}")),
        user.command(&format!("explain group {NAME}")),
    ] {
        let (_, shown) = Terminal::run(command).finish();
        assert!(
            shown.contains("[2J") && !shown.contains(['\u{1b}', '\u{9b}']),
            "{shown:?}"
        );
    }
}
