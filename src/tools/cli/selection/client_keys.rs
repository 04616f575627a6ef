//! Finds misspelled keys and node options in client properties.
//!
//! A key that resembles no option is accepted, because these files are shared with other clients and their plug-ins. It is also never
//! printed, because it may be part of a password on a broken line.

use dohle_base::config::broker::spec;

use super::Properties;

const ADDRESS_KEYS: [&str; 2] = ["bootstrap.servers", "metadata.broker.list"];

/// Common options of Kafka's Java clients and of librdkafka, including all that resemble one another.
const KEYS: &str = "\
    acks auto.commit.interval.ms auto.offset.reset batch.size bootstrap.servers buffer.memory client.dns.lookup client.id client.rack \
    compression.type config.providers connections.max.idle.ms default.api.timeout.ms delivery.timeout.ms enable.auto.commit \
    enable.idempotence fetch.max.bytes fetch.max.wait.ms fetch.min.bytes group.id group.instance.id group.protocol isolation.level \
    key.deserializer key.serializer linger.ms max.poll.interval.ms max.poll.records max.request.size metadata.broker.list \
    request.timeout.ms retries retry.backoff.ms sasl.jaas.config sasl.login.callback.handler.class sasl.mechanism sasl.mechanisms \
    sasl.oauthbearer.client.credentials.client.id sasl.oauthbearer.client.credentials.client.secret sasl.oauthbearer.client.id \
    sasl.oauthbearer.client.secret sasl.oauthbearer.scope sasl.oauthbearer.token.endpoint.url sasl.password sasl.username \
    security.protocol session.timeout.ms socket.connection.setup.timeout.ms ssl.ca.location ssl.cipher.suites ssl.crl.location \
    ssl.enabled.protocols ssl.endpoint.identification.algorithm ssl.key.location ssl.key.password ssl.keystore.alias \
    ssl.keystore.certificate.chain ssl.keystore.key ssl.keystore.location ssl.keystore.password ssl.keystore.type ssl.protocol \
    ssl.truststore.certificates ssl.truststore.location ssl.truststore.password ssl.truststore.type transactional.id \
    value.deserializer value.serializer";

pub(super) fn is_address(key: &str) -> bool {
    ADDRESS_KEYS.contains(&key)
}

/// The first option that only a node has. Clients share many other options with nodes, such as `ssl.*` and `message.max.bytes`.
pub(super) fn node_option(properties: &Properties) -> Option<&str> {
    const NAMES: &str = "\
        advertised.listeners broker.id controller.listener.names controller.quorum.bootstrap.servers controller.quorum.voters \
        default.replication.factor inter.broker.listener.name listener.security.protocol.map listeners log.dir log.dirs node.id \
        process.roles";
    // A prefix alone does not identify a node option, because clients use these prefixes too, as in librdkafka's `log.queue`.
    const PREFIXES: [&str; 4] = ["ensemble.", "http.", "log.", "num."];
    let mut keys = properties.iter().map(|(key, _)| key.as_str());
    keys.find(|&key| {
        NAMES.split(' ').any(|name| name == key)
            || spec(key).is_some() && PREFIXES.iter().any(|&prefix| key.starts_with(prefix))
    })
}

/// An error for the first key that looks like a misspelling of a known option.
pub(super) fn misspelling(properties: &Properties) -> Option<String> {
    let mut keys = properties.iter();
    keys.find_map(|(key, _)| Some(unknown(key, intended(key)?)))
}

/// An error for the first key that was probably meant to be `bootstrap.servers`.
pub(super) fn misspelled_address(properties: &Properties) -> Option<String> {
    let is_intended = |key: &&String| {
        let normalized = normalized(key);
        let mut words = normalized.split('.');
        let resembles = normalized.contains("bootstrap")
            || words.any(|word| strsim::osa_distance(word, "bootstrap") <= 2);
        // Exclude keys that end in `.ms`, because `bootstrap.resolve.timeout.ms` is a valid option.
        intended(key).is_some_and(is_address)
            || resembles && !normalized.ends_with(".ms")
            || ["broker", "brokers", "broker.list", "server", "servers"].contains(&&*normalized)
    };
    let key = properties.iter().map(|(key, _)| key).find(is_intended)?;
    Some(unknown(key, "bootstrap.servers"))
}

fn unknown(key: &str, intended: &str) -> String {
    format!("{key}: unknown option (did you mean {intended}?)")
}

fn normalized(key: &str) -> String {
    key.to_lowercase().replace(['_', '-'], ".")
}

fn intended(key: &str) -> Option<&'static str> {
    if KEYS.split(' ').any(|known| known == key) {
        return None;
    }
    let key = normalized(key);
    let distances = KEYS.split(' ');
    let distances = distances.map(|known| (strsim::osa_distance(known, &key), known));
    let (distance, known) = distances.min()?;
    // Allow fewer differences in short names, which often resemble each other by chance.
    (distance <= (known.len() / 7).min(2)).then_some(known)
}
