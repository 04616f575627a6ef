// The Avro producer of `versus.py --tables`. The encoding follows ORDER_FIELDS in tables_broker.py.

package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	orderBytes = 1024
	// A prime above any number of keys, so that consecutive updates are scattered and never repeat a key.
	updateStride = 2_654_435_761
)

type orders struct {
	*rand.Rand
	// Frequent words occur many times, as in natural language.
	words []string
}

func newOrders(seed int) orders {
	source := rand.New(rand.NewPCG(1, 2))
	const letters = "eeeeettttaaaoooiiinnnssshhrrddllcumwfgypbvk"
	vocabulary := make([]string, 5000)
	for i := range vocabulary {
		for range 3 + source.IntN(7) {
			vocabulary[i] += string(letters[source.IntN(len(letters))])
		}
	}
	ranks := rand.NewZipf(source, 1.1, 20, uint64(len(vocabulary)-1))
	words := make([]string, 1<<16)
	for i := range words {
		words[i] = vocabulary[ranks.Uint64()]
	}
	return orders{rand.New(rand.NewPCG(3, uint64(seed))), words}
}

func appendLong(out []byte, value int) []byte {
	return binary.AppendVarint(out, int64(value))
}

func appendString(out []byte, value string) []byte {
	return append(appendLong(out, len(value)), value...)
}

func (o orders) word() string {
	return o.words[o.IntN(len(o.words))]
}

func (o orders) appendText(out []byte, size int) []byte {
	out = appendLong(out, size)
	end := len(out) + size
	for len(out) < end {
		out = append(append(out, o.word()...), ' ')
	}
	return out[:end]
}

// appendDetails appends the fields after `id` and `version`. The last field fills the value to orderBytes.
func (o orders) appendDetails(out []byte) []byte {
	out = appendLong(out, int(time.Now().UnixMilli()))                             // created_at
	out = appendLong(out, o.IntN(1_000_000))                                       // customer_id
	out = appendString(out, fmt.Sprintf("%016x%016x", o.Uint64(), o.Uint64()))     // trace_id
	out = appendLong(out, o.IntN(4))                                               // status
	out = appendString(out, o.words[o.IntN(30)])                                   // country
	out = appendString(out, o.word()+"."+o.word()+"@example.com")                  // email
	out = appendLong(out, 1+o.IntN(20))                                            // quantity
	out = binary.BigEndian.AppendUint32(appendLong(out, 4), o.Uint32N(100_000))    // price
	out = binary.LittleEndian.AppendUint64(out, math.Float64bits(o.Float64()))     // score
	out = binary.LittleEndian.AppendUint32(out, math.Float32bits(o.Float32()*100)) // weight
	out = append(out, byte(o.IntN(2)))                                             // is_gift
	if o.IntN(4) == 0 {                                                            // coupon
		out = appendString(appendLong(out, 1), o.word())
	} else {
		out = appendLong(out, 0)
	}
	out = appendLong(appendString(o.appendText(out, 24), o.word()), o.IntN(100_000)) // address
	tags := 1 + o.IntN(5)
	out = appendLong(out, tags)
	for range tags {
		out = appendString(out, o.word())
	}
	out = appendLong(out, 0)
	out = appendString(out, fmt.Sprintf("https://example.com/%s/%s?ref=%x", o.word(), o.word(), o.Uint64())) // url
	out = appendString(out, fmt.Sprintf("Shop/%d.0 (Linux; Android %d; Mobile)", o.IntN(20), o.IntN(8)))     // user_agent
	out = o.appendText(out, 40+o.IntN(80))                                                                   // title
	return o.appendText(out, orderBytes-len(out)-2)                                                          // description
}

// produceAvro sends numbered records. At a fixed rate, it returns their latencies from the scheduled send time.
func produceAvro(ctx context.Context, args []string) (figures, error) {
	set, bootstrap, topicList := flags("avro")
	schema := set.Uint("schema", 1, "schema id")
	first := set.Int("first", 0, "number of the first record")
	records := set.Int("records", 1000, "records for each of the comma-separated topics")
	keys := set.Int("keys", math.MaxInt, "records from this number on update earlier keys")
	tiny := set.Bool("tiny", false, "write only the fields id and version")
	rate := set.Int("rate", 0, "records per second for all topics together; 0 means full speed")
	warmUp := set.Int("warm-up", 0, "records to omit from the latencies")
	ackFile := set.String("ack-file", "", "with -rate, a file for the Unix time of each acknowledgment, as JSON")
	if err := set.Parse(args); err != nil {
		return nil, err
	}
	topics := strings.Split(*topicList, ",")
	total := *records * len(topics)
	options := []kgo.Opt{kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MaxBufferedRecords(50_000),
		kgo.MetadataMinAge(100 * time.Millisecond)}
	var samples []time.Duration
	var ackTimes []float64
	if *rate > 0 {
		options = append(options, kgo.ProducerLinger(0))
		samples, ackTimes = make([]time.Duration, total), make([]float64, total)
	}
	client, err := connect(*bootstrap, options...)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	check := func(_ *kgo.Record, err error) {
		if err != nil {
			cancel(err)
		}
	}
	source, started := newOrders(*first), time.Now()
	var buffer []byte
	for i := 0; i < total && ctx.Err() == nil; i++ {
		id, version := *first+i/len(topics), 0
		if id >= *keys {
			id, version = id%*keys*updateStride%*keys, id / *keys
		}
		buffer = binary.BigEndian.AppendUint32(append(buffer[:0], 0), uint32(*schema))
		buffer = appendLong(appendLong(buffer, id), version)
		if !*tiny {
			buffer = source.appendDetails(buffer)
		}
		size := len(buffer)
		buffer = strconv.AppendInt(buffer, int64(id), 10)
		data := append([]byte(nil), buffer...)
		done := check
		if *rate > 0 {
			due := started.Add(time.Duration(i) * time.Second / time.Duration(*rate))
			time.Sleep(time.Until(due))
			done = func(record *kgo.Record, err error) {
				samples[i], ackTimes[i] = time.Since(due), float64(time.Now().UnixMicro())/1e6
				check(record, err)
			}
		}
		client.Produce(ctx, &kgo.Record{Topic: topics[i%len(topics)], Key: data[size:], Value: data[:size]}, done)
	}
	if client.Flush(ctx) != nil || ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if *rate == 0 {
		return figures{}, nil
	}
	if *ackFile != "" {
		text, err := json.Marshal(ackTimes)
		if err != nil {
			return nil, err
		}
		if err := os.WriteFile(*ackFile, text, 0o644); err != nil {
			return nil, err
		}
	}
	return latencies(samples[*warmUp:]), nil
}
