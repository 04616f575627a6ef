//! Writes records to a topic, from the console's form or from JSON in the format of `dohle produce --json`.

use std::collections::BTreeMap;

use dohle_client::record_json::OwnedRecord;
use dohle_client::{Client, ClientError, NewRecord, Placed, Producer, ProducerOptions};

/// What a form has, or what is wrong with it. An empty key is none; a value is there, though it may be empty.
pub(crate) fn of_form(form: &BTreeMap<String, String>) -> Result<OwnedRecord, String> {
    let word = |name: &str| form.get(name).map_or("", String::as_str);
    let partition = match word("partition").trim() {
        "" => None,
        partition => {
            let number = partition.parse();
            Some(number.map_err(|_| format!("partition {partition} is not a number"))?)
        }
    };
    let lines = word("headers")
        .lines()
        .filter(|line| !line.trim().is_empty());
    let headers = lines.map(|line| match line.split_once('=') {
        Some((name, value)) => Ok((name.trim().into(), Some(value.into()))),
        None => Err(format!("invalid header {line}: expected name=value")),
    });
    // Browsers send line ends as CR LF.
    let value = word("value").replace("\r\n", "\n");
    Ok(OwnedRecord {
        key: Some(word("key"))
            .filter(|key| !key.is_empty())
            .map(Into::into),
        value: Some(value.into_bytes()),
        headers: headers.collect::<Result<_, _>>()?,
        timestamp: None,
        partition,
    })
}

/// Comes back when all in-sync replicas have it.
pub(crate) async fn write(
    client: &Client,
    topic: &str,
    records: &[OwnedRecord],
) -> Result<Vec<Placed>, ClientError> {
    let mut producer = Producer::new(client, topic, ProducerOptions::default()).await?;
    let mut placed = Vec::new();
    for record in records {
        let headers = record.headers();
        producer.add(&NewRecord {
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
            timestamp: record.timestamp,
            partition: record.partition,
        })?;
    }
    producer.flush(&mut placed).await?;
    Ok(placed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_is_a_record_or_says_what_is_wrong() {
        let form = |fields: &[(&str, &str)]| {
            let fields = fields.iter();
            let fields = fields.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            of_form(&fields.collect())
        };
        let record = form(&[
            ("value", "a\r\nb"),
            ("headers", "x = 1=2\r\n\r\n"),
            ("partition", " 3 "),
        ]);
        let record = record.unwrap();
        assert_eq!((record.key, record.partition), (None, Some(3)));
        assert_eq!(record.value.unwrap(), b"a\nb");
        assert_eq!(record.headers, [(b"x".to_vec(), Some(b" 1=2".to_vec()))]);
        let sent = crate::form::fields(b"key=a+b%26&value=%C3%B6%0d%0a%&x&=");
        assert_eq!(
            (sent["key"].as_str(), sent["value"].as_str()),
            ("a b&", "\u{f6}\r\n%")
        );
        assert!(
            form(&[("partition", "x")])
                .unwrap_err()
                .contains("not a number")
        );
        assert!(
            form(&[("headers", "x")])
                .unwrap_err()
                .contains("expected name=value")
        );
    }
}
