//! Counts the system calls and TLS records that bulk data takes, and checks how an encrypted stream ends.

use std::io::{self, IoSlice, Write};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use rustls::ClientConnection;
use tokio::io::{AsyncRead, ReadBuf};

use super::*;
use dohle_base::disk::cold::ColdStorage;
use dohle_base::disk::storage::{OpenMode, Storage};
use dohle_client::tls_io::{self, BATCH_BYTES, RECORD_BYTES};
use dohle_data_plane::{FileRange, ResponsePart};
use dohle_partition_driver::storage::cold_reads::ColdReads;

fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|n| (n / 7 % 251) as u8).collect()
}

/// A socket that has received all of its input, and returns at most `chunk_bytes` per read.
struct Input {
    bytes: Bytes,
    chunk_bytes: usize,
    reads: usize,
}

impl AsyncRead for Input {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.reads += 1;
        let len = self.bytes.len().min(self.chunk_bytes);
        buffer.put_slice(&self.bytes.split_to(len.min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

fn socket(bytes: Vec<u8>, chunk_bytes: usize) -> tokio::io::Join<Input, Vec<u8>> {
    let input = Input {
        bytes: bytes.into(),
        chunk_bytes,
        reads: 0,
    };
    tokio::io::join(input, Vec::new())
}

/// Encrypts `plaintext` in records of `record_bytes`, after any messages that the session has queued.
fn encrypt(session: &mut ClientConnection, plaintext: &[u8], record_bytes: usize) -> Vec<u8> {
    session.set_buffer_limit(None);
    for record in plaintext.chunks(record_bytes) {
        session.writer().write_all(record).unwrap();
    }
    let mut ciphertext = Vec::new();
    while session.wants_write() {
        session.write_tls(&mut ciphertext).unwrap();
    }
    ciphertext
}

#[tokio::test]
async fn a_large_frame_takes_one_read_per_batch_and_no_reallocation() {
    let (mut client, mut server) = tls().await;
    let frame = 4 * BATCH_BYTES - 1000;
    let sent = pattern(2 * frame);
    let ciphertext = encrypt(client.get_mut().1, &sent, RECORD_BYTES);
    let mut socket = socket(ciphertext, usize::MAX);
    for expected in sent.chunks(frame) {
        let mut buffer = BytesMut::with_capacity(frame);
        while buffer.len() < frame {
            let read = tls_io::read(&mut socket, server.get_mut().1, &mut buffer);
            assert!(read.await.unwrap() > 0);
        }
        assert_eq!(buffer.capacity(), frame);
        assert!(buffer == expected);
    }
    // One read per TLS record would take 128 reads.
    assert!(socket.reader().reads <= 10, "{}", socket.reader().reads);
}

#[tokio::test]
async fn plaintext_is_intact_for_any_record_read_and_buffer_size() {
    let sent = pattern(100_000);
    for record_bytes in [50, 5000, RECORD_BYTES] {
        for chunk_bytes in [7, 16_400, usize::MAX] {
            for capacity in [0, 4096, 70_000] {
                let (mut client, mut server) = tls().await;
                let session = client.get_mut().1;
                let mut ciphertext = encrypt(session, &sent[..40_000], record_bytes);
                session.refresh_traffic_keys().unwrap();
                ciphertext.extend(encrypt(session, &sent[40_000..], record_bytes));
                session.send_close_notify();
                ciphertext.extend(encrypt(session, &[], 1));
                let (mut socket, mut received) = (socket(ciphertext, chunk_bytes), Vec::new());
                loop {
                    let mut buffer = BytesMut::with_capacity(capacity);
                    let read = tls_io::read(&mut socket, server.get_mut().1, &mut buffer);
                    if read.await.unwrap() == 0 {
                        break;
                    }
                    received.extend_from_slice(&buffer);
                }
                assert!(received == sent, "{record_bytes} {chunk_bytes} {capacity}");
            }
        }
    }
}

#[tokio::test]
async fn a_truncated_or_corrupt_stream_is_an_error() {
    for is_corrupt in [false, true] {
        let (mut client, mut server) = tls().await;
        let mut ciphertext = encrypt(client.get_mut().1, &pattern(100), RECORD_BYTES);
        let last = ciphertext.pop().unwrap();
        ciphertext.extend(is_corrupt.then_some(!last));
        let (mut socket, mut buffer) = (socket(ciphertext, usize::MAX), BytesMut::new());
        let read = tls_io::read(&mut socket, server.get_mut().1, &mut buffer).await;
        let expected = match is_corrupt {
            true => io::ErrorKind::InvalidData,
            false => io::ErrorKind::UnexpectedEof,
        };
        assert_eq!(read.unwrap_err().kind(), expected);
        assert!(buffer.is_empty());
        let sent_alert = !socket.writer().is_empty();
        assert_eq!(sent_alert, is_corrupt);
    }
}

#[tokio::test]
async fn a_response_of_many_partitions_is_sent_in_full_batches() {
    const RANGE_BYTES: usize = 20_000;
    let disk = ColdStorage::default();
    disk.create_dir_all(Path::new("/")).unwrap();
    let file = disk.open(Path::new("/f"), OpenMode::Create).unwrap();
    let records = pattern(50 * RANGE_BYTES);
    file.write_at(&mut [IoSlice::new(&records)], 0).unwrap();
    let (mut outbox, mut expected) = (Outbox::default(), Vec::new());
    for (index, range) in records.chunks(RANGE_BYTES).enumerate() {
        let header = vec![index as u8; 40];
        expected.extend([&header, range].concat());
        let range = FileRange {
            file: Arc::clone(&file),
            position: (index * RANGE_BYTES) as u64,
            len: RANGE_BYTES,
            maybe_cold: index % 2 == 0,
        };
        let parts = vec![
            ResponsePart::Bytes(header.into()),
            ResponsePart::File(range),
        ];
        outbox.push(parts);
    }

    let (mut client, server) = tls().await;
    let peer = server.get_ref().0.peer_addr().unwrap();
    let mut transport = Transport::encrypted(server, None, peer);
    let cold = ColdReads::for_tests(1);
    let send = async {
        let mut batches = Vec::new();
        while !outbox.is_empty() {
            batches.push(
                transport
                    .send(&mut outbox, &cold, BATCH_BYTES)
                    .await
                    .unwrap(),
            );
        }
        batches
    };
    let mut received = vec![0; expected.len()];
    let (batches, read) = tokio::join!(send, client.read_exact(&mut received));
    read.unwrap();
    assert!(received == expected);
    let full: Vec<_> = expected.chunks(BATCH_BYTES).map(<[u8]>::len).collect();
    assert_eq!(batches, full);
}

#[tokio::test]
async fn brokers_negotiate_aes_128() {
    let (client, _server) = tls().await;
    let suite = client.get_ref().1.negotiated_cipher_suite().unwrap();
    assert_eq!(suite.suite(), rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
}
