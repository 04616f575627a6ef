//! Writes events to standard output or standard error, where a container runtime collects them.
//!
//! The inherited descriptor is used, because the path cannot be opened if it refers to a socket or to another user's pipe.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stream {
    Output,
    Error,
}

impl Stream {
    pub fn from_path(path: &Path) -> Option<Self> {
        match path.to_str()? {
            "/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1" => Some(Self::Output),
            "/dev/stderr" | "/dev/fd/2" | "/proc/self/fd/2" => Some(Self::Error),
            _ => None,
        }
    }

    /// After an error, the retry repeats the lines that were already written.
    pub fn append(self, lines: &[Arc<str>]) -> io::Result<()> {
        match self {
            Self::Output => write_lines(&mut io::stdout(), lines),
            Self::Error => write_lines(&mut io::stderr(), lines),
        }
    }
}

/// Writes each line in one call, because the node's log may share the pipe.
fn write_lines(out: &mut dyn Write, lines: &[Arc<str>]) -> io::Result<()> {
    for line in lines {
        out.write_all(format!("{line}\n").as_bytes())?;
    }
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_standard_streams_are_recognized() {
        for (path, expected) in [
            ("/dev/stdout", Some(Stream::Output)),
            ("/proc/self/fd/1", Some(Stream::Output)),
            ("/dev/stderr", Some(Stream::Error)),
            ("/dev/null", None),
            ("stdout", None),
        ] {
            assert_eq!(Stream::from_path(Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn each_event_is_one_line() {
        let mut out: Vec<u8> = Vec::new();
        write_lines(&mut out, &["a".into(), "b".into()]).unwrap();
        assert_eq!(out, b"a\nb\n");
    }
}
