//! Limits HTTP connections to a share of the file descriptors and of the memory budget. At the limit, the address with the most connections loses the one
//! that has been idle longest, so that health probes still succeed when another program leaks connections.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::serve::Listener;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use dohle_base::disk::open_files::process_limit;
use dohle_base::memory::budget;
use dohle_host::sharing::{Application, Slot, Slots};

/// The HTTP server buffers up to 400 KB per connection.
const BUDGET_PER_CONNECTION: usize = 1 << 20;
/// An unread response keeps a memory lease that other requests need.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn max_connections() -> usize {
    (process_limit() / 32)
        .min(budget().limit_bytes() / BUDGET_PER_CONNECTION)
        .clamp(32, 4096)
}

pub(crate) struct Limited<L: Listener> {
    listener: L,
    ip_of: fn(&L::Addr) -> IpAddr,
    most: usize,
    open: Slots,
}

impl<L: Listener> Limited<L> {
    pub(crate) fn new(listener: L, ip_of: fn(&L::Addr) -> IpAddr) -> Self {
        Self {
            listener,
            ip_of,
            most: max_connections(),
            open: Slots::default(),
        }
    }
}

impl<L: Listener> Listener for Limited<L> {
    type Io = Admitted<L::Io>;
    type Addr = L::Addr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        // Let an evicted connection close before the next one is accepted.
        tokio::task::yield_now().await;
        let (stream, from) = self.listener.accept().await;
        let slot = self
            .open
            .take(Application::at((self.ip_of)(&from)), self.most);
        (Admitted::new(stream, slot), from)
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.listener.local_addr()
    }
}

pub(crate) struct Admitted<S> {
    stream: S,
    slot: Slot,
    evicted: BoxFuture<'static, ()>,
    /// Set while a write waits for the client.
    write_deadline: Option<Pin<Box<Sleep>>>,
}

impl<S: Unpin> Admitted<S> {
    fn new(stream: S, slot: Slot) -> Self {
        Self {
            stream,
            evicted: Box::pin(slot.evicted()),
            slot,
            write_deadline: None,
        }
    }

    /// Fails a write that has been pending for `WRITE_TIMEOUT`.
    fn with_timeout(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.write_deadline = None;
            return written;
        }
        let deadline = self
            .write_deadline
            .get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)));
        deadline
            .as_mut()
            .poll(cx)
            .map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Returns the stream, unless the connection has been evicted.
    fn kept(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if self.slot.is_evicted() || self.evicted.as_mut().poll(cx).is_ready() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        self.slot.touch();
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Admitted<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().kept(cx)?.poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Admitted<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = this.kept(cx)?.poll_write(cx, buf);
        this.with_timeout(cx, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = this.kept(cx)?.poll_write_vectored(cx, bufs);
        this.with_timeout(cx, written)
    }

    /// Without vectored writes, the server copies each response into a buffer that no lease covers, and that the connection keeps.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().kept(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().kept(cx)?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_write_times_out_if_the_client_does_not_read() {
        let (stream, _client) = tokio::io::duplex(1);
        let slot = Slots::default().add(Application::at([127, 0, 0, 1].into()));
        let mut server = Admitted::new(stream, slot);
        assert!(futures_util::FutureExt::now_or_never(server.write_all(b"ab")).is_none());
        let deadline = server.write_deadline.as_mut().unwrap();
        deadline.as_mut().reset(tokio::time::Instant::now());
        let error = server.write_all(b"b").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn an_idle_connection_is_evicted_before_an_older_active_one() {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut limited = Limited {
            most: 2,
            ..Limited::new(socket, std::net::SocketAddr::ip)
        };
        let (mut clients, mut served) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            let mut client = TcpStream::connect(limited.local_addr().unwrap())
                .await
                .unwrap();
            client.write_u8(7).await.unwrap();
            clients.push(client);
            served.push(limited.accept().await.0);
            sleep(Duration::from_millis(3)).await;
            served[0].write_u8(1).await.unwrap();
        }
        for (at, connection) in served.iter_mut().enumerate() {
            assert_eq!(connection.read_u8().await.ok(), (at != 1).then_some(7));
        }
    }
}
