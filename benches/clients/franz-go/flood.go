// The load generator for the write path. It repeats prebuilt Produce requests, so it leaves the CPU to the brokers.

package main

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	floodValueBytes = 1024
	produceVersion  = 7
)

type floodLoad struct {
	topic                       string
	records, batches, pipelined int
	every                       time.Duration
	once                        bool
	tls                         *tls.Config
	meter                       floodMeter
}

// flood produces to every partition of an existing topic with acks=all. It does not retry: any error fails the run.
func flood(ctx context.Context, args []string) (figures, error) {
	set, bootstrap, topic := flags("flood")
	load := &floodLoad{}
	meter := &load.meter
	set.IntVar(&load.records, "records", 16, "records of 1 KiB per batch")
	set.IntVar(&load.batches, "batches", 8, "batches per request")
	set.IntVar(&load.pipelined, "pipelined", 5, "requests in flight per connection")
	set.DurationVar(&load.every, "every", 0, "interval between the requests of a connection (default: full speed)")
	set.BoolVar(&load.once, "once", false, "stop when each connection has written to all partitions of its leader")
	set.DurationVar(&meter.warmUp.time, "warm-up", 0, "time limit of the warm-up")
	set.Int64Var(&meter.warmUp.bytes, "warm-up-bytes", 1<<30, "size limit of the warm-up")
	set.DurationVar(&meter.measure.time, "measure", time.Hour, "time limit of the measurement")
	set.Int64Var(&meter.measure.bytes, "measure-bytes", 1<<30, "size limit of the measurement")
	set.BoolVar(&meter.supervised, "supervised", false, "print a line after the warm-up, and stop when standard input is closed")
	set.Func("pid", "a broker process whose CPU time is measured; may be repeated", func(word string) error {
		pid, err := strconv.Atoi(word)
		meter.pids = append(meter.pids, pid)
		return err
	})
	connections := set.Int("connections", 6, "connections, which are divided among the leaders")
	members := set.Int("consumers", 0, "members of a group that reads the new records")
	authority := set.String("authority", "", "PEM file of the CA; enables TLS")
	_ = set.Parse(args)
	options, config, err := encryption(*authority)
	if err != nil {
		return nil, err
	}
	load.topic, load.tls = *topic, config
	led, err := findLeaders(ctx, *bootstrap, *topic, options...)
	if err != nil {
		return nil, err
	}
	if *connections%len(led) != 0 {
		return nil, fmt.Errorf("%d connections cannot be divided among %d leaders", *connections, len(led))
	}
	outcomes := make(chan error, *connections+*members)
	if *members > 0 {
		leave, err := load.startGroup(ctx, *bootstrap, options, *members, led, outcomes)
		if err != nil {
			return nil, err
		}
		defer leave()
	}
	if meter.supervised {
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin)
			meter.interrupted.Store(true)
		}()
	}
	requests := make([][][]byte, len(led))
	for i, leader := range led {
		requests[i] = load.requests(leader.partitions)
	}
	meter.start()
	for i := range *connections {
		go func() {
			// Spread the connections evenly over the interval and over their leader's partitions.
			time.Sleep(load.every * time.Duration(i) / time.Duration(*connections))
			own := requests[i%len(led)]
			outcomes <- load.drive(ctx, led[i%len(led)].address, own, i*len(own) / *connections)
		}()
	}
	for range *connections {
		if err := <-outcomes; err != nil {
			return nil, err
		}
	}
	return meter.report(*connections * load.pipelined)
}

