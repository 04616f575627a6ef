package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// The schedule releases one burst of records per tick.
	tick = time.Millisecond
	// Sending stops this long after the schedule's end, so that an overloaded step does not run much longer than others.
	overtime = time.Second
	// The intended send time of records that are not measured.
	unmeasured = time.Duration(-1)
)

// rateStep is one step of the fixed-rate benchmark. Producers and consumers share a process, and therefore a clock.
type rateStep struct {
	epoch      time.Time
	partitions int
	body       []byte
	producers  []*kgo.Client
	onAck      func(*kgo.Record, error)
	sent       int

	mutex         sync.Mutex
	received      int
	samples       []time.Duration
	firstReceived time.Duration
	lastReceived  time.Duration
}

// fixedRate produces on a fixed schedule while a consumer group reads. A sample runs from the time at which the schedule
// released a record until a consumer received it, so it includes any time for which the producer was late.
func fixedRate(ctx context.Context, args []string) (figures, error) {
	set, bootstrap, topic := flags("fixed-rate")
	rate := set.Int("rate", 1_000, "records per second, for all producers together")
	settle := set.Duration("settle", 500*time.Millisecond, "time at this rate before the measurement")
	measure := set.Duration("measure", 5*time.Second, "length of the measurement")
	size := set.Int("size", 1024, "bytes per record")
	partitions := set.Int("partitions", 12, "partitions of the topic")
	producers := set.Int("producers", 3, "producers")
	members := set.Int("members", 2, "members of the consumer group")
	authority := set.String("authority", "", "PEM file of the trusted CA; enables TLS")
	if err := set.Parse(args); err != nil {
		return nil, err
	}
	security, _, err := encryption(*authority)
	if err != nil {
		return nil, err
	}
	// The brokers need the CPU: one thread does not spin for work, and the untouched ballast makes garbage collection rare.
	runtime.GOMAXPROCS(1)
	defer runtime.KeepAlive(make([]byte, 64<<20))

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	step := &rateStep{epoch: time.Now(), partitions: *partitions, body: payload(*size)}
	step.samples = make([]time.Duration, 0, int(measure.Seconds()*float64(*rate))+*rate)
	step.onAck = func(_ *kgo.Record, err error) {
		if err != nil {
			fail(err)
		}
	}
	for range *producers {
		// acks=all and idempotence are franz-go's defaults.
		producer, err := connect(*bootstrap, append(security, kgo.DefaultProduceTopic(*topic), kgo.ProducerLinger(0),
			kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
		if err != nil {
			return nil, err
		}
		defer producer.Close()
		step.producers = append(step.producers, producer)
	}
	owned := make([]atomic.Int32, *members)
	for member := range owned {
		consumer, err := connect(*bootstrap, append(security, groupMember(*topic, &owned[member])...)...)
		if err != nil {
			return nil, err
		}
		defer consumer.Close()
		go step.consume(ctx, consumer, fail)
	}
	if err := step.prepare(ctx, owned); err != nil {
		return nil, fmt.Errorf("the clients did not become ready: %w", context.Cause(ctx))
	}
	return step.run(ctx, *rate, *settle, *measure)
}

// groupMember returns the options of a consumer that keeps its number of assigned partitions in owned.
func groupMember(topic string, owned *atomic.Int32) []kgo.Opt {
	count := func(sign int) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, changed map[string][]int32) {
			owned.Add(int32(sign * len(changed[topic])))
		}
	}
	return []kgo.Opt{
		kgo.ConsumerGroup(topic), kgo.ConsumeTopics(topic), kgo.Balancers(kgo.RangeBalancer()),
		kgo.OnPartitionsAssigned(count(1)), kgo.OnPartitionsRevoked(count(-1)),
		// Kafka's default. With franz-go's 5 s, a partition that becomes ready late would wait that long for its first fetch.
		kgo.FetchMaxWait(500 * time.Millisecond), kgo.MetadataMinAge(100 * time.Millisecond),
	}
}

// prepare waits until the group is balanced and a record has gone from every producer through every partition.
func (step *rateStep) prepare(ctx context.Context, owned []atomic.Int32) error {
	_, err := waitFor(ctx, step.epoch, func() bool {
		total := 0
		for member := range owned {
			if owned[member].Load() == 0 {
				return false
			}
			total += int(owned[member].Load())
		}
		return total == step.partitions
	})
	if err != nil {
		return err
	}
	for burst := range len(step.producers) * step.partitions {
		step.send(ctx, burst, 1, unmeasured)
	}
	return step.drain(ctx)
}

