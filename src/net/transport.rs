//! A client's socket: reads into a buffer and sends the contents of the outbox.
//!
//! Ranges of log files are sent with `sendfile`. When rustls has to encrypt the data, and on in-process connections, the outbox is
//! copied in batches instead. A batch spans partitions and responses, so it fills its TLS records and takes one system call.

use std::io::{self, IoSlice, Write};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};

use bytes::BytesMut;
use rustix::net::{SendFlags, Shutdown};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, Interest};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::connection::Closed;
use crate::outbox::{Outbox, Part, Sending};
use dohle_client::tls_io;
use dohle_runtime::storage::cold_reads::ColdReads;

/// The maximum number of buffers in one `sendmsg`.
const SLICES: usize = 32;

#[derive(Debug)]
enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    /// rustls decrypts the input and the kernel encrypts the output. The number is how many more bytes the key may encrypt.
    KernelTls(Box<TlsStream<TcpStream>>, u64),
    InProcess(DuplexStream),
}

#[derive(Debug)]
pub(crate) struct Transport {
    stream: Stream,
    pub(crate) peer: SocketAddr,
}

impl Transport {
    pub(crate) fn new(stream: TcpStream, peer: SocketAddr) -> Self {
        let stream = Stream::Plain(stream);
        Self { stream, peer }
    }

    pub(crate) fn in_process(stream: DuplexStream, peer: SocketAddr) -> Self {
        let stream = Stream::InProcess(stream);
        Self { stream, peer }
    }

    /// `by_kernel` is the key's limit in bytes, if the kernel encrypts the output.
    pub(crate) fn encrypted(
        stream: TlsStream<TcpStream>,
        by_kernel: Option<u64>,
        peer: SocketAddr,
    ) -> Self {
        let mut stream = Box::new(stream);
        // `send` limits the output that rustls holds to one batch.
        stream.get_mut().1.set_buffer_limit(None);
        let stream = match by_kernel {
            Some(most) => Stream::KernelTls(stream, most),
            None => Stream::Tls(stream),
        };
        Self { stream, peer }
    }

    pub(crate) fn socket(&self) -> Option<RawFd> {
        match &self.stream {
            Stream::Plain(stream) => Some(stream.as_raw_fd()),
            Stream::Tls(stream) | Stream::KernelTls(stream, _) => {
                Some(stream.get_ref().0.as_raw_fd())
            }
            Stream::InProcess(_) => None,
        }
    }

    /// Whether the kernel's key has reached its usage limit.
    pub(crate) fn is_spent(&self) -> bool {
        matches!(self.stream, Stream::KernelTls(_, 0))
    }

    /// Appends the available input to `buffer`. Returns 0 when the client has closed the connection.
    pub(crate) async fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        match &mut self.stream {
            Stream::Plain(stream) => stream.read_buf(buffer).await,
            Stream::Tls(stream) | Stream::KernelTls(stream, _) => {
                let (socket, session) = stream.get_mut();
                tls_io::read(socket, session, buffer).await
            }
            Stream::InProcess(stream) => stream.read_buf(buffer).await,
        }
    }

    /// Ends the output after the bytes that are already sent, and discards the input until the client closes its side.
    pub(crate) async fn close_gracefully(&mut self) -> io::Result<()> {
        let socket = match &mut self.stream {
            Stream::Plain(stream) => stream,
            Stream::Tls(stream) | Stream::KernelTls(stream, _) => stream.get_mut().0,
            // The client can still read the buffered responses after the stream has closed.
            Stream::InProcess(_) => return Ok(()),
        };
        rustix::net::shutdown(&*socket, Shutdown::Write)?;
        tokio::io::copy(socket, &mut tokio::io::sink()).await?;
        Ok(())
    }

    /// Sends data from the front of the outbox, and returns its length. Stops at a file range that is not in the page cache.
    pub(crate) async fn send(
        &mut self,
        outbox: &mut Outbox,
        cold: &ColdReads,
    ) -> Result<usize, Closed> {
        match &mut self.stream {
            Stream::Plain(socket) => Ok(send_all(socket, outbox).await?),
            Stream::KernelTls(stream, left) => {
                let sent = send_all(stream.get_ref().0, outbox).await?;
                *left = left.saturating_sub(sent as u64);
                Ok(sent)
            }
            Stream::Tls(stream) => {
                let sent = copy_batch(outbox, cold, &mut stream.get_mut().1.writer())?;
                stream.flush().await?;
                Ok(sent)
            }
            Stream::InProcess(stream) => {
                let mut batch = Vec::new();
                let sent = copy_batch(outbox, cold, &mut batch)?;
                stream.write_all(&batch).await?;
                Ok(sent)
            }
        }
    }
}

/// Moves one batch from the outbox to `output`, with a single write.
fn copy_batch(
    outbox: &mut Outbox,
    cold: &ColdReads,
    output: &mut impl Write,
) -> Result<usize, Closed> {
    tls_io::with_batch_buffer(|batch| {
        let len = outbox.copy_into(batch, cold).map_err(Closed::Disk)?;
        output.write_all(batch.split_at(len).0)?;
        Ok(len)
    })
}

async fn send_all(socket: &TcpStream, outbox: &mut Outbox) -> io::Result<usize> {
    let mut sent = 0;
    while outbox.can_send() {
        let step = socket.async_io(Interest::WRITABLE, || send_some(socket, outbox));
        sent += step.await?;
    }
    Ok(sent)
}

/// The bytes up to the next file range.
fn slices(outbox: &Outbox) -> Vec<IoSlice<'_>> {
    let parts = outbox.parts.iter().take(SLICES);
    let bytes = parts.map_while(|part| match part {
        Part::Bytes(bytes) => Some(IoSlice::new(bytes)),
        Part::File(_) => None,
    });
    bytes.collect()
}

/// Makes one system call: sends the bytes up to the next file range, or a piece of that range.
fn send_some(stream: &TcpStream, outbox: &mut Outbox) -> io::Result<usize> {
    if let Some(Part::File(sending)) = outbox.parts.front_mut() {
        let sent = send_file(stream, sending)?;
        if sending.range().len == 0 {
            outbox.parts.pop_front();
        }
        return Ok(sent);
    }
    let slices = slices(outbox);
    // More data follows immediately, so let the kernel fill the packet.
    let mut flags = SendFlags::NOSIGNAL;
    if slices.len() < outbox.parts.len() {
        flags |= SendFlags::MORE;
    }
    let sent = rustix::net::sendmsg(
        stream,
        &slices,
        &mut rustix::net::SendAncillaryBuffer::default(),
        flags,
    )?;
    drop(slices);
    outbox.advance(sent);
    Ok(sent)
}

fn send_file(stream: &TcpStream, sending: &mut Sending) -> io::Result<usize> {
    let range = sending.range();
    let Some(fd) = range.file.fd() else {
        return Err(io::Error::other(
            "cannot send a queued file: it has no file descriptor",
        ));
    };
    let mut position = range.position;
    let sent = rustix::fs::sendfile(stream, fd, Some(&mut position), sending.ready_len())
        .map_err(io::Error::from)
        .inspect_err(|error| {
            // EIO comes from the file, since sockets return other errors.
            if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) {
                range.file.read_failed(error);
            }
        })?;
    if sent == 0 {
        // The log was truncated after the response's length was sent, so the response cannot be completed.
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    sending.sent_up_to(position);
    Ok(sent)
}
