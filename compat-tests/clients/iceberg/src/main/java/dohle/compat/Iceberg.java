package dohle.compat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.BaseTable;
import org.apache.iceberg.FileFormat;
import org.apache.iceberg.PartitionKey;
import org.apache.iceberg.SingleValueParser;
import org.apache.iceberg.StaticTableOperations;
import org.apache.iceberg.Table;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.data.GenericFileWriterFactory;
import org.apache.iceberg.data.IcebergGenerics;
import org.apache.iceberg.data.InternalRecordWrapper;
import org.apache.iceberg.data.Record;
import org.apache.iceberg.data.parquet.GenericParquetReaders;
import org.apache.iceberg.expressions.Expression;
import org.apache.iceberg.expressions.Expressions;
import org.apache.iceberg.hadoop.HadoopFileIO;
import org.apache.iceberg.io.FanoutDataWriter;
import org.apache.iceberg.io.OutputFileFactory;
import org.apache.iceberg.jdbc.JdbcCatalog;
import org.apache.iceberg.parquet.Parquet;
import org.apache.iceberg.rest.RESTCatalog;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.apache.iceberg.types.Type;
import org.apache.iceberg.util.ByteBuffers;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.ee10.servlet.ServletHolder;
import org.eclipse.jetty.server.Server;

/** Iceberg's Java library as a reader, a maintenance engine and a REST catalog. Reads one JSON request per line. Tables must be in local folders. */
public final class Iceberg {
    private final Configuration hadoop = new Configuration();
    private final Map<String, RESTCatalog> catalogs = new HashMap<>();

    public static void main(String[] arguments) throws IOException {
        var responses = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        System.setOut(System.err);
        var requests = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var json = new ObjectMapper();
        var iceberg = new Iceberg();
        // The default file system writes a checksum file beside each file.
        iceberg.hadoop.set("fs.file.impl", "org.apache.hadoop.fs.RawLocalFileSystem");
        for (String line; (line = requests.readLine()) != null; ) {
            Object response;
            try {
                response = Map.of("ok", true, "result", iceberg.perform(json.readTree(line)));
            } catch (Exception error) {
                error.printStackTrace();
                response = Map.of("ok", false, "error", error.toString());
            }
            responses.println(json.writeValueAsString(response));
        }
        System.exit(0);
    }

    private Object perform(JsonNode request) throws Exception {
        switch (request.get("op").asText()) {
            case "start_catalog" -> {
                return startCatalog(request.get("directory").asText());
            }
            case "scan" -> {
                return scan(load(request), request.path("filter"));
            }
            case "check_partitions" -> {
                return checkPartitions(load(request));
            }
            case "rewrite_files" -> rewriteFiles(load(request));
            case "rewrite_manifests" -> load(request).rewriteManifests().clusterBy(file -> 0).commit();
            case "expire_snapshots" -> load(request).expireSnapshots().expireOlderThan(Long.MAX_VALUE).retainLast(1).commit();
            default -> throw new IllegalArgumentException("unknown operation: " + request);
        }
        return Map.of();
    }

    /** Returns the catalog's URL. */
    private String startCatalog(String directory) throws Exception {
        var catalog = new JdbcCatalog();
        catalog.setConf(hadoop);
        catalog.initialize("outside", Map.of(
            "uri", "jdbc:sqlite:" + directory + "/catalog.db?synchronous=OFF",
            "warehouse", "file://" + directory,
            "clients", "1",
            "jdbc.schema-version", "V1"));
        var context = new ServletContextHandler();
        context.addServlet(new ServletHolder(new RESTCatalogServlet(new RESTCatalogAdapter(catalog))), "/*");
        var server = new Server(new InetSocketAddress("127.0.0.1", 0));
        server.setHandler(context);
        server.start();
        return "http://127.0.0.1:" + server.getURI().getPort();
    }

    private Table load(JsonNode request) {
        String name = request.get("table").asText();
        if (!request.hasNonNull("catalog")) {
            return new BaseTable(new StaticTableOperations(name, new HadoopFileIO(hadoop)), name);
        }
        return catalogs.computeIfAbsent(request.get("catalog").asText(), url -> {
            var catalog = new RESTCatalog();
            catalog.setConf(hadoop);
            catalog.initialize("rest", Map.of("uri", url, "io-impl", HadoopFileIO.class.getName()));
            return catalog;
        }).loadTable(TableIdentifier.parse(name));
    }

