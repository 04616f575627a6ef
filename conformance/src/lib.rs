//! Checks dohle against recordings of Apache Kafka 4.4.0: the bytes that Kafka's classes write, and transcripts of a broker's responses
//! (`script`). `matrix` generates `MATRIX.md` from both.
//!
//! `golden/kafka-4.4.0.tsv.gz` contains every request and response of every broker API, in every version and in four variants: all
//! fields set, all nullable fields null, all defaults, and with unknown tagged fields. It also contains record batches with each codec.
//! The Java program in `recorder`, built on `kafka-clients` 4.4.0, writes it. Run this from the repository root:
//!
//! ```text
//! mvn -q -f conformance/recorder/pom.xml package dependency:copy-dependencies
//! java -cp 'conformance/recorder/target/*:conformance/recorder/target/dependency/*' \
//!     dohle.conformance.Recorder conformance/golden/kafka-4.4.0.tsv.gz
//! ```
//!
//! Other classes in `dohle.conformance` write these files in `golden/` in the same way:
//!
//! | file | class | contents | read by |
//! | --- | --- | --- | --- |
//! | `configs-4.4.0.tsv.gz` | `ConfigRecorder` | Kafka's validation of option values | `tests/configs.rs` |
//! | `certificates-4.4.0.tsv.gz` | `CertificateRecorder` | the client certificates that a broker accepts | dohle's unit tests |
//! | `key-stores-4.4.0.tsv.gz` | `KeyStoreRecorder` | the key that a broker presents | dohle's unit tests |
//! | `tokens-4.4.0.tsv.gz` | `TokenRecorder` | the tokens that a broker accepts | dohle's unit tests |
//! | `identity-4.4.0.jsonl.gz` | `IdentityRecorder` | users from certificates, mapping rules and JAAS | `tests/identity.rs` |

pub mod apache_kafka;
pub mod broker;
pub mod cleaner;
pub mod codec;
pub mod hand_written;
pub mod matrix;
pub mod produce;
pub mod script;

use std::io::Read;

use bytes::Bytes;

static GOLDEN: &[u8] = include_bytes!("../golden/kafka-4.4.0.tsv.gz");

/// The correlation id of every recorded frame.
pub const CORRELATION_ID: i32 = 77;

/// A message as Kafka writes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub key: i16,
    pub version: i16,
    pub is_request: bool,
    /// `full`, `nulls`, `defaults` or `unknown_tags`.
    pub variant: String,
    /// Header and body.
    pub frame: Bytes,
}

/// A record batch as Kafka writes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    pub compression: String,
    /// `plain`, `transactional`, `stamped`, `control` or `large`.
    pub variant: String,
    pub bytes: Bytes,
}

#[derive(Debug, Default)]
pub struct Golden {
    pub messages: Vec<Message>,
    pub batches: Vec<Batch>,
}

/// Reads the recorded bytes.
pub fn golden() -> Result<Golden, String> {
    let mut text = String::new();
    let read = flate2::read::GzDecoder::new(GOLDEN).read_to_string(&mut text);
    read.map_err(|error| error.to_string())?;
    let mut golden = Golden::default();
    for line in text.lines() {
        let columns: Vec<&str> = line.split('\t').collect();
        match columns[..] {
            ["batch", compression, variant, bytes] => golden.batches.push(Batch {
                compression: compression.to_owned(),
                variant: variant.to_owned(),
                bytes: hex(bytes)?,
            }),
            [key, version, kind, variant, frame] => golden.messages.push(Message {
                key: key.parse().map_err(|_| line)?,
                version: version.parse().map_err(|_| line)?,
                is_request: kind == "request",
                variant: variant.to_owned(),
                frame: hex(frame)?,
            }),
            _ => return Err(format!("not a golden line: {line}")),
        }
    }
    Ok(golden)
}

fn hex(text: &str) -> Result<Bytes, String> {
    hex::decode(text)
        .map(Bytes::from)
        .map_err(|_| format!("not hex: {text}"))
}
