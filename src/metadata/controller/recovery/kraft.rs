//! Reads KRaft metadata records from the `__cluster_metadata` log and its snapshots, as far as needed to import a stopped Kafka cluster.
//!
//! A value starts with the frame version, the record type and the record version. Newer record versions only append fields after those
//! read here, or add tagged fields.

use uuid::Uuid;

use dohle_protocol::varint;
use dohle_security::acl::AclCodes;

#[derive(Debug, Clone, PartialEq)]
pub enum KraftRecord {
    Topic {
        name: String,
        id: Uuid,
    },
    /// Creates or changes a partition.
    Partition(KraftPartition),
    RemoveTopic(Uuid),
    /// A `value` of `None` removes the key.
    Config {
        kind: i8,
        resource: String,
        key: String,
        value: Option<String>,
    },
    /// A `credential` of `None` removes the credential.
    Scram {
        user: String,
        mechanism: i8,
        credential: Option<KraftScram>,
    },
    /// A `limit` of `None` removes the quota.
    Quota {
        entity: Vec<(String, Option<String>)>,
        key: String,
        limit: Option<f64>,
    },
    NextProducerId(i64),
    /// An `acl` of `None` removes the ACL.
    Acl {
        id: Uuid,
        acl: Option<AclCodes>,
    },
    /// Starts a metadata transaction, whose records take effect at its `End` (KIP-868).
    Begin,
    End,
    Abort,
    /// Any other record, by its type.
    Other(u32),
}

/// The records that [`KraftRecord`] reports as `Other`, but that affect an import.
#[non_exhaustive]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KraftClusterRecord {
    /// The state of the migration from ZooKeeper (KIP-866).
    MigrationState(i8),
    RegisterBroker {
        id: i32,
        uses_zookeeper: bool,
    },
    UnregisterBroker(i32),
    /// A delegation token, by its id.
    Token(String),
    RemoveToken(String),
}

/// A field that is `None` is unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KraftPartition {
    pub topic: Uuid,
    pub partition: i32,
    /// The leader epoch.
    pub epoch: Option<i32>,
    /// A change that sets the leader, even to none, starts a new leader epoch.
    pub has_leader: bool,
    pub replicas: Option<Vec<i32>>,
    pub isr: Option<Vec<i32>>,
    /// The eligible leader replicas (KIP-966).
    pub elr: Option<Vec<i32>>,
    pub last_known_elr: Option<Vec<i32>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KraftScram {
    pub salt: Vec<u8>,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
    pub iterations: i32,
}

/// The record is truncated or contains an invalid value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a KRaft metadata record is corrupt or has an unknown version")]
pub struct Unreadable;

const FRAME_VERSION: u32 = 1;

struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], Unreadable> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(Unreadable)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Unreadable> {
        self.take(N)?.try_into().map_err(|_| Unreadable)
    }

    fn varint(&mut self) -> Result<u32, Unreadable> {
        let (value, size) = varint::read_u32(self.0).ok_or(Unreadable)?;
        self.take(size)?;
        Ok(value)
    }

    fn i8(&mut self) -> Result<i8, Unreadable> {
        self.array().map(i8::from_be_bytes)
    }

    fn i32(&mut self) -> Result<i32, Unreadable> {
        self.array().map(i32::from_be_bytes)
    }

    fn i64(&mut self) -> Result<i64, Unreadable> {
        self.array().map(i64::from_be_bytes)
    }

    fn uuid(&mut self) -> Result<Uuid, Unreadable> {
        self.array().map(Uuid::from_bytes)
    }

    /// The length of a compact array or string; `None` for null.
    fn count(&mut self) -> Result<Option<usize>, Unreadable> {
        let count = usize::try_from(self.varint()?).map_err(|_| Unreadable)?;
        Ok(count.checked_sub(1))
    }

    fn bytes(&mut self) -> Result<Vec<u8>, Unreadable> {
        let count = self.count()?.ok_or(Unreadable)?;
        self.take(count).map(<[u8]>::to_vec)
    }

    fn nullable(&mut self) -> Result<Option<String>, Unreadable> {
        let Some(count) = self.count()? else {
            return Ok(None);
        };
        let text = std::str::from_utf8(self.take(count)?);
        text.map(|text| Some(text.to_owned()))
            .map_err(|_| Unreadable)
    }

    fn text(&mut self) -> Result<String, Unreadable> {
        self.nullable()?.ok_or(Unreadable)
    }

    fn list<T>(
        &mut self,
        mut each: impl FnMut(&mut Self) -> Result<T, Unreadable>,
    ) -> Result<Vec<T>, Unreadable> {
        let count = self.count()?.ok_or(Unreadable)?;
        // Reserves no memory, because the count may be corrupt.
        (0..count).map(|_| each(self)).collect()
    }

    fn nodes(&mut self) -> Result<Option<Vec<i32>>, Unreadable> {
        let count = self.count()?;
        let nodes: Option<Result<Vec<i32>, Unreadable>> =
            count.map(|count| (0..count).map(|_| self.i32()).collect());
        nodes.transpose()
    }

    fn tags(
        &mut self,
        mut each: impl FnMut(u32, Self) -> Result<(), Unreadable>,
    ) -> Result<(), Unreadable> {
        for _ in 0..self.varint()? {
            let tag = self.varint()?;
            let size = usize::try_from(self.varint()?).map_err(|_| Unreadable)?;
            each(tag, Self(self.take(size)?))?;
        }
        Ok(())
    }

    /// Returns the record's type and version.
    fn header(&mut self) -> Result<(u32, u32), Unreadable> {
        if self.varint()? != FRAME_VERSION {
            return Err(Unreadable);
        }
        Ok((self.varint()?, self.varint()?))
    }

    fn partition(&mut self, version: u32) -> Result<KraftPartition, Unreadable> {
        let mut metadata_partition = KraftPartition {
            partition: self.i32()?,
            topic: self.uuid()?,
            replicas: self.nodes()?,
            isr: self.nodes()?,
            ..KraftPartition::default()
        };
        // Replicas that are being removed and added, and the leader.
        let _ = (self.nodes()?, self.nodes()?, self.i32()?);
        metadata_partition.epoch = Some(self.i32()?);
        self.i32()?;
        if version >= 1 {
            self.list(Self::uuid)?;
        }
        self.tags(|tag, mut field| {
            match tag {
                1 => metadata_partition.elr = field.nodes()?,
                2 => metadata_partition.last_known_elr = field.nodes()?,
                _ => {}
            }
            Ok(())
        })?;
        Ok(metadata_partition)
    }

    fn partition_change(&mut self) -> Result<KraftPartition, Unreadable> {
        const SAME_LEADER: i32 = -2;
        let mut change = KraftPartition {
            partition: self.i32()?,
            topic: self.uuid()?,
            ..KraftPartition::default()
        };
        self.tags(|tag, mut field| {
            match tag {
                0 => change.isr = field.nodes()?,
                1 => change.has_leader = field.i32()? != SAME_LEADER,
                2 => change.replicas = field.nodes()?,
                6 => change.elr = field.nodes()?,
                7 => change.last_known_elr = field.nodes()?,
                _ => {}
            }
            Ok(())
        })?;
        Ok(change)
    }
}

impl KraftClusterRecord {
    /// Returns `None` for a record of another type.
    pub fn decode(value: &[u8]) -> Result<Option<Self>, Unreadable> {
        let mut fields = Fields(value);
        let (kind, version) = fields.header()?;
        Ok(Some(match kind {
            0 => Self::RegisterBroker {
                id: fields.i32()?,
                uses_zookeeper: version >= 2 && fields.i8()? != 0,
            },
            1 => Self::UnregisterBroker(fields.i32()?),
            10 => {
                // The owner, the requester, the renewers and three timestamps precede the id.
                let _ = (fields.text()?, fields.text()?, fields.list(Fields::text)?);
                fields.take(3 * size_of::<i64>())?;
                Self::Token(fields.text()?)
            }
            21 => Self::MigrationState(fields.i8()?),
            26 => Self::RemoveToken(fields.text()?),
            _ => return Ok(None),
        }))
    }
}