    private static List<Object> scan(Table table, JsonNode filter) throws IOException {
        var scan = IcebergGenerics.read(table);
        // The records of a file with deletes also have the column _pos.
        var columns = filter.isArray() ? table.schema().select("kafka_partition", "kafka_offset") : table.schema();
        if (filter.isArray()) {
            scan = scan.where(expression(table, filter)).select("kafka_partition", "kafka_offset");
        }
        var rows = new ArrayList<Object>();
        try (var records = scan.build()) {
            records.forEach(record -> rows.add(encode(columns.asStruct(), record)));
        }
        return rows;
    }

    private static Expression expression(Table table, JsonNode filter) {
        String column = filter.get(0).asText();
        Object value = SingleValueParser.fromJson(table.schema().findType(column), filter.get(2));
        return switch (filter.get(1).asText()) {
            case "IS NULL" -> Expressions.isNull(column);
            case "=" -> Expressions.equal(column, value);
            case ">=" -> Expressions.greaterThanOrEqual(column, value);
            // Unlike SQL, Iceberg orders null before every value.
            case "<=" -> Expressions.and(Expressions.notNull(column), Expressions.lessThanOrEqual(column, value));
            default -> throw new IllegalArgumentException("unknown operator: " + filter);
        };
    }

    /** Values that JSON lacks become objects with the type in "$". */
    private static Object encode(Type type, Object value) {
        if (value == null) {
            return null;
        }
        return switch (type.typeId()) {
            case BOOLEAN, INTEGER, LONG, STRING -> value;
            case STRUCT -> {
                var fields = new HashMap<String, Object>();
                type.asStructType().fields().forEach(field -> fields.put(field.name(), encode(field.type(), ((Record) value).getField(field.name()))));
                yield fields;
            }
            case LIST -> ((List<?>) value).stream().map(element -> encode(type.asListType().elementType(), element)).toList();
            case MAP -> tagged(type, ((Map<?, ?>) value).entrySet().stream()
                .map(entry -> Arrays.asList(encode(type.asMapType().keyType(), entry.getKey()), encode(type.asMapType().valueType(), entry.getValue())))
                .toList());
            case FLOAT, DOUBLE -> tagged(type, Double.toHexString(((Number) value).doubleValue()));
            case BINARY, FIXED -> tagged(type, HexFormat.of().formatHex(value instanceof ByteBuffer buffer ? ByteBuffers.toByteArray(buffer) : (byte[]) value));
            default -> tagged(type, value.toString());
        };
    }

    private static Object tagged(Type type, Object value) {
        return Map.of("$", type.typeId().name(), "value", value);
    }

    private static PartitionKey partition(Table table, Record row) {
        var partition = new PartitionKey(table.spec(), table.schema());
        partition.partition(new InternalRecordWrapper(table.schema().asStruct()).wrap(row));
        return partition;
    }

    /** Checks that each row's file has the current spec, and the partition that Java computes. Returns the number of rows. */
    private static int checkPartitions(Table table) throws IOException {
        int count = 0;
        try (var tasks = table.newScan().planFiles()) {
            for (var task : tasks) {
                String actual = task.spec().partitionToPath(task.partition());
                var file = Parquet.read(table.io().newInputFile(task.file().location())).project(table.schema());
                try (var rows = file.createReaderFunc(type -> GenericParquetReaders.buildReader(table.schema(), type)).<Record>build()) {
                    for (Record row : rows) {
                        String expected = table.spec().partitionToPath(partition(table, row));
                        if (!expected.equals(actual)) {
                            throw new IllegalStateException("expected partition " + expected + ", got " + actual);
                        }
                        count++;
                    }
                }
            }
        }
        return count;
    }

    /** Replaces all data files, and applies their deletes. The rows are reversed, so that a stale row position deletes the wrong row. */
    private static void rewriteFiles(Table table) throws IOException {
        long snapshot = table.currentSnapshot().snapshotId();
        var rewrite = table.newRewrite().validateFromSnapshot(snapshot).dataSequenceNumber(table.snapshot(snapshot).sequenceNumber());
        try (var tasks = table.newScan().useSnapshot(snapshot).planFiles()) {
            tasks.forEach(task -> rewrite.deleteFile(task.file()));
        }
        var rows = new ArrayList<Record>();
        try (var records = IcebergGenerics.read(table).useSnapshot(snapshot).build()) {
            records.forEach(record -> rows.add(0, record.copy()));
        }
        var files = OutputFileFactory.builderFor(table, 0, 0).format(FileFormat.PARQUET).build();
        var writer = new FanoutDataWriter<>(new GenericFileWriterFactory.Builder(table).build(), files, table.io(), Long.MAX_VALUE);
        try (writer) {
            for (Record row : rows) {
                writer.write(row, table.spec(), partition(table, row));
            }
        }
        writer.result().dataFiles().forEach(rewrite::addFile);
        rewrite.commit();
    }
}
