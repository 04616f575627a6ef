//! Reads from an established TLS session in large batches. Used by this client and by the broker's listeners.
//!
//! By itself, rustls reads at most one TLS record per system call. This module reads many records at once and passes them to rustls, which
//! still does all parsing and decryption. The batch buffer belongs to the thread, so an idle connection needs no additional memory.
//!
//! The input is copied three times: into rustls, into its queue of plaintext, and into the request. The copies stay in the cache, so avoiding them gains little.
//! Reading straight into rustls takes more system calls and is slower, its unbuffered API is no faster, and only a record layer of our own could avoid all three.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, BufRead};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use rustls::ConnectionCommon;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The maximum plaintext in one TLS record.
pub const RECORD_BYTES: usize = 16 * 1024;

/// The size of a batch in either direction. The batch and its encrypted or decrypted copy fit in a core's L2 cache together.
pub const BATCH_BYTES: usize = 16 * RECORD_BYTES;

/// Enough for the headers and authentication tags of a batch of full records.
const BATCH_OVERHEAD_BYTES: usize = 512;

thread_local! {
    static BATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; BATCH_BYTES]);
}

/// Lends this thread's batch buffer to `work`, which must not call this function again. The buffer may hold another connection's data.
pub fn with_batch_buffer<T>(work: impl FnOnce(&mut [u8]) -> T) -> T {
    BATCH.with_borrow_mut(|batch| work(batch))
}

/// Appends plaintext to `buffer` and returns its length, or 0 after the peer's `close_notify`. Cancel safe.
///
/// The spare capacity of `buffer` determines how much is read. Plaintext that does not fit stays in the session, up to one record, so a
/// buffer that was sized for a large frame is not reallocated.
pub async fn read<Side>(
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    session: &mut ConnectionCommon<Side>,
    buffer: &mut BytesMut,
) -> io::Result<usize> {
    buffer.reserve(1);
    let before = buffer.len();
    poll_fn(|cx| {
        loop {
            let taken = take_plaintext(session, buffer);
            match taken {
                _ if buffer.len() > before => return Poll::Ready(Ok(buffer.len() - before)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                closed => return Poll::Ready(closed.map(|()| 0)),
            }
            let polled = poll_batch(cx, socket, session, buffer);
            if polled.is_pending() && buffer.is_empty() {
                release_record_buffer(session);
            }
            ready!(polled)?;
        }
    })
    .await
}

/// rustls frees the buffer of a large record only when it tries to read the next record.
pub fn release_record_buffer<Side>(session: &mut ConnectionCommon<Side>) {
    let _ = session.read_tls(&mut NoInput);
}

struct NoInput;

impl io::Read for NoInput {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

/// Reads from the socket once, and decrypts all complete records.
fn poll_batch<Side>(
    cx: &mut Context<'_>,
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    session: &mut ConnectionCommon<Side>,
    buffer: &mut BytesMut,
) -> Poll<io::Result<()>> {
    // A nearly empty buffer is cheap to reallocate, so read at least one full TLS record even if it exceeds the spare capacity.
    let wanted = spare(buffer).max(RECORD_BYTES.saturating_sub(buffer.len()));
    with_batch_buffer(|batch| {
        let len = batch.len().min(wanted + BATCH_OVERHEAD_BYTES);
        let mut batch = ReadBuf::new(batch.split_at_mut(len).0);
        ready!(Pin::new(&mut *socket).poll_read(cx, &mut batch))?;
        let decrypted = decrypt(session, batch.filled(), buffer);
        let mut alert = Vec::new();
        if decrypted.is_err() && session.write_tls(&mut alert).is_ok_and(|len| len > 0) {
            // The connection closes whether or not the peer receives the alert.
            let _ = Pin::new(&mut *socket).poll_write(cx, &alert);
        }
        Poll::Ready(decrypted)
    })
}

/// An empty `ciphertext` reports the end of the stream to the session.
fn decrypt<Side>(
    session: &mut ConnectionCommon<Side>,
    mut ciphertext: &[u8],
    buffer: &mut BytesMut,
) -> io::Result<()> {
    while session.read_tls(&mut ciphertext)? > 0 {
        let state = session.process_new_packets();
        let state = state.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        let pending = state.plaintext_bytes_to_read();
        // rustls accepts no input while it holds more than one record of plaintext.
        if pending > spare(buffer) + RECORD_BYTES {
            buffer.reserve(pending);
        }
        // The only errors are "no more data" and "closed", which the caller checks next.
        let _ = take_plaintext(session, buffer);
        if ciphertext.is_empty() {
            break;
        }
    }
    Ok(())
}

/// Returns `Ok` if the buffer is full or the peer has closed the session, and `WouldBlock` if the session needs more input.
fn take_plaintext<Side>(
    session: &mut ConnectionCommon<Side>,
    buffer: &mut BytesMut,
) -> io::Result<()> {
    let mut reader = session.reader();
    loop {
        let chunk = reader.fill_buf()?;
        let len = chunk.len().min(spare(buffer));
        if len == 0 {
            return Ok(());
        }
        buffer.extend_from_slice(chunk.split_at(len).0);
        reader.consume(len);
    }
}

fn spare(buffer: &BytesMut) -> usize {
    buffer.capacity() - buffer.len()
}
