package dohle.compat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Properties;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The swarm test's Java producer. src/swarm/workloads/real_producers.rs describes the protocol. */
public final class SwarmProducer {
    public static void main(String[] args) throws Exception {
        Properties options = Driver.JSON.readValue(args[2], Properties.class);
        KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(options, new ByteArraySerializer(), new ByteArraySerializer());
        // A send blocks until the producer has metadata, but a response must not wait.
        Executor sender = Executors.newSingleThreadExecutor();
        ArrayNode reports = Driver.JSON.createArrayNode();
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try {
            for (String line = in.readLine(); line != null; line = in.readLine()) {
                for (JsonNode fields : Driver.JSON.readTree(line)) {
                    long id = fields.get("id").asLong();
                    ProducerRecord<byte[], byte[]> record =
                            new ProducerRecord<>(args[0], fields.get("partition").asInt(), null, fields.get("value").binaryValue());
                    record.headers().add(args[1], ByteBuffer.allocate(Long.BYTES).putLong(id).array());
                    Callback report = (placed, error) -> {
                        synchronized (reports) {
                            reports.addArray().add(id).add(error == null ? placed.offset() : -1).add(error == null ? null : error.toString());
                        }
                    };
                    sender.execute(() -> {
                        try {
                            producer.send(record, report);
                        } catch (RuntimeException error) {
                            report.onCompletion(null, error);
                        }
                    });
                }
                synchronized (reports) {
                    System.out.println(reports);
                    reports.removeAll();
                }
            }
        } catch (Exception error) {
            error.printStackTrace();
        }
        System.exit(0);
    }
}