func (load *floodLoad) batch() []byte {
	var body []byte
	values := payload(load.records * floodValueBytes)
	for i := range load.records {
		record := kmsg.Record{OffsetDelta: int32(i), Value: values[i*floodValueBytes:][:floodValueBytes]}
		record.Length = int32(len(record.AppendTo(nil)) - 1)
		body = record.AppendTo(body)
	}
	now := time.Now().UnixMilli()
	batch := kmsg.RecordBatch{
		Length: int32(49 + len(body)), PartitionLeaderEpoch: -1, Magic: 2, LastOffsetDelta: int32(load.records - 1),
		FirstTimestamp: now, MaxTimestamp: now, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		NumRecords: int32(load.records), Records: body,
	}
	raw := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[17:], crc32.Checksum(raw[21:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}

// requests covers all partitions. The last request wraps around, so that all have the same size.
func (load *floodLoad) requests(partitions []int32) (encoded [][]byte) {
	batch := load.batch()
	for first := 0; first < len(partitions); first += load.batches {
		topic := kmsg.ProduceRequestTopic{Topic: load.topic}
		for i := range min(load.batches, len(partitions)) {
			id := partitions[(first+i)%len(partitions)]
			topic.Partitions = append(topic.Partitions, kmsg.ProduceRequestTopicPartition{Partition: id, Records: batch})
		}
		encoded = append(encoded, encodeRequest(&kmsg.ProduceRequest{
			Version: produceVersion, Acks: -1, TimeoutMillis: 30_000, Topics: []kmsg.ProduceRequestTopic{topic},
		}))
	}
	return encoded
}

// drive runs one connection until all of its requests are acknowledged.
func (load *floodLoad) drive(ctx context.Context, address string, requests [][]byte, first int) error {
	connection, err := dialRaw(ctx, address, load.tls)
	if err != nil {
		return err
	}
	defer connection.Close()
	slots, sent := make(chan struct{}, load.pipelined), make(chan time.Time, load.pipelined)
	var sendError error
	go func() {
		defer close(sent)
		sendError = load.send(connection, requests, first, slots, sent)
	}()
	for due := range sent {
		response := kmsg.ProduceResponse{Version: produceVersion}
		if err := connection.receive(&response); err != nil {
			return err
		}
		partitions := response.Topics[0].Partitions
		for _, partition := range partitions {
			if err := kerr.ErrorForCode(partition.ErrorCode); err != nil {
				return fmt.Errorf("partition %d: %w", partition.Partition, err)
			}
		}
		load.meter.acknowledge(due, len(partitions)*load.records*floodValueBytes)
		<-slots
	}
	return sendError
}

// send passes each request's scheduled time to `sent`, so a stall counts for every request that it delays.
func (load *floodLoad) send(to io.Writer, requests [][]byte, first int, slots chan<- struct{}, sent chan<- time.Time) (err error) {
	var ticker *os.File
	due, expirations := time.Now(), make([]byte, 8)
	if load.every > 0 {
		if ticker, err = preciseTicker(load.every); err != nil {
			return err
		}
		defer ticker.Close()
	}
	for n := 0; !load.once || n < len(requests); n++ {
		slots <- struct{}{}
		if due = due.Add(load.every); ticker == nil {
			due = time.Now()
		}
		for time.Now().Before(due) {
			if _, err := ticker.Read(expirations); err != nil {
				return err
			}
		}
		if load.meter.endedBefore(due) {
			break
		}
		if _, err := to.Write(requests[(first+n)%len(requests)]); err != nil {
			return err
		}
		sent <- due
	}
	return nil
}

// startGroup returns when a new group is balanced. Its members read from the end of the topic until `leave` is called.
func (load *floodLoad) startGroup(
	ctx context.Context, bootstrap string, options []kgo.Opt, members int, led []partitionLeader, failures chan<- error,
) (leave func(), err error) {
	group, owned := fmt.Sprint("flood-", time.Now().UnixNano()), make([]atomic.Int32, members)
	var clients []*kgo.Client
	for i := range members {
		own := append(groupMember(load.topic, &owned[i]), kgo.ConsumerGroup(group),
			kgo.ConsumeStartOffset(kgo.NewOffset().AtEnd()), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()),
			kgo.FetchMaxWait(100*time.Millisecond))
		client, err := connect(bootstrap, append(own, options...)...)
		if err != nil {
			return nil, err
		}
		clients = append(clients, client)
		go func() {
			for {
				fetches := client.PollFetches(ctx)
				if err := fetches.Err(); err != nil {
					failures <- errors.Join(errors.New("a consumer failed"), err)
					return
				}
				load.meter.consumed.Add(int64(fetches.NumRecords()) * floodValueBytes)
			}
		}()
	}
	partitions := 0
	for _, leader := range led {
		partitions += len(leader.partitions)
	}
	_, err = waitFor(ctx, time.Now(), func() bool {
		for i := range owned {
			if int(owned[i].Load()) < partitions/members {
				return false
			}
		}
		return true
	})
	return func() {
		for _, client := range clients {
			client.Close()
		}
	}, err
}
