// The swarm test's franz-go producer. src/swarm/workloads/real_producers.rs describes the protocol.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type record struct {
	ID        uint64 `json:"id"`
	Partition int32  `json:"partition"`
	Value     []byte `json:"value"`
}

// newClient translates the Java client's options. By default, franz-go is idempotent and retries indefinitely.
func newClient(encoded string) (*kgo.Client, error) {
	var options struct {
		Bootstrap   string        `json:"bootstrap.servers"`
		ClientID    string        `json:"client.id"`
		Compression string        `json:"compression.type"`
		LingerMs    time.Duration `json:"linger.ms,string"`
		TimeoutMs   time.Duration `json:"request.timeout.ms,string"`
	}
	if err := json.Unmarshal([]byte(encoded), &options); err != nil {
		return nil, err
	}
	codecs := map[string]kgo.CompressionCodec{"none": kgo.NoCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression()}
	return kgo.NewClient(
		kgo.SeedBrokers(strings.Split(options.Bootstrap, ",")...),
		kgo.ClientID(options.ClientID),
		kgo.ProducerBatchCompression(codecs[options.Compression]),
		kgo.ProducerLinger(options.LingerMs*time.Millisecond),
		kgo.ProduceRequestTimeout(options.TimeoutMs*time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.MetadataMinAge(500*time.Millisecond),
		kgo.StopProducerOnDataLossDetected(),
		// Otherwise, a broker that stops right after accepting a connection is taken for one that requires SASL.
		kgo.AlwaysRetryEOF(),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	)
}

func main() {
	topic, idHeader := os.Args[1], os.Args[2]
	client, err := newClient(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	var mutex sync.Mutex
	reports := [][3]any{}
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var records []record
		if err := in.Decode(&records); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		for _, fields := range records {
			headers := []kgo.RecordHeader{{Key: idHeader, Value: binary.BigEndian.AppendUint64(nil, fields.ID)}}
			outgoing := &kgo.Record{Topic: topic, Partition: fields.Partition, Value: fields.Value, Headers: headers}
			client.Produce(context.Background(), outgoing, func(placed *kgo.Record, err error) {
				report := [3]any{fields.ID, placed.Offset, nil}
				if err != nil {
					report = [3]any{fields.ID, -1, err.Error()}
				}
				mutex.Lock()
				defer mutex.Unlock()
				reports = append(reports, report)
			})
		}
		mutex.Lock()
		if err := out.Encode(reports); err != nil {
			log.Fatal(err)
		}
		reports = reports[:0]
		mutex.Unlock()
	}
}
