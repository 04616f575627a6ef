//! Rewrites a message body in another version, in one pass. Fields that the target version lacks are dropped, and new fields get their defaults.

use anyhow::{Context as _, Result};
use bytes::{BufMut, Bytes};
use kafka_protocol::protocol::buf::ByteBuf;

use crate::messages::wire::{self, Sink};
use crate::schema::{Field, Kind, Message, Struct};

/// Appends the translated body to `out`. `message` must come from `legacy::api`, whose table has no tagged fields and no nullable structs.
pub fn translate(
    message: &Message,
    from: i16,
    to: i16,
    body: Bytes,
    out: &mut Vec<u8>,
) -> Result<()> {
    let mut translator = Translator {
        from,
        to,
        reads_flexible: message.is_flexible(from),
        writes_flexible: message.is_flexible(to),
        input: body,
        out,
    };
    translator.structure(&message.body)
}

struct Translator<'a> {
    from: i16,
    to: i16,
    reads_flexible: bool,
    writes_flexible: bool,
    input: Bytes,
    out: &'a mut Vec<u8>,
}

impl Translator<'_> {
    fn structure(&mut self, structure: &Struct) -> Result<()> {
        for field in &structure.fields {
            let start = self.out.len();
            match field.versions.contains(self.from) {
                true => self.copy(&field.kind)?,
                false => self.write_default(field)?,
            }
            if !field.versions.contains(self.to) {
                self.out.truncate(start);
            }
        }
        if self.writes_flexible {
            self.out.push(0);
        }
        wire::skip_tagged(&mut self.input, self.reads_flexible)
    }

    fn copy(&mut self, kind: &Kind) -> Result<()> {
        match kind {
            Kind::Struct(inner) => self.structure(inner),
            Kind::Array(element) => {
                let count = wire::length(&mut self.input, self.reads_flexible)?;
                self.out.length(count, self.writes_flexible)?;
                (0..count.unwrap_or(0)).try_for_each(|_| self.copy(element))
            }
            Kind::String | Kind::GroupId | Kind::TopicName | Kind::TransactionalId => {
                let text = wire::string(&mut self.input, self.reads_flexible)?;
                self.out.string(text.as_ref(), self.writes_flexible)
            }
            Kind::Bytes | Kind::Records => {
                let bytes = wire::bytes(&mut self.input, self.reads_flexible)?;
                Sink::bytes(self.out, bytes.as_ref(), self.writes_flexible)
            }
            _ => {
                let bytes = self.input.try_get_bytes(kind.min_bytes(self.from, false))?;
                self.out.extend_from_slice(&bytes);
                Ok(())
            }
        }
    }

    /// No flexible version adds a field, so every default is one integer: a number, or the length of an empty or null value.
    fn write_default(&mut self, field: &Field) -> Result<()> {
        let number = match field.default {
            None | Some("false") => 0,
            Some("null") => -1,
            Some(number) => number.parse::<i64>().context(field.name)?,
        };
        self.out
            .put_int(number, field.kind.min_bytes(self.to, false));
        Ok(())
    }
}
