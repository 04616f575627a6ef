// The clients of one zone in `versus.py --zones`.

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	zoneCount = 3
	// Includes the key.
	zoneRecordBytes = 1024
	zoneKeyBytes    = 8
	// Exceeds the largest requests that can be in flight for 12 partitions.
	zoneBufferedRecords = (64 << 20) / zoneRecordBytes
	// Enough to reach almost every one of 300 partitions.
	zoneFirstRecords = 1000
	zoneTick         = 2 * time.Millisecond
	zoneTimeout      = 30 * time.Second
)

type zoneLoad struct {
	producer        *kgo.Client
	random          *rand.PCG
	fail            context.CancelCauseFunc
	hasConsumer     bool
	sent            int64
	acked, consumed atomic.Int64

	mutex sync.Mutex
	// The measured period.
	from, until   time.Time
	ackedInPeriod int
	samples       []time.Duration
}

// zoneClients runs a producer and, at a fixed rate, a consumer of the whole topic. It prints "ready" when both work, and starts
// the load when standard input is closed. All zones must use the same rate and durations.
func zoneClients(ctx context.Context, args []string) (figures, error) {
	set, bootstrap, topic := flags("zone")
	id := set.String("client-id", "bench", "client id")
	rack := set.String("rack", "", "the consumer's client.rack")
	rate := set.Int("rate", 0, "records of 1 KiB per second (default: full speed, without a consumer)")
	linger := set.Duration("linger", 100*time.Millisecond, "the producer's linger time")
	warmUp := set.Duration("warm-up", time.Second, "length of the warm-up")
	measure := set.Duration("measure", 4*time.Second, "length of the measurement")
	if err := set.Parse(args); err != nil {
		return nil, err
	}
	// Leave the CPU to the brokers, as in fixedRate.
	runtime.GOMAXPROCS(1)
	defer runtime.KeepAlive(make([]byte, 32<<20))

	ctx, cancel := context.WithTimeout(ctx, *warmUp+*measure+zoneTimeout)
	defer cancel()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	// acks=all, idempotence, batches of up to 1 MB and partitioning by key are franz-go's defaults.
	producer, err := connect(*bootstrap, kgo.ClientID(*id), kgo.MetadataMinAge(100*time.Millisecond), kgo.DefaultProduceTopic(*topic),
		kgo.ProducerLinger(*linger), kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MaxBufferedRecords(zoneBufferedRecords))
	if err != nil {
		return nil, err
	}
	defer producer.Close()
	load := &zoneLoad{producer: producer, random: rand.NewPCG(rand.Uint64(), rand.Uint64()), fail: fail, hasConsumer: *rate > 0}
	if load.hasConsumer {
		consumer, err := connect(*bootstrap, kgo.ClientID(*id), kgo.MetadataMinAge(100*time.Millisecond), kgo.ConsumeTopics(*topic),
			kgo.Rack(*rack), kgo.FetchMaxWait(250*time.Millisecond))
		if err != nil {
			return nil, err
		}
		defer consumer.Close()
		go load.consume(ctx, consumer)
	}
	for range zoneFirstRecords {
		load.send(ctx, time.Now())
	}
	if err := load.drain(ctx); err != nil {
		return nil, err
	}
	fmt.Println("ready")
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		return nil, err
	}
	return load.run(ctx, *rate, *warmUp, *measure)
}

func (load *zoneLoad) run(ctx context.Context, rate int, warmUp, measure time.Duration) (figures, error) {
	start := time.Now()
	load.mutex.Lock()
	load.from, load.until = start.Add(warmUp), start.Add(warmUp+measure)
	load.mutex.Unlock()
	if rate == 0 {
		for now := start; now.Before(load.until) && ctx.Err() == nil; now = time.Now() {
			load.send(ctx, now)
		}
	} else {
		released := 0
		for due := zoneTick; due <= warmUp+measure && ctx.Err() == nil; due += zoneTick {
			time.Sleep(time.Until(start.Add(due)))
			for ; released < int(due*time.Duration(rate)/time.Second); released++ {
				load.send(ctx, start.Add(due))
			}
		}
	}
	if err := load.drain(ctx); err != nil {
		return nil, err
	}
	load.mutex.Lock()
	defer load.mutex.Unlock()
	if load.ackedInPeriod == 0 || len(load.samples) == 0 {
		return nil, errors.New("the producer made no progress during the measurement")
	}
	result := latencies(load.samples)
	result["bytes"] = float64(load.ackedInPeriod * zoneRecordBytes)
	return result, nil
}

// send produces a random record. Its latency starts at `due`, so it includes any time for which the producer was late.
func (load *zoneLoad) send(ctx context.Context, due time.Time) {
	data := make([]byte, zoneRecordBytes)
	for at := 0; at < len(data); at += 8 {
		binary.LittleEndian.PutUint64(data[at:], load.random.Uint64())
	}
	load.sent++
	load.producer.Produce(ctx, &kgo.Record{Key: data[:zoneKeyBytes], Value: data[zoneKeyBytes:]}, func(_ *kgo.Record, err error) {
		if err != nil {
			load.fail(fmt.Errorf("the producer failed: %w", err))
			return
		}
		now := time.Now()
		load.mutex.Lock()
		defer load.mutex.Unlock()
		if load.isMeasured(due) {
			load.samples = append(load.samples, now.Sub(due))
		}
		if load.isMeasured(now) {
			load.ackedInPeriod++
		}
		load.acked.Add(1)
	})
}

func (load *zoneLoad) isMeasured(at time.Time) bool {
	return at.After(load.from) && at.Before(load.until)
}

func (load *zoneLoad) consume(ctx context.Context, consumer *kgo.Client) {
	for {
		fetches := consumer.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			load.fail(fmt.Errorf("the consumer failed: %w", err))
			return
		}
		load.consumed.Add(int64(fetches.NumRecords()))
	}
}

// drain waits until this zone's records are acknowledged, and the consumer has received the records of all zones.
func (load *zoneLoad) drain(ctx context.Context) error {
	var expected int64
	if load.hasConsumer {
		expected = zoneCount * load.sent
	}
	_, err := waitFor(ctx, time.Now(), func() bool { return load.acked.Load() == load.sent && load.consumed.Load() >= expected })
	if err != nil || ctx.Err() != nil || load.consumed.Load() != expected {
		return errors.Join(context.Cause(ctx), fmt.Errorf("%d of %d records were acknowledged, and %d of %d were consumed",
			load.acked.Load(), load.sent, load.consumed.Load(), expected))
	}
	return nil
}
