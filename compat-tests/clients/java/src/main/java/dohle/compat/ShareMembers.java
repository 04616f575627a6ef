package dohle.compat;

import static dohle.compat.Driver.JSON;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Members of share groups, by the names that requests give them. They say of each record what became of it. */
final class ShareMembers {
    private final String bootstrap;
    private final Map<String, Member> members = new HashMap<>();

    /** A consumer, and what it has and has said nothing of. */
    private record Member(KafkaShareConsumer<byte[], byte[]> consumer, List<ConsumerRecord<byte[], byte[]>> held) { }

    ShareMembers(String bootstrap) {
        this.bootstrap = bootstrap;
    }

    JsonNode perform(JsonNode request) {
        ObjectNode result = JSON.createObjectNode();
        String name = request.get("member").asText();
        switch (request.get("op").asText()) {
            case "share_open":
                members.put(name, new Member(open(request), new ArrayList<>()));
                return result;
            case "share_poll":
                return result.set("records", poll(members.get(name), request.get("timeout_ms").asLong()));
            case "share_acknowledge":
                return result.set("errors", acknowledge(members.get(name), request));
            case "share_close":
                members.remove(name).consumer.close();
                return result;
            default:
                throw new IllegalArgumentException("no such operation: " + request.get("op"));
        }
    }

    private KafkaShareConsumer<byte[], byte[]> open(JsonNode request) {
        Properties config = new Properties();
        config.put("bootstrap.servers", bootstrap);
        Login.addTo(config);
        config.put("group.id", request.get("group").asText());
        config.put("share.acknowledgement.mode", "explicit");
        config.put("share.acquire.mode", request.path("acquire").asText("record_limit"));
        config.put("max.poll.records", request.path("max_records").asInt(500));
        KafkaShareConsumer<byte[], byte[]> member =
                new KafkaShareConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        List<String> topics = new ArrayList<>();
        request.get("topics").forEach(topic -> topics.add(topic.asText()));
        member.subscribe(topics);
        return member;
    }

    private static ArrayNode poll(Member member, long timeoutMs) {
        ArrayNode records = JSON.createArrayNode();
        for (ConsumerRecord<byte[], byte[]> record : member.consumer.poll(Duration.ofMillis(timeoutMs))) {
            member.held.add(record);
            records.addArray().add(record.partition()).add(record.offset()).add(record.deliveryCount().orElse((short) 0));
        }
        return records;
    }

    /** Says the same of everything it has, or a word of its own of each record. */
    private static ArrayNode acknowledge(Member member, JsonNode request) {
        String type = request.path("type").asText();
        for (int at = 0; at < member.held.size(); at++) {
            String word = request.has("types") ? request.get("types").get(at).asText() : type;
            member.consumer.acknowledge(member.held.get(at), AcknowledgeType.valueOf(word));
        }
        if (!type.equals("RENEW")) {
            member.held.clear();
        }
        ArrayNode errors = JSON.createArrayNode();
        for (Map.Entry<TopicIdPartition, Optional<KafkaException>> one : member.consumer.commitSync().entrySet()) {
            one.getValue().ifPresent(error -> errors.addArray().add(one.getKey().partition()).add(error.toString()));
        }
        return errors;
    }
}
