//! Each fallback, after the response of a kernel that lacks the call.

use std::cell::Cell;
use std::io::{Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;

use super::*;

fn file_with(bytes: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    file
}

fn code<T>(result: io::Result<T>) -> Option<Errno> {
    Errno::from_io_error(&result.err()?)
}

#[test]
fn a_fallback_is_logged_once_and_only_if_it_works() {
    let fallback = Fallback::new("a", "b");
    let unsupported = || Err::<(), _>(Errno::INVAL.into());
    assert!(
        fallback
            .or_else(unsupported(), UNSUPPORTED, unsupported)
            .is_err()
    );
    assert_eq!([(); 2].map(|()| fallback.log_once(&"c")), [true, false]);
}

#[test]
fn a_cached_read_returns_zero_only_at_the_end_of_the_file() {
    let (file, mut buf) = (file_with(b"abcd"), [0; 2]);
    let linux_5_10 = |_: &File, _: &mut [u8], _| Ok(0);
    assert_eq!(read_cached_at(linux_5_10, &file, &mut buf, 1).unwrap(), 2);
    assert_eq!(&buf, b"bc");
    assert_eq!(read_cached_at(linux_5_10, &file, &mut buf, 4).unwrap(), 0);
}

#[test]
fn only_an_unsupported_cached_read_becomes_a_blocking_read() {
    let file = file_with(b"abcd");
    let read = |error: Errno| read_cached_at(|_, _, _| Err(error.into()), &file, &mut [0; 9], 1);
    for error in [Errno::NOSYS, Errno::OPNOTSUPP, Errno::INVAL, Errno::PERM] {
        assert_eq!(read(error).unwrap(), 3);
    }
    for error in [Errno::AGAIN, Errno::IO] {
        assert_eq!(code(read(error)), Some(error));
    }
}

#[test]
fn an_interrupted_read_is_repeated() {
    let results = Cell::new(Err(Errno::INTR));
    let read = |_: &File, _: &mut [u8], _| Ok(results.replace(Ok(1))?);
    assert_eq!(
        read_cached_at(read, &file_with(b""), &mut [0], 0).unwrap(),
        1
    );
}

/// sendfile(2) returns EINVAL for an output with `O_APPEND`.
#[test]
fn a_file_is_copied_if_sendfile_rejects_it() {
    let (file, mut position) = (file_with(b"abcde"), 1);
    let (server, mut client) = UnixStream::pair().unwrap();
    rustix::fs::fcntl_setfl(&server, rustix::fs::OFlags::APPEND).unwrap();
    if !dohle_platform::USES_FALLBACKS {
        let sent = dohle_platform::send_file(server.as_fd(), file.as_fd(), &mut position, 3);
        assert_eq!(code(sent), Some(Errno::INVAL));
    }
    let sent = [3, 3, 3].map(|len| send_file(server.as_fd(), file.as_fd(), &mut position, len));
    assert_eq!((sent.map(Result::unwrap), position), ([3, 1, 0], 5));
    drop(server);
    let mut received = String::new();
    client.read_to_string(&mut received).unwrap();
    assert_eq!(received, "bcde");
}

#[test]
fn each_file_is_flushed_without_syncfs() {
    let temp = tempfile::tempdir().unwrap();
    let dir = File::open(temp.path()).unwrap();
    let sync = |error: Errno, path: &Path| after_sync_file_system(Err(error.into()), &dir, path);
    sync(Errno::NOSYS, temp.path()).unwrap();
    assert_eq!(
        code(sync(Errno::NOSYS, &temp.path().join("missing"))),
        Some(Errno::NOENT)
    );
    assert_eq!(code(sync(Errno::IO, temp.path())), Some(Errno::IO));
}

#[test]
fn a_failed_flush_of_a_directory_is_an_error_unless_it_is_unsupported() {
    for error in [Errno::INVAL, Errno::OPNOTSUPP] {
        after_sync_dir(Err(error.into())).unwrap();
    }
    for error in [Errno::IO, Errno::NOSPC, Errno::PERM, Errno::ROFS] {
        assert_eq!(code(after_sync_dir(Err(error.into()))), Some(error));
    }
}

#[test]
fn preallocation_is_optional() {
    for error in [Errno::NOSYS, Errno::OPNOTSUPP, Errno::INVAL, Errno::PERM] {
        after_preallocation(Err(error.into())).unwrap();
    }
    assert_eq!(
        code(after_preallocation(Err(Errno::IO.into()))),
        Some(Errno::IO)
    );
}

#[test]
fn a_socket_without_the_ack_timeout_is_usable() {
    let (socket, _peer) = UnixStream::pair().unwrap();
    set_ack_timeout(socket.as_fd(), Duration::from_secs(1)).unwrap();
}
