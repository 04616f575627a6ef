// An idempotent producer for `flood`. It encodes one request, and then only updates the partition numbers and batch headers.

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Positions in a record batch.
const (
	lengthAt         = 8
	leaderEpochAt    = 12
	checksumAt       = 17
	attributesAt     = 21
	firstTimestampAt = 27
	maxTimestampAt   = 35
	producerAt       = 43
	sequenceAt       = 53
	recordsAt        = 61
)

// In a request, the partition number and the size precede each batch.
const partitionHeaderBytes = 8

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

type batchID struct {
	producer  uint64
	partition int32
	sequence  uint32
}

func batchIDOf(partition int32, batch []byte) batchID {
	return batchID{binary.BigEndian.Uint64(batch[producerAt:]), partition, binary.BigEndian.Uint32(batch[sequenceAt:])}
}

type floodProducer struct {
	request []byte
	// Producers share their random records, so checksums are computed from the CPU's cache.
	body             []byte
	records, batches int
	partitions       []int32
	sequences        []uint32
	position         int
}

func encodeRecords(count int) (body []byte) {
	values := payload(count * floodValueBytes)
	for i := range count {
		record := kmsg.Record{OffsetDelta: int32(i), Value: values[i*floodValueBytes:][:floodValueBytes]}
		record.Length = int32(len(record.AppendTo(nil)) - 1)
		body = record.AppendTo(body)
	}
	return body
}

func (load *floodLoad) newProducer(ctx context.Context, client *kgo.Client, body []byte, partitions []int32) (*floodProducer, error) {
	var identity *kmsg.InitProducerIDResponse
	var err error
	// A new broker returns a retriable error until it has a block of producer ids. After a timeout, err has the last error.
	_, _ = waitFor(ctx, time.Now(), func() bool {
		if identity, err = kmsg.NewPtrInitProducerIDRequest().RequestWith(ctx, client); err == nil {
			err = kerr.ErrorForCode(identity.ErrorCode)
		}
		return !kerr.IsRetriable(err)
	})
	if err != nil {
		return nil, fmt.Errorf("cannot get a producer id: %w", err)
	}
	batch := kmsg.RecordBatch{
		Length: int32(recordsAt - leaderEpochAt + len(body)), PartitionLeaderEpoch: -1, Magic: 2, LastOffsetDelta: int32(load.records - 1),
		Attributes: int16(max(slices.Index(codecNames, load.codec), 0)),
		ProducerID: identity.ProducerID, ProducerEpoch: identity.ProducerEpoch, NumRecords: int32(load.records), Records: body,
	}
	topic := kmsg.ProduceRequestTopic{Topic: load.topic}
	for range min(load.batches, len(partitions)) {
		topic.Partitions = append(topic.Partitions, kmsg.ProduceRequestTopicPartition{Records: batch.AppendTo(nil)})
	}
	request := kmsg.ProduceRequest{Version: produceVersion, Acks: -1, TimeoutMillis: 120_000, Topics: []kmsg.ProduceRequestTopic{topic}}
	return &floodProducer{
		request: encodeRequest(&request), body: body, records: load.records, batches: len(topic.Partitions),
		partitions: partitions, sequences: make([]uint32, len(partitions)),
	}, nil
}

// next returns a request for the next partitions in rotation. The request is valid until the next call.
func (producer *floodProducer) next(onBatch func(batchID)) []byte {
	size, now := partitionHeaderBytes+recordsAt+len(producer.body), uint64(time.Now().UnixMilli())
	for rest := producer.request[len(producer.request)-producer.batches*size:]; len(rest) > 0; rest = rest[size:] {
		batch, sequence := rest[partitionHeaderBytes:], &producer.sequences[producer.position]
		binary.BigEndian.PutUint32(rest, uint32(producer.partitions[producer.position]))
		binary.BigEndian.PutUint64(batch[firstTimestampAt:], now)
		binary.BigEndian.PutUint64(batch[maxTimestampAt:], now)
		binary.BigEndian.PutUint32(batch[sequenceAt:], *sequence&math.MaxInt32)
		header := crc32.Checksum(batch[attributesAt:recordsAt], castagnoli)
		binary.BigEndian.PutUint32(batch[checksumAt:], crc32.Update(header, castagnoli, producer.body))
		onBatch(batchIDOf(producer.partitions[producer.position], batch))
		*sequence += uint32(producer.records)
		producer.position = (producer.position + 1) % len(producer.partitions)
	}
	return producer.request
}

func endOffsets(ctx context.Context, client *kgo.Client, topic string) (map[int32]int64, error) {
	listed, err := kadm.NewClient(client).ListEndOffsets(ctx, topic)
	if err != nil {
		return nil, err
	}
	offsets := map[int32]int64{}
	listed.Each(func(end kadm.ListedOffset) { offsets[end.Partition] = end.Offset })
	return offsets, listed.Error()
}

// checkOffsets fails unless each partition has grown by exactly its acknowledged records. A broker also acknowledges a batch
// that it discards as a duplicate, which would count as throughput.
func checkOffsets(before, after map[int32]int64, producers []*floodProducer) error {
	acknowledged := map[int32]int64{}
	for _, producer := range producers {
		for i, partition := range producer.partitions {
			acknowledged[partition] += int64(producer.sequences[i])
		}
	}
	for partition, count := range acknowledged {
		if grown := after[partition] - before[partition]; grown != count {
			return fmt.Errorf("partition %d: %d records were acknowledged, but the end offset grew by %d", partition, count, grown)
		}
	}
	return nil
}