impl KraftRecord {
    /// Decodes the value of a record that is not a control record.
    pub fn decode(value: &[u8]) -> Result<Self, Unreadable> {
        let mut fields = Fields(value);
        let (kind, version) = fields.header()?;
        Ok(match kind {
            2 => Self::Topic {
                name: fields.text()?,
                id: fields.uuid()?,
            },
            3 => Self::Partition(fields.partition(version)?),
            5 => Self::Partition(fields.partition_change()?),
            4 => Self::Config {
                kind: fields.i8()?,
                resource: fields.text()?,
                key: fields.text()?,
                value: fields.nullable()?,
            },
            9 => Self::RemoveTopic(fields.uuid()?),
            11 => Self::Scram {
                user: fields.text()?,
                mechanism: fields.i8()?,
                credential: Some(KraftScram {
                    salt: fields.bytes()?,
                    stored_key: fields.bytes()?,
                    server_key: fields.bytes()?,
                    iterations: fields.i32()?,
                }),
            },
            22 => Self::Scram {
                user: fields.text()?,
                mechanism: fields.i8()?,
                credential: None,
            },
            14 => {
                let entity = fields.list(|fields| {
                    let one = (fields.text()?, fields.nullable()?);
                    fields.tags(|_, _| Ok(()))?;
                    Ok(one)
                })?;
                let key = fields.text()?;
                let limit = f64::from_be_bytes(fields.array()?);
                let is_removed = fields.i8()? != 0;
                Self::Quota {
                    entity,
                    key,
                    limit: (!is_removed).then_some(limit),
                }
            }
            15 => {
                fields.i32()?;
                fields.i64()?;
                Self::NextProducerId(fields.i64()?)
            }
            18 => Self::Acl {
                id: fields.uuid()?,
                acl: Some(AclCodes {
                    resource: fields.i8()?,
                    name: fields.text()?,
                    pattern: fields.i8()?,
                    principal: fields.text()?,
                    host: fields.text()?,
                    operation: fields.i8()?,
                    permission: fields.i8()?,
                }),
            },
            19 => Self::Acl {
                id: fields.uuid()?,
                acl: None,
            },
            23 => Self::Begin,
            24 => Self::End,
            25 => Self::Abort,
            other => Self::Other(other),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Vec<u8> {
        [&[text.len() as u8 + 1][..], text.as_bytes()].concat()
    }

    #[test]
    fn records_are_read_and_damage_is_an_error() {
        let id = Uuid::from_u128(7);
        let acl = AclCodes {
            resource: 2,
            name: "orders".to_owned(),
            pattern: 3,
            principal: "User:a".to_owned(),
            host: "*".to_owned(),
            operation: 3,
            permission: 3,
        };
        let table: Vec<(Vec<Vec<u8>>, KraftRecord)> = vec![
            (
                vec![
                    vec![1, 2, 0],
                    text("orders"),
                    id.as_bytes().to_vec(),
                    vec![0],
                ],
                KraftRecord::Topic {
                    name: "orders".to_owned(),
                    id,
                },
            ),
            (
                vec![
                    vec![1, 3, 1, 0, 0, 0, 4],
                    id.as_bytes().to_vec(),
                    vec![3, 0, 0, 0, 1, 0, 0, 0, 2, 2, 0, 0, 0, 2, 1, 1],
                    vec![0, 0, 0, 2, 0, 0, 0, 9, 0, 0, 0, 0, 1, 0],
                ],
                KraftRecord::Partition(KraftPartition {
                    topic: id,
                    partition: 4,
                    epoch: Some(9),
                    replicas: Some(vec![1, 2]),
                    isr: Some(vec![2]),
                    ..KraftPartition::default()
                }),
            ),
            (
                vec![
                    vec![1, 5, 2, 0, 0, 0, 4],
                    id.as_bytes().to_vec(),
                    vec![3, 0, 1, 1, 1, 4, 255, 255, 255, 255, 6, 5, 2, 0, 0, 0, 2],
                ],
                KraftRecord::Partition(KraftPartition {
                    topic: id,
                    partition: 4,
                    has_leader: true,
                    isr: Some(Vec::new()),
                    elr: Some(vec![2]),
                    ..KraftPartition::default()
                }),
            ),
            (
                vec![
                    vec![1, 4, 0, 2],
                    text("orders"),
                    text("retention.ms"),
                    vec![0],
                ],
                KraftRecord::Config {
                    kind: 2,
                    resource: "orders".to_owned(),
                    key: "retention.ms".to_owned(),
                    value: None,
                },
            ),
            (
                vec![
                    vec![1, 14, 0, 2],
                    text("user"),
                    vec![0, 0],
                    text("producer_byte_rate"),
                    1.5_f64.to_be_bytes().to_vec(),
                    vec![0],
                ],
                KraftRecord::Quota {
                    entity: vec![("user".to_owned(), None)],
                    key: "producer_byte_rate".to_owned(),
                    limit: Some(1.5),
                },
            ),
            (
                vec![
                    vec![1, 18, 0],
                    id.as_bytes().to_vec(),
                    vec![2],
                    text("orders"),
                    vec![3],
                    text("User:a"),
                    text("*"),
                    vec![3, 3],
                ],
                KraftRecord::Acl { id, acl: Some(acl) },
            ),
            (vec![vec![1, 27, 0, 9, 9]], KraftRecord::Other(27)),
        ];
        for (bytes, expected) in table {
            let bytes = bytes.concat();
            assert_eq!(KraftRecord::decode(&bytes).as_ref(), Ok(&expected));
            if expected != KraftRecord::Other(27) {
                // A truncated record must be rejected. Remove two bytes, because the last byte alone may be the count of tagged fields, which is not
                // read for record types such as topics.
                let cut = &bytes[..bytes.len() - 2];
                assert_eq!(KraftRecord::decode(cut), Err(Unreadable), "{expected:?}");
            }
        }
        assert_eq!(KraftRecord::decode(&[0, 2, 0]), Err(Unreadable));
    }
}
