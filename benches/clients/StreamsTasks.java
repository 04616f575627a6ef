import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * Starts instances of a Kafka Streams application that counts by key, and prints how long it takes until each runs its even share of the tasks.
 * Arguments: bootstrap server, topic, instances, tasks, a directory for their state.
 */
public final class StreamsTasks {
    public static void main(String[] args) throws Exception {
        int instances = Integer.parseInt(args[2]);
        int share = Integer.parseInt(args[3]) / instances;
        List<KafkaStreams> all = new ArrayList<>();
        for (int i = 0; i < instances; i++) {
            Properties config = new Properties();
            config.put("bootstrap.servers", args[0]);
            config.put("application.id", args[1]);
            config.put("group.protocol", "streams");
            config.put("state.dir", Files.createTempDirectory(Path.of(args[4]), "state").toString());
            StreamsBuilder builder = new StreamsBuilder();
            builder.stream(args[1], Consumed.with(Serdes.String(), Serdes.String()))
                    .groupByKey()
                    .count(Materialized.as(Stores.inMemoryKeyValueStore("counts")));
            all.add(new KafkaStreams(builder.build(), config));
        }
        long began = System.nanoTime();
        all.forEach(KafkaStreams::start);
        while (!all.stream().allMatch(one -> runs(one, share))) {
            Thread.sleep(20);
        }
        System.out.println("{\"balanced_s\": " + (System.nanoTime() - began) / 1e9 + "}");
        all.forEach(one -> one.close(Duration.ZERO));
        Runtime.getRuntime().halt(0);
    }

    private static boolean runs(KafkaStreams instance, int tasks) {
        return instance.state() == KafkaStreams.State.RUNNING
                && instance.metadataForLocalThreads().stream().mapToInt(thread -> thread.activeTasks().size()).sum() == tasks;
    }
}
