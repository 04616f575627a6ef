//! Reads a password from `DOHLE_PASSWORD` or standard input. A terminal does not echo it, and is restored if a signal ends the command.

use std::io::{self, IsTerminal as _};
use std::sync::{Mutex, OnceLock, PoisonError};

use rustix::process::Signal;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};

use super::{eprint_text, plain};

/// The terminal's settings from before the prompt, while a prompt is open.
static SAVED: Mutex<Option<Termios>> = Mutex::new(None);

pub fn read(user: &str) -> Result<String, String> {
    if let Ok(password) = std::env::var("DOHLE_PASSWORD") {
        return Ok(password);
    }
    let mut line = String::new();
    let read = match io::stdin().is_terminal() {
        true => prompt(user, &mut line),
        false => io::stdin().read_line(&mut line),
    };
    read.map_err(|error| format!("cannot read the password: {error}"))?;
    Ok(line
        .trim_start_matches('\u{feff}')
        .trim_end_matches(['\r', '\n'])
        .to_owned())
}

fn prompt(user: &str, line: &mut String) -> io::Result<usize> {
    static HANDLERS: OnceLock<Result<(), String>> = OnceLock::new();
    let handlers = HANDLERS.get_or_init(|| handle_signals().map_err(|error| error.to_string()));
    handlers.clone().map_err(io::Error::other)?;
    let saved = tcgetattr(io::stdin())?;
    *SAVED.lock().unwrap_or_else(PoisonError::into_inner) = Some(saved);
    let read = disable_echo().and_then(|()| {
        eprint_text(&format!("dohle: password for {}: ", plain(user)));
        io::stdin().read_line(line)
    });
    restore(OptionalActions::Now);
    read
}

fn disable_echo() -> io::Result<()> {
    if let Some(saved) = &*SAVED.lock().unwrap_or_else(PoisonError::into_inner) {
        let mut silent = saved.clone();
        silent
            .local_modes
            .remove(LocalModes::ECHO | LocalModes::ECHONL);
        tcsetattr(io::stdin(), OptionalActions::Now, &silent)?;
    }
    Ok(())
}

fn restore(when: OptionalActions) {
    if let Some(saved) = SAVED.lock().unwrap_or_else(PoisonError::into_inner).take() {
        let _ = tcsetattr(io::stdin(), when, &saved);
        eprint_text("\n");
    }
}

/// Starts the thread that handles signals during a prompt. Tokio cannot remove a signal handler, so the thread also ends the process on a signal that arrives
/// later.
fn handle_signals() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listen = |number: Signal| {
        let _context = runtime.enter();
        signal(SignalKind::from_raw(number.as_raw()))
    };
    let (mut interrupt, mut quit) = (listen(Signal::INT)?, listen(Signal::QUIT)?);
    let (mut terminate, mut resume) = (listen(Signal::TERM)?, listen(Signal::CONT)?);
    std::thread::Builder::new().spawn(move || {
        let received = crate::connect::run_on(&runtime, async {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => break Signal::INT,
                    _ = quit.recv() => break Signal::QUIT,
                    _ = terminate.recv() => break Signal::TERM,
                    // Disable echo again on resume, because the shell enables it when Ctrl-Z suspends the command.
                    _ = resume.recv() => drop(disable_echo()),
                }
            }
        });
        // Discard a partly typed password, which the shell would otherwise read and echo.
        restore(OptionalActions::Flush);
        std::process::exit(128 + received.as_raw());
    })?;
    Ok(())
}