func (step *rateStep) run(ctx context.Context, rate int, settle, measure time.Duration) (figures, error) {
	start, cpuBefore := time.Since(step.epoch), cpuSeconds()
	ticker, err := preciseTicker(tick)
	if err != nil {
		return nil, err
	}
	defer ticker.Close()
	var expirations [8]byte
	released, bursts, due := 0, 0, tick
	for ; due <= settle+measure && time.Since(step.epoch) < start+settle+measure+overtime; due += tick {
		for time.Since(step.epoch) < start+due {
			if _, err := ticker.Read(expirations[:]); err != nil {
				return nil, err
			}
		}
		intended := start + due
		if due <= settle {
			intended = unmeasured
		}
		if count := int(due*time.Duration(rate)/time.Second) - released; count > 0 {
			step.send(ctx, bursts, count, intended)
			released, bursts = released+count, bursts+1
		}
	}
	if err := step.drain(ctx); err != nil {
		return nil, fmt.Errorf("not all of %d records were consumed: %w", step.sent, context.Cause(ctx))
	}
	step.mutex.Lock()
	defer step.mutex.Unlock()
	elapsed := (time.Since(step.epoch) - start).Seconds()
	result := figures{"client_cpu_share": (cpuSeconds() - cpuBefore) / elapsed}
	if due <= settle+measure || len(step.samples) == 0 {
		// The producers did not finish the schedule, and may not even have reached the measured part.
		result["per_s"] = float64(released) / elapsed
		return result, nil
	}
	maps.Copy(result, latencies(step.samples))
	// Timing from the first arrival keeps a constant latency from lowering the rate.
	result["per_s"] = float64(len(step.samples)) / max(step.lastReceived-step.firstReceived, measure).Seconds()
	return result, nil
}

// send produces one burst to one partition, as a sticky partitioner does. Every producer visits every partition in turn.
func (step *rateStep) send(ctx context.Context, burst, count int, intended time.Duration) {
	producers := len(step.producers)
	producer := step.producers[burst%producers]
	partition := int32((burst/producers + burst%producers*step.partitions/producers) % step.partitions)
	value := slices.Clone(step.body)
	binary.BigEndian.PutUint64(value, uint64(intended))
	records := make([]kgo.Record, count)
	for i := range records {
		records[i].Partition, records[i].Value = partition, value
		producer.Produce(ctx, &records[i], step.onAck)
	}
	step.sent += count
}

func (step *rateStep) consume(ctx context.Context, consumer *kgo.Client, fail context.CancelCauseFunc) {
	for {
		fetches := consumer.PollFetches(ctx)
		now := time.Since(step.epoch)
		if err := fetches.Err(); err != nil {
			fail(err)
			return
		}
		step.mutex.Lock()
		fetches.EachRecord(func(record *kgo.Record) {
			step.received++
			if intended := time.Duration(binary.BigEndian.Uint64(record.Value)); intended != unmeasured {
				if len(step.samples) == 0 {
					step.firstReceived = now
				}
				step.samples, step.lastReceived = append(step.samples, now-intended), now
			}
		})
		step.mutex.Unlock()
	}
}

// drain waits until the consumers have received every record that was sent.
func (step *rateStep) drain(ctx context.Context) error {
	_, err := waitFor(ctx, step.epoch, func() bool {
		step.mutex.Lock()
		defer step.mutex.Unlock()
		return step.received >= step.sent
	})
	return err
}

// preciseTicker returns a timerfd that becomes readable once per period. Go's own timers fire up to a millisecond late in an
// idle process, and that would count as the brokers' latency.
func preciseTicker(period time.Duration) (*os.File, error) {
	const clockMonotonic = 1
	fd, _, errno := syscall.Syscall(syscall.SYS_TIMERFD_CREATE, clockMonotonic, syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if errno != 0 {
		return nil, os.NewSyscallError("timerfd_create", errno)
	}
	ticker := os.NewFile(fd, "timerfd")
	setting := [2]syscall.Timespec{syscall.NsecToTimespec(int64(period)), syscall.NsecToTimespec(int64(period))}
	if _, _, errno := syscall.Syscall6(syscall.SYS_TIMERFD_SETTIME, fd, 0, uintptr(unsafe.Pointer(&setting)), 0, 0, 0); errno != 0 {
		return nil, errors.Join(os.NewSyscallError("timerfd_settime", errno), ticker.Close())
	}
	return ticker, nil
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}
