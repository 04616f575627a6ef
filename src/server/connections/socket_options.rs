//! Linux socket options for which no library has a function.

use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::socket::{getsockopt, setsockopt};
use nix::{getsockopt_impl, libc, setsockopt_impl, sockopt_impl};
use socket2::SockRef;

const SO_BUF_LOCK: libc::c_int = 72;
const RECEIVE_BUFFER_LOCK: usize = 2;

sockopt_impl!(BufferLocks, Both, libc::SOL_SOCKET, SO_BUF_LOCK, usize);
sockopt_impl!(
    WindowClamp,
    SetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_WINDOW_CLAMP,
    usize
);
// The start of `tcp_info`, up to `tcpi_rtt`.
sockopt_impl!(
    TcpInfo,
    GetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_INFO,
    [u32; 18]
);

/// Restores the kernel's tuning of the receive buffer, which `SO_RCVBUF` has disabled. Needs Linux 5.15.
pub(crate) fn unlock_receive_buffer(socket: &impl AsFd) -> nix::Result<()> {
    let locks = getsockopt(socket, BufferLocks)?;
    setsockopt(socket, BufferLocks, &(locks & !RECEIVE_BUFFER_LOCK))
}

pub(crate) fn set_max_window(socket: &impl AsFd, bytes: usize) -> nix::Result<()> {
    setsockopt(socket, WindowClamp, &bytes)
}

pub(crate) fn round_trip_time(socket: &impl AsFd) -> nix::Result<Duration> {
    // qemu-user truncates every TCP option to an integer, and nix panics on a short value. Linux pads this name to 16 bytes.
    let name = SockRef::from(socket).tcp_congestion().unwrap_or_default();
    if name.len() <= size_of::<libc::c_int>() {
        return Err(nix::Error::ENOPROTOOPT);
    }
    let [.., micros] = getsockopt(socket, TcpInfo)?;
    Ok(Duration::from_micros(micros.into()))
}
