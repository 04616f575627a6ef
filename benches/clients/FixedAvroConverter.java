import io.apicurio.registry.utils.converter.avro.AvroData;
import java.io.IOException;
import java.util.Map;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.io.BinaryDecoder;
import org.apache.avro.io.DecoderFactory;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.data.SchemaAndValue;
import org.apache.kafka.connect.errors.DataException;
import org.apache.kafka.connect.storage.Converter;

/** Decodes values of one configured Avro schema for Iceberg's sink, without a registry client. */
public class FixedAvroConverter implements Converter {
    /** The magic byte and the schema id. */
    private static final int PREFIX_BYTES = 5;

    private final AvroData avroData = new AvroData(100);
    private GenericDatumReader<Object> reader;
    private BinaryDecoder decoder;

    @Override
    public void configure(Map<String, ?> options, boolean isKey) {
        reader = new GenericDatumReader<>(new org.apache.avro.Schema.Parser().parse((String) options.get("schema")));
    }

    @Override
    public SchemaAndValue toConnectData(String topic, byte[] value) {
        decoder = DecoderFactory.get().binaryDecoder(value, PREFIX_BYTES, value.length - PREFIX_BYTES, decoder);
        try {
            return avroData.toConnectData(reader.getSchema(), reader.read(null, decoder));
        } catch (IOException error) {
            throw new DataException(error);
        }
    }

    @Override
    public byte[] fromConnectData(String topic, Schema schema, Object value) {
        throw new UnsupportedOperationException("this converter is only for sinks");
    }
}
