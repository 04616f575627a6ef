// Direct connections to partition leaders, without a client's cost per record.

package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type partitionLeader struct {
	address    string
	partitions []int32
}

// findLeaders fails unless every partition of the topic has a leader.
func findLeaders(ctx context.Context, bootstrap, topic string, options ...kgo.Opt) (led []partitionLeader, err error) {
	client, err := connect(bootstrap, append(options, kgo.RequestRetries(0))...)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	metadata, err := kadm.NewClient(client).Metadata(ctx, topic)
	if err != nil {
		return nil, err
	}
	partitions, found := metadata.Topics[topic].Partitions.Sorted(), 0
	for _, broker := range metadata.Brokers {
		leader := partitionLeader{address: net.JoinHostPort(broker.Host, fmt.Sprint(broker.Port))}
		for _, partition := range partitions {
			if partition.Leader == broker.NodeID {
				leader.partitions = append(leader.partitions, partition.Partition)
			}
		}
		if len(leader.partitions) > 0 {
			led, found = append(led, leader), found+len(leader.partitions)
		}
	}
	if found == 0 || found < len(partitions) {
		return nil, fmt.Errorf("topic %s: %d of %d partitions have a leader", topic, found, len(partitions))
	}
	return led, nil
}

type rawConnection struct {
	net.Conn
	reader *bufio.Reader
	body   []byte
}

func dialRaw(ctx context.Context, address string, config *tls.Config) (*rawConnection, error) {
	dial := (&net.Dialer{}).DialContext
	if config != nil {
		dial = (&tls.Dialer{Config: config}).DialContext
	}
	connection, err := dial(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	return &rawConnection{Conn: connection, reader: bufio.NewReader(connection)}, connection.SetDeadline(deadline)
}

func encodeRequest(request kmsg.Request) []byte {
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID("flood")).AppendRequest(nil, request, 1)
}

// receive reads a response of a version without tagged fields. Its records are valid until the next call.
func (connection *rawConnection) receive(response kmsg.Response) error {
	var size int32
	if err := binary.Read(connection.reader, binary.BigEndian, &size); err != nil {
		return err
	}
	connection.body = slices.Grow(connection.body[:0], int(size))[:size]
	if _, err := io.ReadFull(connection.reader, connection.body); err != nil {
		return err
	}
	return response.ReadFrom(connection.body[4:])
}

// catchUp fetches a topic with one partition from offset 0 to its high watermark, and parses only the batch headers.
func catchUp(ctx context.Context, args []string) (figures, error) {
	const version, headerBytes = 4, 61
	set, bootstrap, topic := flags("catch-up")
	_ = set.Parse(args)
	led, err := findLeaders(ctx, *bootstrap, *topic)
	if err != nil {
		return nil, err
	}
	connection, err := dialRaw(ctx, led[0].address, nil)
	if err != nil {
		return nil, err
	}
	defer connection.Close()
	wanted := []kmsg.FetchRequestTopicPartition{{PartitionMaxBytes: 1 << 20}}
	request := kmsg.FetchRequest{
		Version: version, ReplicaID: -1, MaxWaitMillis: 500, MinBytes: 1, MaxBytes: 50 << 20,
		Topics: []kmsg.FetchRequestTopic{{Topic: *topic, Partitions: wanted}},
	}
	for bytes := 0; ; {
		if _, err := connection.Write(encodeRequest(&request)); err != nil {
			return nil, err
		}
		response := kmsg.FetchResponse{Version: version}
		if err := connection.receive(&response); err != nil {
			return nil, err
		}
		partition := response.Topics[0].Partitions[0]
		if err := kerr.ErrorForCode(partition.ErrorCode); err != nil {
			return nil, err
		}
		for rest := partition.RecordBatches; len(rest) >= headerBytes; {
			size := 12 + int(binary.BigEndian.Uint32(rest[8:]))
			if size > len(rest) {
				break
			}
			baseOffset, lastDelta := binary.BigEndian.Uint64(rest), binary.BigEndian.Uint32(rest[23:])
			wanted[0].FetchOffset = int64(baseOffset) + int64(lastDelta) + 1
			rest, bytes = rest[size:], bytes+size
		}
		if wanted[0].FetchOffset >= partition.HighWatermark {
			return figures{"bytes": float64(bytes)}, nil
		}
	}
}

// preferLeaders waits until a topic is fully replicated and led by its preferred replicas, and requests elections if needed.
func preferLeaders(ctx context.Context, args []string) (figures, error) {
	client, topic, partitions, err := watching("prefer", args)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	admin := kadm.NewClient(client)
	_, err = waitFor(ctx, time.Now(), func() bool {
		// A failed request is repeated by the next attempt.
		topics, _ := admin.ListTopics(ctx, topic)
		ready := 0
		topics.EachPartition(func(partition kadm.PartitionDetail) {
			if partition.Err == nil && len(partition.ISR) == len(partition.Replicas) && partition.Leader == partition.Replicas[0] {
				ready++
			}
		})
		if ready < partitions {
			_, _ = admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, topics.TopicsSet())
			time.Sleep(100 * time.Millisecond)
		}
		return ready == partitions && allAnswer(ctx, admin, []string{topic}, partitions)
	})
	return figures{}, err
}
