//! Ends small reads at the end of a TLS record.
//!
//! rustls keeps up to 32 KiB for as long as it holds any part of a record. That would nearly double the memory of a connection that waits
//! for a lease. The position in the record affects only the size of reads, so a wrong position is harmless, and a later read corrects it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// Less than a full record of any TLS library.
const FIRST_READ_BYTES: usize = 15 * 1024;

pub(crate) struct RecordReader<'a, R> {
    pub socket: R,
    /// The unread bytes of the current record, or 0 if they are unknown.
    pub remaining: &'a mut usize,
    pub is_small: bool,
}

fn remaining_after(mut remaining: usize, mut ciphertext: &[u8]) -> usize {
    while let Some(next) = ciphertext.get(remaining..) {
        // The header of an application data record (RFC 8446, section 5.2).
        let [23, 3, 3, high, low, body @ ..] = next else {
            return 0;
        };
        (remaining, ciphertext) = (u16::from_be_bytes([*high, *low]).into(), body);
    }
    remaining - ciphertext.len()
}

impl<R: AsyncRead + Unpin> AsyncRead for RecordReader<'_, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let max = match *self.remaining {
            _ if !self.is_small => usize::MAX,
            0 => FIRST_READ_BYTES,
            remaining => remaining,
        };
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(max.min(buffer.remaining())));
        ready!(Pin::new(&mut self.socket).poll_read(cx, &mut part))?;
        *self.remaining = remaining_after(*self.remaining, part.filled());
        let read = part.filled().len();
        buffer.advance(read);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn only_small_reads_stop_at_the_end_of_a_record() {
        let records = [&[23, 3, 3, 0x40, 0][..], &[0; 0x4000]].concat().repeat(4);
        let mut reader = RecordReader {
            socket: &records[..],
            remaining: &mut 0,
            is_small: true,
        };
        let mut position = 0;
        for (is_small, expected) in [
            (true, FIRST_READ_BYTES),
            (true, 0x4005),
            (false, 0x9005),
            (true, 3 * 0x4005),
        ] {
            reader.is_small = is_small;
            position += reader.read(&mut [0; 0x5000]).await.unwrap();
            assert_eq!(position, expected);
        }
    }
}
